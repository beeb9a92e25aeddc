"""/v1/catalog and /v1/health, with services on external nodes."""

from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote


def register(consul, node, name, *, status="", **service):
    body = {
        "Node": node,
        "Address": "192.0.2.1",
        "NodeMeta": {"rack": node},
        "Service": {"Service": name, **service},
    }
    if status:
        body["Check"] = {
            "CheckID": f"{name}-up",
            "Name": "up",
            "Status": status,
            "Notes": "a note",
            "Output": "some output",
            "ServiceID": service.get("ID", name),
        }
    consul.put("/v1/catalog/register", body)


def deregister(consul, *nodes):
    for node in nodes:
        consul.put("/v1/catalog/deregister", {"Node": node})


def scenario_empty_results(consul):
    for path in ("service", "node", "node-services"):
        consul.get(f"/v1/catalog/{path}/missing")
    for path in ("service", "checks", "node"):
        consul.get(f"/v1/health/{path}/missing")
    consul.get("/v1/health/state/warning?stale")
    consul.get("/v1/catalog/nodes?node-meta=rack:none&consistent")
    consul.get("/v1/catalog/services?node-meta=rack:none")


def scenario_one_service(consul):
    register(
        consul,
        "one",
        "redis",
        status="passing",
        ID="redis-1",
        Tags=["primary"],
        # For an IP address we add the tagged addresses that Consul adds only on its agent routes.
        Address="redis.example.com",
        Port=6379,
        Meta={"version": "7"},
        Weights={"Passing": 5, "Warning": 2},
        TaggedAddresses={"wan": {"Address": "198.51.100.1", "Port": 80}},
    )
    consul.get("/v1/catalog/services?node-meta=rack:one")
    consul.get("/v1/catalog/nodes?node-meta=rack:one")
    consul.get("/v1/catalog/service/redis")
    consul.get("/v1/catalog/service/REDIS")
    consul.get("/v1/catalog/node/one")
    consul.get("/v1/catalog/node-services/one")
    consul.get("/v1/health/service/redis")
    consul.get("/v1/health/checks/redis")
    consul.get("/v1/health/node/one")
    consul.get("/v1/health/state/passing?node-meta=rack:one")
    consul.put("/v1/catalog/deregister", {"Node": "one", "CheckID": "redis-up"})
    consul.get("/v1/health/service/redis?passing")
    consul.put("/v1/catalog/deregister", {"Node": "one", "ServiceID": "redis-1"})
    consul.get("/v1/catalog/node/one")
    deregister(consul, "one")
    consul.get("/v1/catalog/node/one")


def scenario_defaults(consul):
    register(consul, "bare", "bare")
    consul.get("/v1/catalog/service/bare")
    consul.get("/v1/health/service/bare")
    consul.get("/v1/catalog/services?node-meta=rack:bare")
    deregister(consul, "bare")


def scenario_selection(consul):
    register(consul, "s1", "api", status="passing", Tags=["a", "b"], Port=1, Meta={"v": "1"})
    register(consul, "s2", "api", status="warning", Tags=["a"], Port=2, Meta={"v": "2"})
    register(consul, "s3", "api", status="critical", Tags=["B"], Port=3)
    for query in ("passing", "passing=1", "passing=false", "tag=a", "tag=a&tag=b", "tag=b"):
        consul.get(f"/v1/health/service/api?{query}")
    consul.get("/v1/catalog/service/api?tag=a&near=_agent")
    consul.get("/v1/catalog/service/api?node-meta=rack:s2")
    for path, expression in (
        ("health/service/api", 'Service.Meta.v == "2"'),
        ("health/service/api", "Service.Port != 1 and a in Service.Tags"),
        ("health/service/api", 'Checks.Status == "critical"'),
        ("health/service/api", "Checks.Status != passing and Service.Port != 3"),
        ("health/service/api", 'not Checks.Status == "critical"'),
        ("health/service/api", "b in Checks.ServiceTags"),
        ("health/service/api", "Service.Meta is empty"),
        ("health/service/api", 'Node.Node matches "^s[12]$"'),
        ("health/checks/api", 'not (Status == "passing")'),
        ("health/state/any", 'ServiceName == "api" and Status != passing'),
        ("catalog/service/api", "ServiceTags contains b"),
        ("catalog/nodes", 'Meta.rack == "s3"'),
        ("catalog/node/s1", 'Service == "other"'),
    ):
        consul.get(f"/v1/{path}?filter={quote(expression)}")
    deregister(consul, "s1", "s2", "s3")


def scenario_blocking_query(consul):
    register(consul, "b1", "queue", status="critical")
    path = "/v1/health/service/queue?passing"
    before = consul.get(path).index
    register(consul, "b2", "unrelated")
    assert consul.get(f"{path}&index={before}&wait=50ms").index == before
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(consul.raw.get, f"{path}&index={before}&wait=5m")
        register(consul, "b1", "queue", status="passing")
        unblocked = waiting.result()
    assert (unblocked.index > before, len(unblocked.json)) == (True, 1)
    deregister(consul, "b1", "b2")
    assert consul.get(f"{path}&index={unblocked.index}&wait=5m").index > unblocked.index


def scenario_invalid_registrations(consul):
    consul.put("/v1/catalog/register", "{", status_only=True)
    consul.put("/v1/catalog/register", {"Node": 1}, status_only=True)
    # Consul returns 500 for most invalid input, and we return 400.
    for body in (
        {},
        {"Node": "bad"},
        {"Node": "bad", "Address": "192.0.2.1", "Service": {"ID": "nameless"}},
        {"Node": "bad", "Address": "192.0.2.1", "Check": {"Name": "c", "ServiceID": "missing"}},
    ):
        assert consul.raw.put("/v1/catalog/register", body).status >= 400
    assert consul.raw.put("/v1/catalog/deregister", {}).status >= 400
    assert consul.raw.get("/v1/catalog/nodes?filter=%28").status >= 400
    consul.get("/v1/catalog/node/bad")
