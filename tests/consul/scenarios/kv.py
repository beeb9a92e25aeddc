"""Keys, sessions, locks and transactions."""

import base64
import time
from concurrent.futures import ThreadPoolExecutor

NO_SESSION = "00000000-0000-0000-0000-000000000000"


def session(consul, **fields):
    return consul.put("/v1/session/create", fields).json["ID"]


def entry(consul, key):
    (row,) = consul.get(f"/v1/kv/{key}").json
    return row


def op(verb, key, value=None, **fields):
    if value is not None:
        fields["Value"] = base64.b64encode(value).decode()
    return {"KV": {"Verb": verb, "Key": key, **fields}}


def scenario_values(consul):
    consul.get("/v1/kv/values/a")
    consul.put("/v1/kv/values/a", b"\x00\xffbinary")
    first = entry(consul, "values/a")
    assert consul.get("/v1/kv/values/a").index == first["ModifyIndex"] == first["CreateIndex"]
    consul.put("/v1/kv/values/a", b"\x00\xffbinary")
    assert entry(consul, "values/a") == first
    consul.put(f"/v1/kv/values/a?flags={2**64 - 1}", b"\x00\xffbinary")
    second = entry(consul, "values/a")
    assert second["ModifyIndex"] > second["CreateIndex"] == first["CreateIndex"]
    assert consul.get("/v1/kv/values/a?raw", status_only=True).body == b"\x00\xffbinary"
    consul.put("/v1/kv/values/empty")
    consul.get("/v1/kv/values/empty")
    assert consul.get("/v1/kv/values/empty?raw", status_only=True).body == b""
    for key in ("folder/", "with%20space", "100%25", "a+b", "caf%C3%A9", "q%3Fx%23y", "a%252Fb"):
        consul.put(f"/v1/kv/values/{key}", key)
        consul.get(f"/v1/kv/values/{key}")
    consul.get("/v1/kv/values/?keys")
    consul.put("/v1/kv/values/largest", b"x" * 512 * 1024)
    consul.put("/v1/kv/values/largest", b"x" * (512 * 1024 + 1), status_only=True)
    consul.delete("/v1/kv/values/largest")
    consul.delete("/v1/kv/values/largest")
    consul.get("/v1/kv/values/largest")


def scenario_trees(consul):
    for key in ("tree", "tree/a", "tree/b/", "tree/b/c", "tree/b/d/e", "tree/b0", "treetop"):
        consul.put(f"/v1/kv/{key}", key)
    for query in (
        "tree?recurse",
        "tree/?recurse=false",
        "tree/b?recurse&raw",
        "tree?keys",
        "tree?keys&separator=/",
        "tree/?keys&separator=/",
        "tree/b/?keys&seperator=/",
        "tree?keys&separator=/b",
        "tree/?keys&recurse",
        "tree/none?keys",
        "tree/none?recurse",
        "tree/",
    ):
        consul.get(f"/v1/kv/{query}")
    before = consul.get("/v1/kv/tree/?recurse").index
    consul.put("/v1/kv/treetop", "unrelated")
    consul.delete("/v1/kv/treetop")
    assert consul.get("/v1/kv/tree/?recurse").index == before
    consul.delete("/v1/kv/tree/b/?recurse")
    assert consul.get("/v1/kv/tree/?recurse").index > before


def scenario_check_and_set(consul):
    consul.put("/v1/kv/cas?cas=5", "a")
    consul.put("/v1/kv/cas?cas=0", "a")
    consul.put("/v1/kv/cas?cas=0", "b")
    index = entry(consul, "cas")["ModifyIndex"]
    consul.put(f"/v1/kv/cas?cas={index}", "b")
    consul.put(f"/v1/kv/cas?cas={index}", "c")
    consul.delete(f"/v1/kv/cas?cas={index}")
    consul.delete("/v1/kv/cas?cas=0")
    consul.delete(f"/v1/kv/cas?cas={entry(consul, 'cas')['ModifyIndex']}")
    consul.delete("/v1/kv/cas?cas=5")
    consul.get("/v1/kv/cas")


def scenario_invalid_requests(consul):
    consul.get("/v1/kv/")
    consul.put("/v1/kv/", "x")
    consul.delete("/v1/kv/")
    consul.delete("/v1/kv/invalid?cas=1&recurse", status_only=True)
    for query in ("cas=x", "flags=-1", "cas=0&acquire=x", "acquire=x", "acquire=", "release=x"):
        consul.put(f"/v1/kv/invalid?{query}")
    consul.put(f"/v1/kv/invalid?acquire={NO_SESSION}")
    consul.send("POST", "/v1/kv/invalid")
    consul.get("/v1/kv/invalid")


