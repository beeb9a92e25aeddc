"""What the users of a stateless service experience when a host is drained or loses power."""

import contextlib
import http.client
import re
import signal
import socket
import time

import psutil
import pytest

from nomadpy.demo.client import ApiError
from tests.support.drill.drill_load import Stream
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

FLOATING_IP = "10.88.0.100"
SETTINGS = f"""client {{
  options {{
    "ingress.floating_ip" = "{FLOATING_IP}"
    "ingress.floating_ip_hook" = "/etc/nomadpy/claim"
  }}
}}"""


def status_of(address, path):
    with contextlib.closing(http.client.HTTPConnection(address, timeout=8)) as connection:
        connection.request("GET", path, headers={"Host": "stateless.example"})
        response = connection.getresponse()
        response.read()
        return response.status


def readiness(host):
    return status_of(host.address, "/.well-known/nomadpy/ready")


def holders(site):
    return [host for host in site.running_hosts() if FLOATING_IP in host.run("ip -4 address")]


def wait_for_standbys(site):
    def states():
        nodes = (site.get(f"/v1/node/{node['ID']}") for node in site.get("/v1/nodes"))
        values = (node["Attributes"].get("unique.ingress.floating_ip", "- -") for node in nodes)
        return sorted(value.split()[1] for value in values)

    wait(lambda: states() == ["active", "standby", "standby"], "one holder and two standbys")
    wait(lambda: site.health("stateless")["State"] == "healthy", "three instances")
    now = time.time()
    for host in site.hosts:
        wait(lambda host=host: sum(ok for _, ok in calls_by_name(host, now)) > 10, "calls by name")


def calls_by_name(host, since):
    logs = host.path("/var/lib/nomadpy/alloc").glob("*/alloc/logs/caller.stdout.0")
    # A power cut can leave zeros or part of a line at the end of a log.
    rows = [
        row for log in logs for row in re.findall(r"(?m)^(\d{10}\.?\d*) (\d+)\n", log.read_text())
    ]
    return [(float(started), code == "0") for started, code in rows if float(started) > since]


@contextlib.contextmanager
def visitors():
    """Send overlapping requests to the floating IP. The list that this yields gets them when the block ends."""

    def visit(address, _number):
        if (status := status_of(address, "/")) != 200:
            raise ApiError(str(status))

    streams, requests = [Stream(visit, lambda: [_Address(FLOATING_IP)], 0.05) for _ in range(3)], []
    try:
        streams[0].wait_until_steady()
        yield requests
        streams[0].wait_until_steady()
    finally:
        for stream in streams:
            stream.stop()
            requests += stream.requests


class _Address(str):
    __slots__ = ()
    name = "floating IP"


def seconds_until_connected(since):
    while time.time() < since + 30:
        with contextlib.suppress(OSError), socket.create_connection((FLOATING_IP, 80), 0.1):
            break
    return time.time() - since


@pytest.fixture
def floating(production):
    if not holders(production):
        with production.step("Add a floating IP"):
            for host in (production.console, production.storage):
                production.guarded.run(f"ufw allow from {host.address}")
            for host in production.hosts:
                host.write("/etc/nomadpy/claim", "#!/bin/sh\necho $1 >/run/claimed")
                host.write("/etc/nomadpy/floating.hcl", SETTINGS)
                host.run("chmod 755 /etc/nomadpy/claim && systemctl restart nomadpy")
                production.wait_for_cluster()
            production.nomadpy("job run stateless.hcl")
    wait_for_standbys(production)
    assert status_of(FLOATING_IP, "/") == 200
    return production


def test_a_drain_hands_over_the_floating_ip_without_a_failed_request(floating):
    (holder,) = holders(floating)
    # Draining the database's host interrupts the ledger.
    with floating.step("Hand over the floating IP", outage=holder is floating.storage):
        with visitors() as requests:
            floating.nomadpy(f"node drain -enable -yes {holder.name}")
            (successor,) = holders(floating)
        assert successor is not holder
        assert successor.run("cat /run/claimed").strip() == FLOATING_IP
        assert [request.error for request in requests if request.error] == []
        assert (readiness(holder), readiness(successor)) == (503, 200)
        floating.nomadpy(f"node eligibility -enable {holder.name}")
        wait_for_standbys(floating)
        assert (holders(floating), readiness(holder)) == ([successor], 200)


def test_requests_fail_for_at_most_10_seconds_after_any_host_loses_power(floating):
    leader = floating.leader()
    for host in sorted(floating.hosts, key=lambda host: host is not leader):
        roles = {"leader": host is floating.leader(), "holder": host in holders(floating)}
        with floating.step(f"Lose {host.name}", outage=True):
            with visitors() as requests:
                lost = time.time()
                host.power_off()
                wait(lambda: floating.health("stateless")["State"] == "degraded", "job health")
                wait(
                    lambda: any(n["Status"] == "down" for n in floating.get("/v1/nodes")),
                    "the node",
                )
                down_s = time.time() - lost
            calls = [
                call for other in floating.running_hosts() for call in calls_by_name(other, lost)
            ]
            by_name_s = max((started - lost for started, ok in calls if not ok), default=0)
            by_ip_s = max(
                (request.ended - lost for request in requests if request.error), default=0
            )
            print(f"{host.name} {roles}: {by_name_s=:.1f} {by_ip_s=:.1f} {down_s=:.1f}")
            assert sum(started > lost + 10 for started, _ in calls) > 10
            assert max(by_name_s, by_ip_s) <= 10
            assert down_s < 40
            host.power_on()
            wait_for_standbys(floating)


def test_the_floating_ip_moves_within_3_seconds_while_no_agent_responds(floating):
    (holder,) = holders(floating)
    survivors = [host for host in floating.hosts if host is not holder]
    agents = [psutil.Process(pid) for host in survivors for pid in host.pids("agent")]
    assert agents
    with floating.step("Lose the floating IP's host without servers", outage=True):
        for agent in agents:
            agent.send_signal(signal.SIGSTOP)
        lost = time.time()
        holder.power_off()
        failover_s = seconds_until_connected(lost)
        print(f"{failover_s=:.1f}")
        assert failover_s <= 3
        assert len(holders(floating)) == 1
        assert [readiness(host) for host in survivors] == [200, 200]
        assert status_of(FLOATING_IP, "/") == 200
        for agent in agents:
            agent.send_signal(signal.SIGCONT)
        holder.power_on()
        wait_for_standbys(floating)
