"""An application with two volumes loses its renamed host and a quorum, and later the whole cluster. The steps run in order."""

import re

import pytest
from jepsen_style.lab.host import Host
from jepsen_style.lab.lab import on_each

from tests.support.drill import disaster
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

NEW_NAME = "db1.example.org"


@pytest.fixture(scope="module")
def site(_site):
    site = _site.build_default()
    with disaster.enabled_backups(site) as site.objects:
        site.writer, site.client = site.client, None
        site.writer.stop()
        site.wait_for_image_copies()
        yield site


def volumes(site):
    return {row["Name"]: row for row in site.get("/v1/volumes?type=host")}


def replica_hosts(site):
    """Return the hosts of the newest replicas of the rows and the uploads."""
    stored = volumes(site)
    return {
        site.get(f"/v1/volume/host/{stored[name]['ID']}/replication")["NodeName"]
        for name in ("notes-data", "notes-uploads")
    }


def check_ledger(site):
    site.wait_until_working()
    assert site.writer.ledger
    assert set(site.writer.ledger) <= set(site.writer.stored()) & set(site.writer.stored("uploads"))


def test_the_replicas_of_a_stack_end_up_on_one_host(site):
    (site.home,) = site.hosts_of("db")
    node_id = volumes(site)["notes-data"]["NodeID"]
    if volumes(site)["notes-uploads"]["NodeID"] != node_id:
        site.nomadpy(f"volume move -node {node_id} notes-uploads")
    print("Before:", replica_hosts(site))
    wait(lambda: len(names := replica_hosts(site)) == 1 and all(names), "one replica host", 400)


def test_the_printed_command_recovers_a_renamed_host(site):
    site.home.run(f"hostnamectl set-hostname {NEW_NAME} || hostname {NEW_NAME}")
    site.home.run("systemctl restart nomadpy")
    wait(lambda: NEW_NAME in site.laptop.attempt("nomadpy node status").stdout, "the new name", 120)
    # The rows get a newer copy than the uploads, and both replicas are lost.
    site.nomadpy("backup run")
    site.nomadpy("volume backup create notes-data")
    (replica_host,) = replica_hosts(site)
    lost = [host for host in site.hosts if host is site.home or host.name == replica_host]
    on_each(lost, Host.power_off)
    site.hosts[:] = [host for host in site.hosts if host not in lost]

    def advice():
        printed = site.laptop.attempt("nomadpy cluster status").stdout
        return re.search(r"cluster recover (\S+ \S+)", printed)

    names = wait(advice, "the advice", 120)[1]
    plan = site.nomadpy(f"cluster recover -dry-run {site.home.name} {replica_host}")
    assert re.search(r'"notes-uploads".* will be about [^"]* older than "notes-data"', plan)
    printed = site.nomadpy(f"cluster recover -yes {names}")
    assert not re.search("other volumes .[^)]*notes-(data|uploads)", printed)
    check_ledger(site)
    assert "Restarting" not in site.nomadpy(f"cluster recover -yes {names}")


def test_a_host_that_boots_after_a_restore_writes_no_backup(site):
    site.nomadpy("backup run")
    (old,) = site.hosts
    old.power_off()
    site.hosts[:] = [site.laptop.rent_server("new")]
    assert "Marked the old servers" in site.nomadpy(disaster.restore_command(site.hosts))
    check_ledger(site)
    old.power_on()

    def on_old_host(arguments):
        return old.attempt(f"nomadpy {arguments} 2>&1").stdout

    wait(lambda: "Saved context" in on_old_host("context admin -use old"), "a leader", 300)
    wait(lambda: "cluster restore" in on_old_host("alerts"), "the alert", 300)
    assert "read-only" in on_old_host("backup run")
    site.nomadpy("backup run")