def scenario_blocking_queries(consul):
    consul.put("/v1/kv/blocking/a", "1")
    for path, write in (
        ("blocking/a?", lambda: consul.raw.put("/v1/kv/blocking/a", "2")),
        ("blocking/b?", lambda: consul.raw.put("/v1/kv/blocking/b", "1")),
        ("blocking/?recurse&", lambda: consul.raw.delete("/v1/kv/blocking/b")),
        ("blocking/?keys&separator=/&", lambda: consul.raw.put("/v1/kv/blocking/c/d", "1")),
        ("blocking/a?", lambda: consul.raw.delete("/v1/kv/blocking/a")),
    ):
        index = consul.get(f"/v1/kv/{path}").index
        assert consul.get(f"/v1/kv/{path}index={index}&wait=20ms").index >= index
        with ThreadPoolExecutor(1) as pool:
            waiting = pool.submit(consul.get, f"/v1/kv/{path}index={index}&wait=30s")
            assert write().json
            assert waiting.result(timeout=20).index > index


def scenario_sessions(consul):
    for fields in (
        {},
        {"Name": "a", "TTL": "30s", "LockDelay": "1ms", "Behavior": "delete"},
        {"name": "b", "ttl": "0s", "lockdelay": 2, "checks": ["serfHealth"]},
        # Patroni's request.
        {"name": "c", "checks": [], "lockdelay": "0.001s", "behavior": "delete", "ttl": "15.0s"},
        {"NodeChecks": [], "LockDelay": 0.001, "Node": "node1", "Unknown": 1},
        {"LockDelay": 90_000_000_000},
    ):
        created = session(consul, **fields)
        consul.get(f"/v1/session/info/{created}")
        consul.put(f"/v1/session/renew/{created}")
        for path in ("list", "node/node1"):
            assert created in [row["ID"] for row in consul.raw.get(f"/v1/session/{path}").json]
        consul.put(f"/v1/session/destroy/{created}")
    consul.get(f"/v1/session/info/{created}")
    consul.put(f"/v1/session/renew/{created}")
    consul.put(f"/v1/session/destroy/{created}")
    consul.get("/v1/session/node/none")


def scenario_invalid_sessions(consul):
    for fields in (
        {"TTL": "1s"},
        {"TTL": "25h"},
        {"Behavior": "x"},
        {"Node": "none"},
        {"Checks": ["none"]},
        {"ServiceChecks": [{"ID": "none"}]},
    ):
        consul.put("/v1/session/create", fields)
    for body in ({"TTL": "x"}, {"LockDelay": "x"}, "{"):
        consul.put("/v1/session/create", body, status_only=True)
    consul.get("/v1/session/create")
    for name in ("", "x"):
        consul.get(f"/v1/session/info/{name}")
        consul.put(f"/v1/session/renew/{name}")
        consul.put(f"/v1/session/destroy/{name}")
    consul.get("/v1/session/node/")


def scenario_locks(consul):
    first, second = session(consul), session(consul, Behavior="delete", LockDelay="100ms")
    for query, value in (
        (f"acquire={first}", "1"),
        (f"acquire={first}", "1"),
        (f"acquire={first}", "2"),
        (f"acquire={second}", "3"),
        (f"release={second}", "3"),
        (f"release={first}&flags=1", "4"),
        (f"release={first}", "5"),
        (f"acquire={second}", "6"),
        # Locks are advisory.
        ("flags=0", "7"),
    ):
        consul.put(f"/v1/kv/lock/a?{query}", value)
        consul.get("/v1/kv/lock/a")
    consul.put(f"/v1/session/destroy/{second}")
    consul.get("/v1/kv/lock/a")
    deadline = time.monotonic() + 20
    while not consul.raw.put(f"/v1/kv/lock/a?acquire={first}", "8").json:
        assert time.monotonic() < deadline, "the lock delay did not end"
        time.sleep(0.02)
    held = entry(consul, "lock/a")
    consul.put(f"/v1/session/destroy/{first}")
    assert entry(consul, "lock/a")["ModifyIndex"] > held["ModifyIndex"]
    third = session(consul)
    consul.put(f"/v1/kv/lock/a?acquire={third}", "during the lock delay")
    consul.put("/v1/txn", [op("lock", "lock/a", Session=third)])
    consul.put(f"/v1/kv/lock/b?acquire={first}")
    consul.put(f"/v1/session/destroy/{third}")


