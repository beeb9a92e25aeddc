"""Reboots, power cuts and a dead host on the default site, with a floating IP, an alert channel and a replicated database."""

import collections
import contextlib
import http.client
import itertools
import json
import re
import shutil
import socket
import time

import pytest
import yaml
from jepsen_style.fixtures.postgres import base_image_archive
from jepsen_style.lab.host import Host
from jepsen_style.lab.lab import on_each
from jepsen_style.lab.lan import GATEWAY, address_of

from nomadpy.demo.client import ApiError
from nomadpy.hcl.durations import parse_duration
from tests.support.docs.doc_blocks import ROOT
from tests.support.drill.drill_load import Stream
from tests.support.waiting import wait
from tests.support.webhook_receiver import receiving

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

ALLOW_VRRP = "ufw allow proto vrrp from 10.88.0.0/24"
FLOATING = collections.namedtuple("Target", "name address")("the floating IP", address_of(100))
PAGES, VISITS = "pages.example", "visits.example.org"


@pytest.fixture(scope="module")
def site(_site):
    base_image_archive()  # Downloads must precede the private network.
    site = _site.build_default()
    with receiving(socket.create_server((GATEWAY, 9099))) as site.receiver:
        extend(site)
        add_database(site)
        yield site


def extend(site):
    for host in site.hosts:
        options = f'"ingress.floating_ip" = "{FLOATING.address}"'
        host.write("/etc/nomadpy/floating.hcl", f"client {{ options {{ {options} }} }}")
        printed = host.attempt("nomadpy doctor -config /etc/nomadpy").stdout
        assert ALLOW_VRRP in " ".join(printed.split())
        host.run(ALLOW_VRRP)
        assert "VRRP" not in host.attempt("nomadpy doctor -config /etc/nomadpy").stdout
        host.run("systemctl restart nomadpy")
        site.wait_until_working()
        if host is site.hosts[0]:
            assert "[h2, h3] and [h1]: client.options.ingress.floating_ip" in doctor(site)
    page = {
        "build": ".",
        "init": True,
        "command": "httpd -f -p 80 -h /app",
        "deploy": {"replicas": 2},
        "x-nomadpy-expose": f"{PAGES}:80",
    }
    (site.project / "pages.yaml").write_text(
        yaml.safe_dump({"name": "pages", "services": {"page": page}})
    )
    site.nomadpy("up -f pages.yaml")
    site.nomadpy(f"alerts channel add ops http://{GATEWAY}:9099/")


def add_database(site):
    with base_image_archive().open("rb") as archive:
        site.laptop.host.feed("docker import - debian:trixie-slim", archive)
    visits = shutil.copytree(ROOT / "docs/examples/visits", site.project.parent / "visits")
    # The site counts its own containers by their service's name.
    (visits / "compose.yaml").write_text(
        (visits / "compose.yaml").read_text().replace("web:", "app:")
    )
    site.nomadpy("postgres create -base-image debian:trixie-slim pg")
    site.nomadpy("postgres psql pg -c 'CREATE TABLE visits (path text)'")
    site.nomadpy("postgres attach pg visits-app")
    site.nomadpy("up -f ../visits/compose.yaml")


def doctor(site):
    return site.laptop.attempt("nomadpy doctor").stdout


def holders(site):
    return [
        host for host in site.running_hosts() if f"{FLOATING.address}/" in host.run("ip -4 address")
    ]


def lock_holder(site, database_id):
    """Return the host whose member has Patroni's leader lock, or None."""
    printed = site.laptop.attempt(f"nomadpy kv get service/{database_id}/leader").stdout
    print(printed)
    return next((host for host in site.hosts if f"{host.name}-" in printed), None)


def messages(site):
    """The site has no backups at first, and is reminded of that."""
    events = (request.event for request in site.receiver.requests)
    return [event for event in events if event["Alerts"][0]["Kind"] != "volume-not-backed-up"]


def settle(site):
    """Wait until no grace period is left that could hide an alert, and no alert either."""
    wait(lambda: not site.get("/v1/alerts/silences?namespace=*"), "the grace periods to end")
    wait(
        lambda: all(job["Health"]["State"] == "healthy" for job in site.get("/v1/jobs")),
        "healthy jobs",
    )
    wait(
        lambda: all(a["Kind"] == "volume-not-backed-up" for a in site.get("/v1/alerts")),
        "the alerts to end",
    )


@contextlib.contextmanager
def load(site, name, timeout_s=15):
    """Yield the requests that are sent through the floating IP during the block. None is retried."""

    def send(target, _number):
        with contextlib.closing(http.client.HTTPConnection(name)) as connection:
            with socket.create_connection((target.address, 443), timeout_s) as plain:
                connection.sock = site.tls.wrap_socket(plain, server_hostname=name)
            connection.request("GET", "/web.sh")
            response = connection.getresponse()
            response.read()
        if response.status != 200:
            raise ApiError(str(response.status))

    stream = Stream(send, lambda: [FLOATING], 0.05 if name == PAGES else 0.3)
    try:
        stream.wait_until_steady()
        del stream.requests[:-10]
        yield stream.requests
        stream.wait_until_steady()
    finally:
        stream.stop()
        print(f"{name}: {len(stream.requests)} requests, {len(errors(stream.requests))} failed")
        print(f"{name}: the longest pause was {longest_pause_s(stream.requests):.1f}s")


