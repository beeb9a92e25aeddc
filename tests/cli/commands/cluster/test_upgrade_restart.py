"""`cluster upgrade` holds back the alerts that its restarts would cause."""

import contextlib
from unittest.mock import Mock

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.cluster.remote import upgrade
from nomadpy.models.cluster.alerts import AGENT_RESTART
from nomadpy.provisioning.maintenance import SETTLE_S
from nomadpy.runtime.units import SECOND


@pytest.mark.parametrize("error", [None, CliError("unhealthy")])
def test_a_restart_is_announced_first_and_its_grace_period_ends_afterward(monkeypatch, error):
    client = Mock(**{"restart.side_effect": error})
    monkeypatch.setattr(upgrade.inventory, "cluster_status", lambda _: {"Servers": []})
    monkeypatch.setattr(upgrade, "unhealthy_servers", lambda *_: "")
    monkeypatch.setattr(upgrade._Rollout, "_restart", client.restart)
    monkeypatch.setattr(upgrade, "step_down", client.step_down)
    with contextlib.suppress(CliError):
        upgrade._Rollout(client, [], None, "1", 100)._switch(
            Mock(agent={"name": "h2", "node_id": "n2"}), "/opt/new"
        )
    assert [name for name, *_ in client.mock_calls] == ["step_down", "put", "restart", "put"]
    silences = [call.args[1] for call in client.put.call_args_list]
    assert [(row["Subject"], row["Kind"], row["Duration"] / SECOND) for row in silences] == [
        ("host/h2", "restart", 200),
        ("host/h2", "restart", SETTLE_S),
    ]
    assert [row["Comment"] == AGENT_RESTART for row in silences] == [True, False]
