"""The default site loses two of its three hosts, and the operator types only what it prints. The steps run in order."""

import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from jepsen_style.lab.host import Host
from jepsen_style.lab.lab import on_each

from tests.support.drill import disaster
from tests.support.drill.production_client import request
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


@pytest.fixture(scope="module")
def site(_site):
    site = _site.build_default()
    with disaster.enabled_backups(site) as site.objects:
        # Writes after the last copy would be lost, as the plan says.
        site.writer, site.client = site.client, None
        site.writer.stop()
        site.wait_for_image_copies()
        # Hosts that return then have a backup due immediately.
        site.nomadpy("backup enable -interval 1m -detach")
        site.nomadpy("backup run")
        yield site


def check_ledger(site):
    site.wait_until_working()
    assert site.writer.ledger
    assert set(site.writer.ledger) <= set(site.writer.stored()) & set(site.writer.stored("uploads"))


def test_one_command_brings_back_the_quorum_and_the_data(site):
    database_hosts = site.hosts_of("db")
    survivor = [host for host in site.hosts if host not in database_hosts][-1]
    site.lost = [host for host in site.hosts if host is not survivor]
    on_each(site.lost, lambda host: host.run("systemctl stop nomadpy"))

    def advice():
        return re.search(
            r"cluster recover (\S+ \S+)", site.laptop.attempt("nomadpy cluster status").stdout
        )

    command = f"cluster recover -yes {wait(advice, 'the advice')[1]}"
    assert "still responds" in site.nomadpy(command, fails=True)
    on_each(site.lost, Host.power_off)
    started = time.monotonic()

    def time_to_site():
        wait(lambda: request(survivor, site.tls, query="all").body, "the site's data", 600)
        return time.monotonic() - started

    with ThreadPoolExecutor() as pool:
        site_s = pool.submit(time_to_site)
        printed = site.nomadpy(command)
        print(f"The command took {time.monotonic() - started:.0f} seconds")
        print(f"The site served its data after {site_s.result():.0f} seconds")
    assert "Writes made after" in printed
    assert "leave its backups alone" in printed
    check_ledger(site)
    assert "Restarting" not in site.nomadpy(command)
    assert "Cannot connect to" not in survivor.attempt("nomadpy doctor").stdout
    site.hosts[:] = [survivor]


def test_the_lost_hosts_cannot_rejoin(site):
    (survivor,) = site.hosts
    on_each(site.lost, Host.power_on)
    for host in site.lost:
        wait(lambda host=host: host.attempt("ss -Hltn sport = :4647").stdout, "the old agent")
    time.sleep(20)
    try:
        servers = site.get("/v1/cluster/status")["Servers"]
        assert [server["Name"] for server in servers] == [survivor.name]
        check_ledger(site)
    finally:
        on_each(site.lost, Host.power_off)


def test_the_lost_hosts_form_a_quorum_but_write_no_backup(site):
    (survivor,) = site.hosts
    # The cluster's own backups would hide a write by the old hosts.
    site.nomadpy("backup disable -yes")
    wait(lambda: not survivor.attempt("pgrep -x restic").stdout, "the last backup")
    time.sleep(15)
    before = site.objects()
    on_each(site.lost, Host.power_on)
    old = site.lost[0]

    def on_old_host(arguments):
        return old.attempt(f"nomadpy {arguments} 2>&1").stdout

    try:
        wait(lambda: "Saved context" in on_old_host("context admin -use old"), "a leader", 300)
        wait(lambda: "cluster recover" in on_old_host("alerts"), "the alert", 300)
        print(on_old_host("alerts"), on_old_host("backup status"))
        for command in ("backup run", "volume backup create notes-data", "backup rotate-keys"):
            assert "read-only" in on_old_host(command)
        time.sleep(75)  # Their schedule is one minute.
        assert site.objects() == before
    finally:
        on_each(site.lost, Host.power_off)
    site.nomadpy("backup enable -interval 1h")


def test_the_lost_hosts_can_be_replaced(site):
    for old in site.lost:
        site.hosts.append(site.laptop.rent_server(f"new-{old.name}"))
        site.nomadpy(f"cluster replace -yes {old.name} root@{site.hosts[-1].address}")
    check_ledger(site)
