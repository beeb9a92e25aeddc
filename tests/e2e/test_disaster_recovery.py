"""A cluster that lost its only server comes back from a snapshot, and its client keeps its task."""

import base64
import os
import time
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from nomadpy.backups.access_record import Access, AccessRecord
from nomadpy.demo.client import ApiError
from nomadpy.demo.leftovers import is_alive
from nomadpy.local.snapshots import SnapshotSource
from nomadpy.models.cluster.trust import Revocation
from nomadpy.restore.ended_access import apply_record
from nomadpy.restore.rewrite import for_new_hosts
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.state.persistence import archive, persist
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
        snapshot_key = snapshot.with_suffix(".key")
        server.cli("operator", "snapshot", "key", snapshot_key)
        server.cli("operator", "snapshot", "save", snapshot)
        yield SimpleNamespace(
            server=server,
            client=client,
            keyring=keyring,
            pid=pid,
            snapshot=snapshot,
            restore=("-server", "-restore", snapshot, "-backup-key", snapshot_key),
            token=server.admin_token(),
            ca=(server.config_dir / "nomad-agent-ca.pem").read_bytes(),
        )


def assert_recovered(cluster):
    server = cluster.server
    assert wait(lambda: server.task_pid("shop", cluster.token), "the client") == cluster.pid
    assert is_alive(cluster.pid)
    assert server.api(cluster.token).get("/v1/var/db")["Items"] == {"password": "hunter2"}


def test_a_restore_never_replaces_a_running_server(cluster):
    output = cluster.server.init(*cluster.restore, status=1)
    assert "already has a server" in output
    assert_recovered(cluster)


def test_one_command_restores_the_ca_tokens_keyring_and_state(cluster, monkeypatch, tmp_path):
    monkeypatch.setenv(
        "NOMADPY_CONFIG_DIR", str(tmp_path)
    )  # The old host's copy of the key is gone.
    server, agent = cluster.server, cluster.client.agent_pid()
    server.lose_disk()
    assert "does not have its key" in server.init("-server", "-restore", cluster.snapshot, status=1)
    assert "Cannot decrypt" in server.init(*cluster.restore, status=1)
    assert not server.data_dir.exists()
    server.configure(cluster.keyring)
    output = server.init(*cluster.restore)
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
    assert "has a new address" in server.init(*cluster.restore)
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

    assert "revoke it again now" in server.cli(
        "operator", "snapshot", "restore", *cluster.restore[2:]
    )
    (server.config_dir / "admin.env").write_text(f"export NOMAD_TOKEN={cluster.token}\n")
    assert "rejoined" in client.join(server)
    assert_recovered(cluster)


def test_hosts_can_join_a_restored_cluster_whose_ca_was_replaced_after_the_snapshot(
    cluster, tmp_path
):
    contents = SnapshotSource(str(cluster.snapshot), key_file=str(cluster.restore[-1])).read()
    meta, saved = contents.meta, archive.state_of(contents)
    stolen = Revocation(id=meta.servers[0].id, kind="server", name="server")
    access = Access(revocations=[stolen], trusted_cas=[b"a later CA"])
    now_ns = time.time_ns()
    ended = apply_record(
        saved, AccessRecord(index=saved.index, time_ns=now_ns, access=access), now_ns
    )
    state = for_new_hosts(ended.state, now_ns=now_ns, entropy=SystemEntropy())
    with (tmp_path / "state.snap").open("wb") as file:
        archive.write(file, replace(meta, index=state.index), persist.write(state))

    server, client = cluster.server, cluster.client
    for host in (server, client):
        host.lose_disk()
    server.configure(cluster.keyring)
    server.init("-restore", tmp_path / "state.snap")
    client.join(server, "-node", "successor")
    for name in ("server", "successor"):
        wait(lambda name=name: (server.node(name) or {}).get("Status") == "ready", name)
    assert server.api().get("/v1/cluster/ca-rotation")["Exposed"]
    with pytest.raises(ApiError, match=r"403|denied|not found"):
        server.api(cluster.token).get("/v1/var/db")
