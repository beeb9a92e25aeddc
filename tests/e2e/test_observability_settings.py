"""`cluster set` turns on the audit log, log shipping and tracing on running agents."""

import contextlib
import socket

import pytest

from nomadpy.demo.client import until
from tests.support.otlp_traces import collector
from tests.support.real_cluster import group, job, real_cluster, shell

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

KEY = "collector-key"


@pytest.fixture
def syslog():
    with socket.socket(type=socket.SOCK_DGRAM) as receiver:
        receiver.bind(("127.0.0.1", 0))
        receiver.setblocking(False)
        yield receiver


def received(receiver):
    text = ""
    with contextlib.suppress(BlockingIOError):
        while True:
            text += receiver.recv(65536).decode()
    return text


def address(receiver):
    return f"udp://127.0.0.1:{receiver.getsockname()[1]}"


def audits_reads(cluster, daemon):
    [log] = daemon.folder.rglob("audit.log")
    before = log.read_text().count('"/v1/nodes"')
    cluster.api(daemon).get("/v1/nodes")
    return log.read_text().count('"/v1/nodes"') > before


def test_a_server_and_a_client_follow_the_settings_without_a_restart(syslog):
    with collector() as traces, real_cluster(servers=1, clients=1) as cluster:
        [server], [client] = cluster.servers, cluster.clients
        assert not audits_reads(cluster, server)
        assert not audits_reads(cluster, client)
        settings = {
            "audit.enabled": "true",
            "task_logs.syslog.address": address(syslog),
            "tracing.otlp_endpoint": traces.endpoint,
            "tracing.headers": f"key={KEY}",
        }
        cluster.command(server, "cluster", "set", *map("=".join, settings.items()))
        assert KEY not in cluster.command(server, "cluster", "settings")
        for daemon in (server, client):
            until(
                lambda agent=daemon: audits_reads(cluster, agent), seconds=60, what="audited reads"
            )

        cluster.run(job("talker", group(shell("while :; do echo shipped-line; sleep 0.2; done"))))
        until(lambda: "shipped-line" in received(syslog), seconds=30, what="shipped logs")
        until(
            lambda: {"job.submit", "task.start"} <= {span.name for span in traces.spans()},
            seconds=30,
            what="spans from the server and the client",
        )

        # Without servers, a restarted client still knows that it must audit.
        server.kill()
        client.kill()
        client.start()
        until(lambda: _audits_locally(cluster, client), seconds=30, what="an audited request")
        server.start()
        cluster.wait_leader(seconds=60)

        with socket.socket(type=socket.SOCK_DGRAM) as other:
            other.bind(("127.0.0.1", 0))
            other.setblocking(False)
            cluster.command(server, "cluster", "set", f"task_logs.syslog.address={address(other)}")
            until(lambda: "shipped-line" in received(other), seconds=60, what="the new receiver")
        cluster.command(server, "cluster", "unset", "audit", "task_logs", "tracing")
        for daemon in (server, client):
            until(
                lambda agent=daemon: not audits_reads(cluster, agent),
                seconds=60,
                what="the default",
            )


def _audits_locally(cluster, daemon):
    with contextlib.suppress(Exception):
        cluster.api(daemon).get("/v1/agent/servers")
    [log] = daemon.folder.rglob("audit.log")
    return '"/v1/agent/servers"' in log.read_text()


def test_an_agents_own_block_wins_and_is_reported():
    with real_cluster(
        servers=1, clients=1, client_extra="audit {\n enabled = false\n}\n"
    ) as cluster:
        [server] = cluster.servers
        cluster.command(server, "cluster", "set", "audit.enabled=true")
        [warning] = until(
            lambda: cluster.any_api.get("/v1/cluster/settings")["Warnings"],
            seconds=60,
            what="a warning",
        )
        assert warning.endswith("its own audit block overrides audit.*")
        assert not list(cluster.clients[0].folder.rglob("audit.log"))
