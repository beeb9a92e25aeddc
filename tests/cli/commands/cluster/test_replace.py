"""What `cluster replace` gives the new host. Stand-ins replace SSH and the cluster."""

import itertools
from unittest.mock import MagicMock, Mock

import pytest

from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.cli.commands.cluster.remote import hosts, replace
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.flags import Options
from nomadpy.config.load import load
from nomadpy.models.nodes.node import REBOOT_DRAIN_KEY, DrainMetadata, Node, NodeEvent
from nomadpy.provisioning.host import serve
from nomadpy.provisioning.replacement import OldHost

NODE = Node(datacenter="east", node_pool="gpu", node_class="large", meta={"rack.id": 'a"${b}'})


def replace_until_revoked(
    monkeypatch, config_dir, agent, get=lambda *_, **__: [], error="interrupted", node=NODE
):
    """Interrupt the command once the old node's record would be gone. Return the plan."""
    new = Mock(ids=[], agent=agent, destination="root@new")
    new.call = lambda name, **arguments: serve._OPERATIONS[name](print, **arguments)
    client, confirm = Mock(get=get), Mock(return_value=True)
    client.put.side_effect = CliError("interrupted")
    for name, value in {
        "api": client,
        "Connections": MagicMock(),
        "open_new_hosts": [new],
        "_require_dead": node,
        "replicated_databases": [],
        "maintenance.survey": Mock(),
        "inventory.members": [],
        "replacement.find_old_host": OldHost("old", "", "node-id"),
        "Addition.plan": [],
    }.items():
        monkeypatch.setattr(f"{replace.__name__}.{name}", Mock(return_value=value))
    monkeypatch.setattr("nomadpy.cli.commands.cluster.remote.setup.load_bundle", Mock())
    monkeypatch.setattr(replace, "confirm", confirm)
    with pytest.raises(CliError, match=error):
        replace.replace_host(Call(Options({"config-dir": str(config_dir)}), ["old", "root@new"]))
    return "\n".join(confirm.call_args[0][1]) if confirm.called else ""


def test_the_new_host_gets_the_pool_class_and_metadata_before_the_old_one_is_revoked(
    monkeypatch, tmp_path
):
    plan = replace_until_revoked(monkeypatch, tmp_path / "config", {})
    (tmp_path / "config").mkdir(exist_ok=True)
    (tmp_path / "config/nomadpy.hcl").write_text(
        f'data_dir = "{tmp_path}"\nclient {{\n  enabled = true\n  servers = ["127.0.0.1"]\n}}\n'
    )
    client = load([str(tmp_path / "config")], {}, dev=True).client
    assert (client.node_pool, client.node_class, client.meta) == ("gpu", "large", NODE.meta)
    assert 'node pool "gpu"' in plan


def test_a_host_that_is_already_set_up_keeps_its_settings(monkeypatch, tmp_path):
    plan = replace_until_revoked(monkeypatch, tmp_path, {"name": "new"})
    assert ("Warning" in plan, list(tmp_path.iterdir())) == (True, [])


@pytest.mark.parametrize("busy_reads", [3, 100], ids=["ends", "continues"])
def test_a_volume_that_was_moving_when_its_host_died_is_not_given_up(
    monkeypatch, tmp_path, busy_reads
):
    monkeypatch.setattr(hosts, "time", Mock(monotonic=itertools.count().__next__))
    volume = {"ID": "v", "Namespace": "default", "Name": "db", "NodeID": "node-id", "PluginID": "p"}
    reads = []

    def get(path, *_, **__):
        reads.append(path)
        is_busy = reads.count("/v1/volume/host/v") <= busy_reads
        if path.endswith("/recover") and is_busy:
            raise ApiError(409, "a move of the volume is in progress", "planning the recovery")
        move = {"ID": "m", "Kind": "move", "Step": "stop" * is_busy, "NodeID": "other"}
        return {
            "/v1/volumes": [volume],
            "/v1/volume/host/v": volume | {"Operation": move},
            "/v1/volume/host/v/recover": {
                "NodeID": "other",
                "NodeName": "other",
                "Jobs": [],
                "Warnings": [],
            },
        }.get(path, [])

    ends = busy_reads == 3
    error = "interrupted" if ends else "Nothing was changed, because a move of the volume"
    plan = replace_until_revoked(monkeypatch, tmp_path, {}, get, error)
    assert ("Recover the volume default/db now" in plan) == ends


@pytest.mark.parametrize("meta", [{}, {REBOOT_DRAIN_KEY: "true"}])
def test_the_plan_warns_if_the_old_host_may_only_be_rebooting(monkeypatch, tmp_path, meta):
    drain = DrainMetadata(status="complete", meta=meta)
    node = Node(
        scheduling_eligibility="ineligible",
        last_drain=drain,
        events=(NodeEvent(subsystem="Drain"),),
    )
    plan = replace_until_revoked(monkeypatch, tmp_path, {}, node=node)
    assert ("may still be starting" in plan) == bool(meta)
