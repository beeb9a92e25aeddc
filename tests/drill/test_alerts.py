"""Which messages an operator gets during routine work and real failures.

These steps use the production drill's hosts with light jobs. On a busy machine, the ledger fails its health checks and raises alerts of its own.
"""

import contextlib
import json
import shutil
import socket
import subprocess
import time
from pathlib import Path

import pytest

from nomadpy.agent.proxy.namespace_sockets import socket_in
from nomadpy.demo.client import until
from tests.support.drill.drill_hosts import GATEWAY
from tests.support.s3_servers import ACCESS_KEY, SECRET_KEY, s3_server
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
    subprocess.run(["mount", "-o", f"remount,size={size}", host.disk], check=True)


@pytest.fixture(scope="module")
def deployed(_site):
    site = _site.build_empty()
    shutil.copytree(Path(__file__).with_name("application"), site.project, dirs_exist_ok=True)
    site.nomadpy("alerts silence add -kind volume-not-backed-up '*'")
    site.nomadpy("volume create journal-volume.hcl")
    with site.edited("journal-volume.hcl", '"journal"', '"archive"'):
        site.nomadpy("volume create journal-volume.hcl")
    site.nomadpy("job run -detach journal.hcl")
    site.nomadpy("job run pages.hcl")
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
    deployed.nomadpy("job run -var release=2 pages.hcl")
    node = min({alloc["NodeName"] for alloc in deployed.running("pages")} - {"storage"})
    deployed.nomadpy(f"node drain -enable -yes {node}")
    time.sleep(75)  # Longer than a job must be unhealthy to raise an alert.
    deployed.nomadpy(f"node eligibility -enable {node}")
    assert (inbox.titles(), inbox.alerts()) == ([], [])


def test_metrics_count_ingress_requests(deployed):
    def value(name):
        text = deployed.console.run(". /etc/nomadpy/admin.env; nomadpy operator api /v1/metrics")
        return sum(row["Value"] for row in json.loads(text)["Gauges"] if row["Name"] == name)

    deployed.console.run(
        f"for i in $(seq 20); do busybox wget -qO- --header 'Host: pages.example' http://{deployed.console.address}/; done"
    )
    wait(lambda: value("nomad.client.ingress.requests") == 20, "the next sample")
    assert (value("nomad.client.proxy.requests"), value("nomad.client.ingress.errors")) == (20, 0)


def test_a_broken_backup_repository_sends_one_message(deployed, inbox):
    volumes = ("journal", "archive")
    with s3_server(host=GATEWAY) as s3:
        bucket = s3.new_bucket()
        deployed.nomadpy(
            f"cluster set volume_backups.repository=s3:{s3.endpoint}/{bucket} volume_backups.password=drill-password "
            f"volume_backups.environment.AWS_ACCESS_KEY_ID={ACCESS_KEY} "
            f"volume_backups.environment.AWS_SECRET_ACCESS_KEY={SECRET_KEY}"
        )
        for volume in volumes:
            deployed.nomadpy(f"volume backup create {volume}")
        names = [row["Key"] for row in s3.client.list_objects_v2(Bucket=bucket)["Contents"]]
        keys = {
            name: s3.client.get_object(Bucket=bucket, Key=name)["Body"].read()
            for name in names
            if "keys/" in name
        }
        for name in keys:
            s3.client.delete_object(Bucket=bucket, Key=name)
        for volume in volumes:
            deployed.nomadpy(f"volume backup create {volume}", fails=True)
        wait(
            lambda: str(inbox.alerts()).count("volume-backup-failed") == 2,
            "an alert for each volume",
        )
        assert "volume-backup-failed  volume/journal" in deployed.nomadpy("cluster status")
        assert "volume/journal (critical)" in deployed.nomadpy("doctor || true")
        for name, content in keys.items():
            s3.client.put_object(Bucket=bucket, Key=name, Body=content)
        for volume in volumes:
            deployed.nomadpy(f"volume backup create {volume}")
        deployed.nomadpy("cluster unset -force volume_backups")
    inbox.expect_one_incident("CRITICAL: volume backup failed")


def test_losing_the_host_of_the_leader_and_a_volume_sends_one_message_within_a_minute(
    deployed, inbox
):
    host = deployed.storage
    deployed.make_leader(host)
    lost = time.monotonic()
    host.power_off()
    wait(inbox.titles, "a message")
    notified_s = time.monotonic() - lost
    print(f"{notified_s=:.1f}")
    assert notified_s < 60
    time.sleep(75)  # Long enough for every consequence to raise its alert.
    deployed.nomadpy("alerts")
    host.boot()
    inbox.listen_on(host)
    inbox.expect_one_incident("CRITICAL: node lost: host/storage")


def test_a_nearly_full_disk_sends_one_message(deployed, inbox):
    host = deployed.leader()
    resize_disk(host, shutil.disk_usage(host.disk).used + (1 << 30))
    wait(inbox.titles, "a message")
    resize_disk(host, host.disk_size)
    inbox.expect_one_incident(f"WARNING: disk full: host/{host.name}")


def test_a_blocked_tunnel_is_reported(deployed, inbox):
    rule = "INPUT -p udp --dport 4650:4651 -j DROP"
    deployed.guarded.run(f"iptables -I {rule}")
    wait(lambda: "CRITICAL: tunnel broken" in str(inbox.titles()), "a message")
    assert "Cannot reach guarded" in deployed.nomadpy("alerts")
    deployed.guarded.run(f"iptables -D {rule}")
    wait(lambda: "RESOLVED: tunnel broken" in str(inbox.titles()), "the incident to end")
