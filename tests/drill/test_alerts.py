"""Which messages an operator gets during routine work and real failures, while the production drill's ledger runs."""

import contextlib
import socket
import time

import pytest

from nomadpy.agent.namespace_sockets import socket_in
from tests.support.drill import alert_problems as problems
from tests.support.waiting import wait
from tests.support.webhook_receiver import receiving

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

PORT = 9099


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


@pytest.fixture(scope="module")
def deployed(_site):
    site = _site.build_production()
    site.nomadpy("alerts silence add -kind volume-not-backed-up '*'")
    return site


@pytest.fixture
def inbox(deployed):
    with contextlib.ExitStack() as stack:
        inbox = Inbox(deployed, stack)
        for host in deployed.hosts:
            inbox.listen_on(host)
        wait(lambda: not inbox.alerts(), "earlier alerts to end")
        deployed.nomadpy(f"alerts channel add ops http://127.0.0.1:{PORT}/")
        yield inbox
        deployed.nomadpy("alerts channel delete ops")


def test_an_update_and_a_drain_send_no_message(deployed, inbox):
    with deployed.step("Update and drain"):
        deployed.change_code()
        deployed.nomadpy("up")
        deployed.nomadpy("node drain -enable -yes guarded")
        time.sleep(75)  # Longer than a job must be unhealthy to raise an alert.
        deployed.nomadpy("node eligibility -enable guarded")
    assert (inbox.titles(), inbox.alerts()) == ([], [])


def test_a_broken_backup_repository_sends_one_message(deployed, inbox):
    with (
        deployed.step("Broken backup repository"),
        problems.backup_repository(deployed),
        problems.failed_volume_backups(deployed),
    ):
        wait(
            lambda: str(inbox.alerts()).count("volume-backup-failed") == 2,
            "an alert for each volume",
        )
        assert "volume-backup-failed  volume/photos" in deployed.nomadpy("cluster status")
        assert "volume/photos (critical)" in deployed.nomadpy("doctor || true")
        wait(inbox.titles, "a message")
    inbox.expect_one_incident("CRITICAL: volume backup failed")


def test_losing_the_host_of_the_leader_and_the_database_sends_one_message_within_a_minute(
    deployed, inbox
):
    host = deployed.storage
    deployed.make_leader(host)
    with deployed.step("Lost host", outage=True):
        lost = time.monotonic()
        host.power_off()
        wait(inbox.titles, "a message")
        notified_s = time.monotonic() - lost
        print(f"{notified_s=:.1f}")
        assert notified_s < 60
        time.sleep(75)  # Long enough for every consequence to raise its alert.
        deployed.nomadpy("alerts")
        host.power_on()
        inbox.listen_on(host)
    inbox.expect_one_incident("CRITICAL: node lost: host/storage")


def test_a_nearly_full_disk_sends_one_message(deployed, inbox):
    with problems.nearly_full_disk(deployed):
        wait(inbox.titles, "a message")
    inbox.expect_one_incident("WARNING: disk full: host/guarded")


def test_metrics_count_ingress_requests(deployed):
    def value(name):
        return sum(
            row["Value"]
            for row in deployed.get("/v1/metrics")["Gauges"]
            if row["Name"] == name and row["Labels"].get("service") == "pages"
        )

    deployed.nomadpy("job run pages.hcl")
    deployed.console.run(
        f"for i in $(seq 20); do busybox wget -qO- --header 'Host: pages.example' http://{deployed.console.address}/; done"
    )
    wait(lambda: value("nomad.client.ingress.requests") == 20, "the next sample")
    assert (value("nomad.client.proxy.requests"), value("nomad.client.ingress.errors")) == (20, 0)
