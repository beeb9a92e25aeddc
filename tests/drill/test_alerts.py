"""Which messages an operator gets during routine work and real failures."""

import contextlib
import socket
import subprocess
import time

import pytest

from nomadpy.agent.proxy.namespace_sockets import socket_in
from nomadpy.demo.client import until
from tests.support.webhook_receiver import receiving

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

PORT = 9099


def wait(condition, what):
    return until(condition, seconds=300, what=what, every_s=0.5)


class Inbox:
    """A webhook on every host's loopback, because any of them can be the leader."""

    def __init__(self, site, stack):
        self._site, self._stack, self._requests = site, stack, []

    def listen_on(self, host):
        listener = socket_in(f"/proc/{host.pid}/ns/net", socket.AF_INET, socket.SOCK_STREAM)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(("127.0.0.1", PORT))
        listener.listen()
        self._stack.enter_context(receiving(listener)).requests = self._requests

    def titles(self):
        return [request.event["Title"] for request in self._requests]

    def alerts(self):
        alerts = self._site.get("/v1/alerts", namespace="*")
        return [alert for alert in alerts if not alert["SilencedUntil"]]

    def expect_one_incident(self, heading):
        wait(lambda: not self.alerts() and len(self.titles()) > 1, "the incident to end")
        for request in self._requests:
            print(request.event["Title"], request.event["Text"], sep="\n")
        started, ended = self.titles()
        assert started.startswith(heading)
        assert ended == f"RESOLVED:{started.partition(':')[2]}"


def resize_disk(host, size):
    subprocess.run(["mount", "-o", f"remount,size={size}", host.data], check=True)


@pytest.fixture
def inbox(production):
    with contextlib.ExitStack() as stack:
        inbox = Inbox(production, stack)
        for host in production.hosts:
            resize_disk(host, "8g")
            inbox.listen_on(host)
        production.nomadpy("alerts silence add -kind volume-not-backed-up '*'")
        wait(lambda: not inbox.alerts(), "the alerts about small disks to end")
        production.nomadpy(f"alerts channel add ops http://127.0.0.1:{PORT}/")
        yield inbox


def test_an_update_and_a_drain_send_no_message(production, inbox):
    with production.step("Update and drain, with alerts"):
        production.change_code()
        production.nomadpy("up")
        production.nomadpy("node drain -enable -yes guarded")
        time.sleep(75)  # Longer than a job must be unhealthy to raise an alert.
        production.nomadpy("node eligibility -enable guarded")
    assert (inbox.titles(), inbox.alerts()) == ([], [])
    metrics = production.nomadpy(
        "operator metrics -format prometheus | grep 'ingress_\\|proxy_requests'"
    )
    values = {
        line.partition("{")[0]: float(line.split()[-1])
        for line in metrics.splitlines()
        if 'service="ledger-web' in line
    }
    assert values["nomad_client_proxy_requests"] >= values["nomad_client_ingress_requests"] > 0
    assert values["nomad_client_ingress_latency_seconds"] > 0


def test_a_broken_backup_repository_sends_one_message(production, inbox):
    volumes = ("journal", "ledger-data")
    with production.step("Broken backup repository"):
        production.nomadpy(
            "cluster set volume_backups.repository=/var/lib/backups volume_backups.password=drill-password"
        )
        production.nomadpy("volume backup create journal")
        production.storage.run("cd /var/lib && mv backups moved && touch backups")
        for volume in volumes:
            production.nomadpy(f"volume backup create {volume}", fails=True)
        wait(lambda: len(inbox.alerts()) == 2, "an alert for each volume")
        assert "volume-backup-failed  volume/journal" in production.nomadpy("cluster status")
        assert "volume/journal (critical)" in production.nomadpy("doctor || true")
        production.storage.run("cd /var/lib && rm backups && mv moved backups")
        for volume in volumes:
            production.nomadpy(f"volume backup create {volume}")
    inbox.expect_one_incident("CRITICAL: volume backup failed")


def test_losing_the_host_of_the_leader_and_the_database_sends_one_message_within_a_minute(
    production, inbox
):
    host = production.storage
    with production.step("Lost host, with alerts", outage=True):
        if production.leader() is not host:
            production.nomadpy(
                f"operator raft transfer-leadership -peer-address {host.address}:4647"
            )
            wait(lambda: production.leader() is host, "the transfer")
        lost = time.monotonic()
        host.power_off()
        wait(inbox.titles, "a message")
        notified_s = time.monotonic() - lost
        print(f"{notified_s=:.1f}")
        assert notified_s < 60
        time.sleep(75)  # Long enough for every consequence to raise its alert.
        production.nomadpy("alerts")
        host.boot()
        inbox.listen_on(host)
    inbox.expect_one_incident("CRITICAL: node lost: host/storage")


def test_a_nearly_full_disk_sends_one_message(production, inbox):
    with production.step("Nearly full disk"):
        resize_disk(production.guarded, "1g")
        wait(inbox.titles, "a message")
        resize_disk(production.guarded, "8g")
    inbox.expect_one_incident("WARNING: disk full: host/guarded")


def test_a_blocked_tunnel_is_reported(production, inbox):
    rule = "INPUT -p udp --dport 4650:4651 -j DROP"
    with production.step("Blocked tunnel", outage=True):
        production.guarded.run(f"iptables -I {rule}")
        wait(lambda: "CRITICAL: tunnel broken" in str(inbox.titles()), "a message")
        assert "Cannot reach guarded" in production.nomadpy("alerts")
        production.guarded.run(f"iptables -D {rule}")
    wait(lambda: "RESOLVED: tunnel broken" in str(inbox.titles()), "the incident to end")
