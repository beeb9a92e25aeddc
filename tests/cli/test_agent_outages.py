"""Commands that wait for an operation outlast a restart of their agent or an election."""

import ast
from pathlib import Path

import pytest

from nomadpy import cli
from tests.support.cli.faking import fake_agent, run

MOVE = {"ID": "o", "Kind": "move", "NodeID": "new", "BackupID": "b", "Error": "", "Step": ""}
VOLUME = {"ID": "v", "Name": "db", "Namespace": "default", "NodeID": "old"}
ROUTES = {"GET /v1/volumes": [VOLUME], "GET /v1/volume/host/v": VOLUME}


def disconnect(*_):
    raise ConnectionResetError


@pytest.mark.parametrize("outage", [disconnect, lambda: (500, "No cluster leader")])
def test_a_volume_move_is_followed_through_an_outage(capsys, monkeypatch, outage):
    monkeypatch.setattr("nomadpy.api_client.monitoring.retrying_reads._PAUSE_S", 0)
    outages = [outage] * 3

    def read(query, _body):
        if "wait" not in query:
            return VOLUME
        return outages.pop()() if outages else {**VOLUME, "NodeID": "new", "Operation": MOVE}

    routes = {**ROUTES, "GET /v1/volume/host/v": read, "PUT /v1/volume/host/v/move": MOVE}
    with fake_agent(routes, monkeypatch):
        status, out, err = run(capsys, "volume", "move", "db")
    assert (status, out, err.count("Retrying")) == (0, "Moved the volume to node new\n", 1)


def test_an_agent_that_exits_during_a_command_is_not_reported_as_a_tls_problem(capsys, monkeypatch):
    with fake_agent({**ROUTES, "PUT /v1/volume/host/v/move": disconnect}, monkeypatch) as agent:
        status, _, err = run(capsys, "volume", "move", "db")
    assert (status, "may be restarting" in err, "TLS" in err) == (1, True, False)
    assert len(agent.requests_to("PUT /v1/volume/host/v/move")) == 1


def test_every_blocking_query_of_a_command_is_retried():
    root, packages = Path(cli.__file__).parents[1], ("cli", "stacks", "local", "*postgres")
    paths = [path for package in packages for path in root.glob(f"{package}/**/*.py")]
    sources = {
        path: path.read_text()
        for path in (*paths, root / "api_client/monitoring/retrying_reads.py")
    }
    direct = [
        path.name
        for path, text in sources.items()
        if "get_indexed" in text
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Attribute) and ast.unparse(node).endswith("client.get_indexed")
    ]
    assert direct == ["retrying_reads.py"]
