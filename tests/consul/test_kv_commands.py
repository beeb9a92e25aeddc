"""`nomadpy kv` and `migrate-from -consul-kv` against real agents."""

import base64
import json
import random
import subprocess

import pytest

from tests.support.cli.faking import run
from tests.support.consul.agents import NODE, real_consul
from tests.support.partners import partner

pytestmark = pytest.mark.real_time

FLAGS = 2**64 - 1


@pytest.fixture
def cli(agent, monkeypatch, capsys):
    monkeypatch.setenv("NOMAD_ADDR", f"http://127.0.0.1:{agent.process.http}")

    def call(*words, status=0):
        code, output, error = run(capsys, *map(str, words))
        assert code == status, output + error
        return output + error

    yield call
    agent.consul.delete("/v1/kv/?recurse")


def test_keys_are_written_read_listed_and_deleted(agent, cli, tmp_path):
    (tmp_path / "value").write_bytes(b"\xef\xbb\xbfa\r\n\xff")
    cli("kv", "put", "-flags", FLAGS, "/app/file", f"@{tmp_path}/value")
    assert agent.consul.get("/v1/kv/app/file?raw").body == b"\xef\xbb\xbfa\r\n\xff"
    entry = json.loads(cli("kv", "get", "-json", "app/file"))
    assert entry["Flags"] == FLAGS
    assert "already exists" in cli("kv", "put", "-check-index=0", "app/file", "x", status=1)
    assert "modify index 1." in cli("kv", "delete", "-check-index=1", "app/file", status=1)
    cli("kv", "put", "-check-index", entry["ModifyIndex"], "app/file", "\\@text")
    assert cli("kv", "get", "app/file") == "@text"
    cli("kv", "put", "app/a b?c#d%/../e")
    assert cli("kv", "list") == "app/a b?c#d%/../e\napp/file\n"
    assert cli("kv", "list", "-separator", "/") == "app/\n"
    assert "must not be empty" in cli("kv", "delete", "-recurse", "/", status=1)
    assert agent.consul.delete("/v1/kv//?recurse").status == 400
    cli("kv", "delete", "-recurse", "app/")
    assert "not found" in cli("kv", "get", "app/file", status=1)


def test_an_export_of_many_and_large_values_is_imported_unchanged(cli, tmp_path):
    sizes = [0, 512 * 1024, 400_000, *range(200)]
    rows = [
        {"key": f"k{n:03}", "flags": n, "value": base64.b64encode(bytes(size)).decode()}
        for n, size in enumerate(sizes)
    ]
    file = tmp_path / "keys.json"
    file.write_text(json.dumps(rows, indent=1), encoding="utf-8-sig", newline="\r\n")
    assert cli("kv", "import", file) == "Imported 203 keys\n"
    assert json.loads(cli("kv", "export")) == rows
    file.write_text(json.dumps([{"key": "new"}, {"key": "b", "value": "hunter2!"}]))
    assert "Entry 2 of" in (error := cli("kv", "import", file, status=1))
    assert "hunter2" not in error
    assert "No keys found" in cli("kv", "list", "new")


def test_our_own_api_has_the_same_sessions(agent):
    session = agent.nomad.put("/v1/kv/sessions", {"TTL": "10s"})["ID"]
    info = agent.consul.get(f"/v1/session/info/{session}").json
    assert info[0]["Node"] == NODE
    assert agent.nomad.put(f"/v1/kv/session/{session}", None) == info
    assert info[0] in agent.nomad.get("/v1/kv/sessions")
    agent.nomad.delete(f"/v1/kv/session/{session}")
    assert agent.consul.get(f"/v1/session/info/{session}").json == []


