"""The product's SSH sessions work against the kit's stand-in for a host."""

from types import SimpleNamespace
from unittest import mock

import pytest
from jepsen_style.fixtures.managed_cluster import ManagedCluster
from jepsen_style.fixtures.ssh import Ssh

from nomadpy.api_client.errors import CliError
from nomadpy.provisioning.ssh import Session


def test_a_session_reboots_a_host_once_and_cannot_reach_it_while_it_is_off(
    tmp_path_factory, monkeypatch
):
    host = SimpleNamespace(name="agent-1", address="host.invalid")
    cluster = mock.Mock(ManagedCluster, hosts={host.name: host})
    ssh = Ssh(tmp_path_factory.mktemp("s") / "ssh", mock.Mock())
    ssh.restart = mock.Mock()
    ssh.up(cluster)
    monkeypatch.setenv("PATH", str(ssh.folder))
    session = Session("root@host.invalid", (), print)
    try:
        cluster.boot_id.return_value = "first"
        assert [session.call("reboot", boot="first") for _ in range(2)] == ["first"] * 2
        with pytest.raises(CliError, match="no operation 'upgrade_packages'"):
            session.call("upgrade_packages")
        cluster.boot_id.return_value = ""
        assert session.probe("reboot", boot="first") is None
        cluster.boot_id.return_value = "second"
        assert session.probe("reboot", boot="first") == "second"
    finally:
        session.close()
        ssh.down()
    ssh.restart.assert_called_once_with(host.name)
