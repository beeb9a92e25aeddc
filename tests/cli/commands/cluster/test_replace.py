"""What `cluster replace` gives the new host. Stand-ins replace SSH and the cluster."""

from unittest.mock import MagicMock, Mock

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.cluster.remote import replace
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.flags import Options
from nomadpy.config.load import load
from nomadpy.models.nodes.node import Node
from nomadpy.provisioning.host import serve
from nomadpy.provisioning.replacement import OldHost

NODE = Node(datacenter="east", node_pool="gpu", node_class="large", meta={"rack.id": 'a"${b}'})


def replace_until_revoked(monkeypatch, config_dir, agent):
    """Interrupt the command once the old node's record would be gone. Return the plan."""
    new = Mock(ids=[], agent=agent, destination="root@new")
    new.call = lambda name, **arguments: serve._OPERATIONS[name](print, **arguments)
    client, confirm = Mock(**{"get.return_value": []}), Mock(return_value=True)
    client.put.side_effect = CliError("interrupted")
    for name, value in {
        "api": client,
        "Connections": MagicMock(),
        "open_new_hosts": [new],
        "_require_dead": NODE,
        "replicated_databases": [],
        "maintenance.survey": Mock(),
        "inventory.members": [],
        "replacement.find_old_host": OldHost("old", "", "node-id"),
        "Addition.plan": [],
    }.items():
        monkeypatch.setattr(f"{replace.__name__}.{name}", Mock(return_value=value))
    monkeypatch.setattr("nomadpy.cli.commands.cluster.remote.setup.load_bundle", Mock())
    monkeypatch.setattr(replace, "confirm", confirm)
    with pytest.raises(CliError, match="interrupted"):
        replace.replace_host(Call(Options({"config-dir": str(config_dir)}), ["old", "root@new"]))
    return "\n".join(confirm.call_args[0][1])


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