def test_malformed_bodies_are_never_an_internal_error(agent, cli):
    rng = random.Random(1)
    junk = [
        None,
        True,
        -1,
        2**64,
        1.5,
        1e300,
        "",
        "x",
        "é" * 600,
        "\0",
        "\ud800",
        [],
        [1],
        {},
        [{}],
    ]
    verbs = ["set", "cas", "lock", "unlock", "get-tree", "check-session", "delete-cas"]
    for _ in range(150):
        operation = {"Verb": rng.choice(verbs), "Key": "fuzz"}
        operation[rng.choice("Verb Key Value Flags Index Session".split())] = rng.choice(junk)
        field = rng.choice("Name Node LockDelay Behavior TTL Checks ServiceChecks".split())
        for path, sent in (
            ("/v1/txn", [{"KV": operation}]),
            ("/v1/session/create", {field: rng.choice(junk)}),
        ):
            response = agent.consul.put(path, sent)
            assert "internal" not in response.text.lower(), sent
    assert agent.consul.put("/v1/kv/%ff", "x").status == 400


def test_migration_copies_keys_but_not_locks_and_overwrites_only_on_request(agent, cli):
    """The source is our own Consul API, and the destination is another namespace."""
    source = agent.consul
    agent.nomad.put("/v1/namespace/copy", {"Name": "copy"})
    session = source.put("/v1/session/create").json["ID"]
    for path in (f"a?flags={FLAGS}", "folder/", f"leader?acquire={session}"):
        source.put(f"/v1/kv/{path}", "hunter2")

    def migrate(*flags, status=0):
        command = ("migrate-from", "-consul-kv", "-namespace=copy", "-json", *flags)
        output = cli(*command, f"http://{source.address}", status=status)
        assert "hunter2" not in output
        return [row["Result"] for row in json.loads(output)["Objects"]]

    assert migrate("-dry-run") == migrate() == ["created", "created", "skipped"]
    source.put("/v1/kv/folder/", "changed")
    assert migrate(status=2) == ["unchanged", "not taken", "skipped"]
    assert migrate("-overwrite") == ["unchanged", "updated", "skipped"]
    assert json.loads(cli("kv", "export", "-namespace=copy")) == json.loads(cli("kv", "export"))[:2]
    nomad = f"http://127.0.0.1:{agent.process.http}"
    assert "did not return a Consul" in cli("migrate-from", "-consul-kv", nomad, status=1)


def test_migration_reports_the_services_that_no_job_registers(agent, cli):
    agent.consul.put("/v1/kv/a", "1")
    command = ("migrate-from", "-consul-kv", f"http://{agent.consul.address}")
    assert "service" not in cli(*command)
    agent.consul.put("/v1/agent/service/register", {"Name": "nas", "Port": 5000})
    report = cli(*command)
    agent.consul.put("/v1/agent/service/deregister/nas")
    assert f'service "nas": no job registers it on {NODE}' in report
    assert "1 skipped, 1 unchanged" in report


@pytest.mark.long
def test_keys_move_to_and_from_a_real_consul(cli):
    with real_consul() as consul:

        def consul_kv(verb, *words, text=None):
            command = [partner("consul"), "kv", verb, f"-http-addr={consul.address}", *words]
            return subprocess.run(command, input=text, text=True, capture_output=True, check=True)

        assert "No keys" in cli("migrate-from", "-consul-kv", f"http://{consul.address}", status=1)
        for path, value in ((f"a?flags={FLAGS}", b"\0\xff"), ("b/", b""), ("b/caf%C3%A9", b"1")):
            consul.put(f"/v1/kv/{path}", value)
        for name, service_id in (("nas", "nas"), ("web", "_nomad-task-1-web")):
            consul.put("/v1/agent/service/register", {"Name": name, "ID": service_id})
        report = cli("migrate-from", "-consul-kv", f"http://{consul.address}")
        assert ('service "nas"' in report, 'service "web"' in report) == (True, False)
        ours, theirs = cli("kv", "export"), consul_kv("export").stdout
        assert json.loads(ours) == json.loads(theirs)
        consul.delete("/v1/kv/?recurse")
        consul_kv("import", "-", text=ours)
        assert consul_kv("export").stdout == theirs