def errors(requests):
    return [request.error for request in requests if request.error]


def longest_pause_s(requests):
    ends = [request.ended for request in requests if not request.error]
    return max((later - earlier for earlier, later in itertools.pairwise(ends)), default=0)


def test_cluster_reboot_fails_no_request_moves_no_volume_and_sends_no_alert(site):
    def volumes():
        return {volume["ID"]: volume["NodeID"] for volume in site.get("/v1/volumes?type=host")}

    before, pids = volumes(), {host.pid for host in site.hosts}
    site.hosts[1].run("touch /run/reboot-required")
    assert "Hosts need a reboot: h2" in doctor(site)
    assert re.findall(r"(h\d) \(", site.nomadpy("cluster reboot -if-needed -dry-run")) == ["h2"]
    assert "pass -yes" in site.nomadpy("cluster reboot", fails=True)
    with (
        site.step("cluster reboot", outage=True),
        load(site, PAGES) as pages,
        load(site, VISITS, 3),
        contextlib.ExitStack() as firmware,
    ):
        for host in site.hosts:
            firmware.enter_context(host.restarting())
        printed = site.nomadpy("cluster reboot -update -yes")
    assert not errors(pages), errors(pages)
    assert "The primary moved" in printed
    assert re.search(r"Down until the host is back: .*notes-db", printed)
    assert pids.isdisjoint(host.pid for host in site.hosts)
    assert volumes() == before
    assert {node["SchedulingEligibility"] for node in site.get("/v1/nodes")} == {"eligible"}
    assert "No host reports" in site.nomadpy("cluster reboot -if-needed")
    settle(site)
    assert not messages(site), messages(site)


def test_a_slow_plain_reboot_hands_over_the_primary_and_sends_no_alert(site):
    database_id = json.loads(site.nomadpy("postgres status -json pg"))["ID"]
    host = lock_holder(site, database_id)
    with site.step("Plain reboot of the primary", outage=True), load(site, VISITS, 3):
        host.attempt("reboot")
        wait(lambda: not host.is_on, "the host to shut down")
        successor = lock_holder(site, database_id)  # An abandoned lock would last 20 seconds.
        time.sleep(75)  # Longer than it takes to report a lost host or an unhealthy job.
        host.power_on()
    assert successor is not host
    settle(site)
    assert not messages(site), messages(site)


def test_the_floating_ip_stays_while_two_hosts_lose_power_and_return(site):
    (holder,) = holders(site)
    others = [host for host in site.hosts if host is not holder]
    site.receiver.requests.clear()
    with site.step("Power cut of both standbys", outage=True):
        on_each(others, Host.power_off)
        for _ in range(45):
            assert holders(site) == [holder]
            time.sleep(1)
        on_each(others, Host.power_on)
    settle(site)
    assert holders(site) == [holder]
    for host in others:
        log = host.run("cat /var/lib/nomadpy/client/ingress/keepalived.log")
        assert re.findall(r"Entering (BACKUP|MASTER)", log) == ["BACKUP"], log
    assert [event["Title"] for event in messages(site)] == ["RESOLVED: cluster outage: servers"]


def test_a_full_power_cut_sends_one_message_with_its_length(site):
    site.receiver.requests.clear()
    with site.step("Power cut of all hosts", outage=True):
        started = time.monotonic()
        on_each(site.hosts, Host.power_off)
        time.sleep(30)
        on_each(site.hosts, Host.power_on)
        wait(lambda: messages(site), "the message")
        elapsed_s = time.monotonic() - started
    settle(site)
    (message,) = messages(site)
    print(message["Text"])
    assert (
        30 < parse_duration(re.search(r"out for (\w+)", message["Text"])[1]) / 1e9 < elapsed_s + 10
    )


def test_cluster_replace_brings_back_the_data_and_the_roles_of_a_dead_host(site):
    (old,), new = site.hosts_of("db"), site.laptop.rent_server("h4")
    new.run(ALLOW_VRRP)
    command = f"cluster replace -yes {old.name} root@{new.address}"
    assert "is connected to the cluster" in site.nomadpy(command, fails=True)
    # Writes after the last copy would be lost, as the plan says.
    client, site.client = site.client, None
    client.stop()
    for volume in site.get("/v1/volumes?type=host"):
        if volume["Name"].startswith("notes"):
            site.nomadpy(f"volume replica enable {volume['ID']}")
    site.receiver.requests.clear()
    old.run("systemctl stop nomadpy")
    wait(lambda: f"cluster replace {old.name} USER@NEW" in str(messages(site)), "the alert")
    assert "still responds" in site.nomadpy(command, fails=True)
    old.power_off()
    site.hosts[site.hosts.index(old)] = new
    printed = site.nomadpy(command)
    assert printed.index("Recovering the volume") < printed.index("Uploading nomadpy")
    site.wait_until_working()
    assert set(client.ledger) <= set(client.stored()) & set(client.stored("uploads"))
    assert {row["Name"] for row in site.get("/v1/cluster/revocations")} == {old.name}
    assert "already revoked" in site.nomadpy(command)
    settle(site)
    assert "The running hosts agree on their settings" in doctor(site)
    assert len(holders(site)) == 1
    new.run("pgrep keepalived")