def scenario_sessions_end_with_their_checks(consul):
    check = {"ID": "kv-alive", "Name": "kv-alive", "TTL": "1h", "Status": "passing"}
    consul.put("/v1/agent/check/register", check)
    bound = session(consul, Checks=["serfHealth", "kv-alive"], LockDelay="0s")
    consul.put(f"/v1/kv/checked?acquire={bound}")
    consul.put("/v1/agent/check/warn/kv-alive")
    consul.get(f"/v1/session/info/{bound}")
    held = consul.get("/v1/kv/checked")
    consul.put("/v1/agent/check/fail/kv-alive")
    consul.get(f"/v1/kv/checked?index={held.index}&wait=30s")
    consul.get(f"/v1/session/info/{bound}")
    consul.put("/v1/session/create", {"Checks": ["kv-alive"]})
    consul.put("/v1/agent/check/deregister/kv-alive")


def scenario_sessions_of_external_nodes(consul):
    node = {"Node": "kv-external", "Address": "192.0.2.1"}
    consul.put("/v1/catalog/register", {**node, "Check": {"Name": "up", "Status": "passing"}})
    consul.put("/v1/session/create", {"Node": "kv-external"})
    session(consul, Node="kv-external", Checks=[], Name="unchecked")
    checked = session(consul, Node="kv-external", NodeChecks=["up"])
    consul.get(f"/v1/session/info/{checked}")
    consul.put("/v1/catalog/deregister", {"Node": "kv-external", "CheckID": "up"})
    consul.get("/v1/session/node/kv-external")
    consul.put("/v1/catalog/deregister", {"Node": "kv-external"})
    consul.get("/v1/session/node/kv-external")


def scenario_transactions(consul):
    holder, other = session(consul), session(consul)
    for operations in (
        [],
        [
            op("set", "txn/a", b"1", Flags=2),
            op("get", "txn/a"),
            op("cas", "txn/b", b"2", Index=0),
            op("get-tree", "txn/"),
            op("delete", "txn/none"),
            op("check-not-exists", "txn/none"),
        ],
        [op("get", "txn/a"), op("get-tree", "txn/none")],
        [op("get", "txn/none")],
        [op("lock", "txn/c", b"3", Session=holder), op("check-session", "txn/c", Session=holder)],
        [
            op("set", "txn/rolled-back", b"1"),
            op("cas", "txn/a", Index=1),
            op("delete-cas", "txn/a", Index=1),
            op("lock", "txn/a"),
            op("lock", "txn/a", Session=NO_SESSION),
            op("lock", "txn/c", Session=other),
            op("unlock", "txn/c", Session=other),
            op("check-index", "txn/none", Index=1),
            op("check-session", "txn/c", Session=other),
            op("check-session", "txn/none"),
            op("check-not-exists", "txn/a"),
        ],
        [op("set", "")],
        [op("set", "txn/a", b"1", Flags=3), op("unknown", "txn/a")],
        [op("unlock", "txn/c", b"4", Session=holder)],
    ):
        consul.put("/v1/txn", operations)
    index = entry(consul, "txn/a")["ModifyIndex"]
    stale = consul.put("/v1/txn", [op("check-index", "txn/a", Index=1)], ignore=("What",))
    assert stale.json["Errors"][0]["What"] == (
        f'failed index check for key "txn/a", current modify index {index} != 1'
    )
    consul.put(
        "/v1/txn", [op("check-index", "txn/a", Index=index), op("delete-cas", "txn/a", Index=index)]
    )
    consul.get("/v1/kv/txn/?recurse")
    consul.put("/v1/txn", [op("delete-tree", "txn/"), op("set", "txn/d"), op("get-tree", "txn/")])
    for body in ({"KV": {}}, [op("set", "txn/a", Value="!")], [op("get", "txn/d")] * 129):
        consul.put("/v1/txn", body, status_only=True)
    large = [op("set", f"txn/{name}", b"x" * 300_000) for name in "ab"]
    consul.put("/v1/txn", large, status_only=True)
    for session_id in (holder, other):
        consul.put(f"/v1/session/destroy/{session_id}")
