"""`node config`, `node meta` and `config validate`."""

from pathlib import Path

import pytest

from tests.support.cli.faking import fake_agent, recorded, run

NODE = recorded("nodes", "read")


def test_the_servers_of_an_agent_are_shown_and_replaced(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    responses = {"GET /v1/agent/servers": ["10.0.0.1:4647"], "PUT /v1/agent/servers": (200, "")}
    with fake_agent(responses, monkeypatch) as agent:
        assert run(capsys, "node", "config", "-servers")[1] == "10.0.0.1:4647\n"
        status, out, _ = run(capsys, "client-config", "-update-servers", "10.0.0.2:4647")
        assert (status, out) == (0, "Updated the server list\n")
        assert agent.requests[-1][1] == {"address": "10.0.0.2:4647"}
        assert run(capsys, "node", "config")[0] == 1
        assert run(capsys, "node", "config", "-update-servers")[0] == 1


def test_metadata_is_read_and_changed(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    metadata = {"Meta": {"rack": "r1"}, "Dynamic": {"rack": "r1", "zone": None}, "Static": None}
    responses = {
        "GET /v1/nodes": [NODE],
        "GET /v1/client/metadata": metadata,
        "POST /v1/client/metadata": metadata,
    }
    with fake_agent(responses, monkeypatch) as agent:
        out = run(capsys, "node", "meta", "read", "-node-id", NODE["ID"][:8])[1]
        assert [word in out for word in ("rack", "zone", "<unset>", "<none>")] == [True] * 4
        assert agent.requests[-1][1]["node_id"] == NODE["ID"]
        line = ("node", "meta", "apply", "-unset", "zone,row", "rack=r2", "empty=")
        assert run(capsys, *line) == (0, "", "")
        changes = {"rack": "r2", "empty": "", "zone": None, "row": None}
        assert agent.requests[-1][2] == {"NodeID": "", "Meta": changes}
        assert "Expected key=value" in run(capsys, "node", "meta", "apply", "rack")[2]
        assert "Specify at least one key=value pair" in run(capsys, "node", "meta", "apply")[2]


def test_configuration_files_are_checked_without_an_agent(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    good, bad = tmp_path / "good.hcl", tmp_path / "bad.hcl"
    good.write_text(
        'data_dir = "/x"\nbind_addr = "127.0.0.1"\nenable_syslog = true\nserver {\n  enabled = true\n}\n'
    )
    bad.write_text("server {\n  enabled = 7\n}\n")
    status, out, _ = run(capsys, "config", "validate", str(good))
    assert (status, out.startswith("Configuration is valid!")) == (0, True)
    assert "good.hcl:3: enable_syslog has no effect" in out
    status, _, error = run(capsys, "config", "validate", str(good), str(bad))
    assert (status, "bad.hcl:2" in error) == (1, True)
