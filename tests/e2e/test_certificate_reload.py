"""A running cluster switches to a new CA with SIGHUP, without restarting any agent or task."""

import signal
from pathlib import Path

import pytest

from nomadpy.demo.client import ApiError, until
from nomadpy.demo.cluster import LocalCluster
from nomadpy.pki.issuing import write_ca, write_certificate
from nomadpy.runtime.clock import SystemClock
from tests.support.real_cluster import group, job, real_cluster, shell

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

RELOADED = "certificates reloaded"


def reload_all(cluster: LocalCluster, times: int) -> None:
    """Send SIGHUP to every agent, and wait until each has logged `times` reloads."""
    for daemon in cluster.running():
        assert daemon.process is not None
        daemon.process.send_signal(signal.SIGHUP)
    for daemon in cluster.running():
        until(
            lambda daemon=daemon: daemon.log_text().count(RELOADED) == times,  # type: ignore[misc]
            seconds=30,
            what=f"{daemon.name} to read its certificates",
        )


def test_servers_and_clients_load_new_certificates_without_a_restart(tmp_path: Path) -> None:
    with real_cluster(servers=3, clients=1) as cluster:
        (alloc,) = cluster.run(job("web", group(shell("while :; do sleep 1; done"))))
        agent = cluster.clients[0]
        before = {d.name: d.pid for d in cluster.running()}

        now_ns = SystemClock().now_ns()
        ca, ca_key = write_ca(tmp_path, now_ns=now_ns)
        trusted = cluster.certificates / "nomad-agent-ca.pem"
        old_ca = trusted.read_bytes()
        # Follow the manual: trust both CAs, replace the certificates, then trust only the new CA.
        trusted.write_bytes(old_ca + ca.read_bytes())
        reload_all(cluster, 1)
        for role in ("server", "client", "cli"):
            for file in write_certificate(tmp_path, ca, ca_key, role, now_ns=now_ns):
                file.replace(cluster.certificates / file.name)
        reload_all(cluster, 2)
        trusted.write_bytes(ca.read_bytes())
        reload_all(cluster, 3)
        assert {d.name: d.pid for d in cluster.running()} == before

        # Restarted servers do not trust the old CA, and all connections to them are new.
        for server in cluster.servers:
            server.stop()
            server.start()
            until(
                lambda server=server: _is_healthy(cluster, server.name),
                seconds=60,
                what="the quorum",
            )  # type: ignore[misc]
        cluster.wait_nodes(1)
        cluster.run(job("later", group(shell("while :; do sleep 1; done"))))
        assert agent.pid == before[agent.name]
        assert [a["ID"] for a in cluster.allocs("web", status="running")] == [alloc["ID"]]


def _is_healthy(cluster: LocalCluster, name: str) -> bool:
    """Whether the server reports that it is a voter and has the log."""
    server = next(s for s in cluster.servers if s.name == name)
    try:
        health = cluster.api(server).get("/v1/operator/autopilot/health")
    except ApiError:
        return False
    return bool(health["Healthy"])
