"""A cluster that lost its only server comes back from a snapshot, and its client keeps its task."""

import base64
import os
from types import SimpleNamespace

import pytest

from nomadpy.demo.leftovers import is_alive
from tests.support.lan_hosts import lan
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


@pytest.fixture(scope="module")
def cluster():
    with lan() as add_host:
        server, client = add_host("server", 11), add_host("client", 12)
        key = server.data_dir.parent / "keyring.key"
        key.touch(mode=0o600)
        key.write_bytes(base64.b64encode(os.urandom(32)))
        keyring = f'keyring "file" {{\n active = true\n path = "{key}"\n}}\n'
        server.configure(keyring)
        server.init("-server")
        client.join(server, "-node", "worker", "-raw-exec")
        pid = server.run_sleeper("shop", "worker")
        server.api().put("/v1/var/db", {"Path": "db", "Items": {"password": "hunter2"}})
        snapshot = server.data_dir.parent / "backup.snap"
        server.cli("operator", "snapshot", "save", snapshot)
        yield SimpleNamespace(
            server=server,
            client=client,
            keyring=keyring,
            pid=pid,
            snapshot=snapshot,
            token=server.admin_token(),
            ca=(server.config_dir / "nomad-agent-ca.pem").read_bytes(),
        )


def assert_recovered(cluster):
    server = cluster.server
    assert wait(lambda: server.task_pid("shop", cluster.token), "the client") == cluster.pid
    assert is_alive(cluster.pid)
    assert server.api(cluster.token).get("/v1/var/db")["Items"] == {"password": "hunter2"}


def test_a_restore_never_replaces_a_running_server(cluster):
    output = cluster.server.init("-server", "-restore", cluster.snapshot, status=1)
    assert "already has a server" in output
    assert_recovered(cluster)


def test_one_command_restores_the_ca_tokens_keyring_and_state(cluster):
    server, agent = cluster.server, cluster.client.agent_pid()
    server.lose_disk()
    assert "Cannot decrypt" in server.init("-server", "-restore", cluster.snapshot, status=1)
    assert not server.data_dir.exists()
    server.configure(cluster.keyring)
    output = server.init("-server", "-restore", cluster.snapshot)
    assert cluster.token not in output
    assert "contains no revocations" in output
    assert server.admin_token() == cluster.token
    assert (server.config_dir / "nomad-agent-ca.pem").read_bytes() == cluster.ca
    assert not list(server.data_dir.glob("tls/*ca-key*"))
    assert_recovered(cluster)
    assert cluster.client.agent_pid() == agent


def test_a_client_rejoins_a_server_restored_at_another_address(cluster):
    server = cluster.server
    server.lose_disk()
    server.change_address(21)
    server.configure(cluster.keyring)
    cluster.client.stop()
    assert "has a new address" in server.init("-server", "-restore", cluster.snapshot)
    cluster.client.join(server)
    assert_recovered(cluster)


def test_a_client_accepts_a_new_ca_only_from_a_cluster_restored_from_its_own(cluster):
    server, client = cluster.server, cluster.client
    server.lose_disk()
    server.configure(cluster.keyring)
    server.init("-server")
    output = client.join(server, status=1)
    assert "in another cluster" in output
    assert "cluster init -restore" in output
    assert (client.config_dir / "nomad-agent-ca.pem").read_bytes() == cluster.ca

    assert "revoke it again now" in server.cli("operator", "snapshot", "restore", cluster.snapshot)
    (server.config_dir / "admin.env").write_text(f"export NOMAD_TOKEN={cluster.token}\n")
    assert "rejoined" in client.join(server)
    assert_recovered(cluster)
