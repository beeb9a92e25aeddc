"""Restores of the default application and a managed database. The steps depend on each other."""

import re
import shlex
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from jepsen_style.fixtures.postgres import base_image_archive
from jepsen_style.lab.host import Host
from jepsen_style.lab.lab import on_each

from tests.support.drill import disaster
from tests.support.drill.default_site import default_site
from tests.support.drill.production_client import request
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


@pytest.fixture(scope="module")
def notes(tmp_path_factory):
    base_image = base_image_archive()
    with default_site(tmp_path_factory.mktemp("journals"), hosts=2) as site:
        site.use_cluster_add()
        site.create_cluster()
        site.laptop.type_in(site.up_command)
        with base_image.open("rb") as archive:
            site.laptop.host.feed("docker import - debian:trixie-slim", archive)
        site.nomadpy("postgres create orders")
        site.nomadpy("postgres attach orders notes-web")
        sql(site, "CREATE TABLE orders (n int)")
        write(site, 1)
        with disaster.enabled_backups(site) as site.objects:
            yield site


def sql(site, statement, flags=""):
    printed = site.nomadpy(f"postgres psql {flags} orders -qAtc {shlex.quote(statement)}")
    return re.findall(r"(?m)^\d+$", printed)


def write(site, number):
    wait(lambda: request(site.hosts[0], site.tls, query="all"), "the application")
    request(site.hosts[0], site.tls, "POST", number)
    sql(site, f"INSERT INTO orders VALUES ({number})")


def assert_stored(site, host, numbers, flags=""):
    for listing in ("all", "uploads"):
        reply = wait(lambda query=listing: request(host, site.tls, query=query), "the application")
        assert sorted(reply.body.split()) == numbers
    assert sql(site, "TABLE orders ORDER BY n", flags) == numbers


def cut_power_during(laptop, host, command, condition):
    (laptop.host.home / "output").write_text("")
    with ThreadPoolExecutor() as pool:
        run = pool.submit(
            laptop.attempt, f"echo $$ >../pid; exec nomadpy {command}", ">../output 2>&1"
        )
        wait(lambda: run.done() or condition(), "the moment for the power cut", 900)
        assert not run.done(), laptop.transcript
        host.power_off()
        laptop.host.run("kill $(cat pid)")
    host.power_on()


def now():
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())


def test_a_time_before_the_first_backup_changes_nothing(notes):
    command = "backup restore -yes -to 2020-01-01T00:00:00Z"
    assert "Choose a later time" in notes.nomadpy(f"{command} notes", fails=True)
    assert "its data unchanged" in notes.nomadpy(f"{command} orders", fails=True)
    assert_stored(notes, notes.hosts[0], ["1"])


def test_an_application_goes_back_to_an_earlier_time_and_forward_again(notes):
    earlier = now()
    write(notes, 2)
    printed = notes.nomadpy(f"backup restore -yes -to {earlier} notes")
    assert_stored(notes, notes.hosts[0], ["1"])
    assert max(disaster.restored_times(printed).values()) <= earlier
    undo = re.search(r"run: nomadpy backup restore (.*)", printed)[1]
    notes.nomadpy(f"backup restore -yes {undo}")
    assert "unprotected" not in notes.nomadpy("backup run")
    assert_stored(notes, notes.hosts[0], ["1", "2"])


def test_a_rehearsal_leaves_the_original_alone(notes):
    copy = notes.laptop.rent_server("copy")
    assert "still responds" in notes.nomadpy(disaster.restore_command([copy]), fails=True)
    assert not copy.path("/opt/nomadpy").exists()
    assert "needs fresh hosts" in notes.nomadpy(
        disaster.restore_command(notes.hosts, "-rehearsal"), fails=True
    )
    originals = ", ".join(host.address for host in notes.hosts)
    chain = f"chain out {{ type filter hook postrouting priority 0; ip daddr {{ {originals} }} counter; }}"
    copy.run(f"nft 'table ip watch {{ {chain}; }}'")
    # The original's own backups would hide a write by the copy.
    on_each(notes.hosts, Host.freeze)
    before = notes.objects()

    notes.nomadpy(disaster.restore_command([copy], "-rehearsal"))
    assert not copy.run("docker ps -aq")
    notes.nomadpy("job start -context rehearsal -detach notes-db notes-cache notes-web")
    notes.nomadpy("postgres create -context rehearsal orders")
    assert_stored(notes, copy, ["1", "2"], "-context rehearsal")
    sql(notes, "INSERT INTO orders VALUES (99)", "-context rehearsal")
    for command in (
        "volume backup create -context rehearsal notes-data",
        "backup run -context rehearsal",
    ):
        assert "is a rehearsal" in notes.nomadpy(command, fails=True)

    assert notes.objects() == before
    assert "counter packets 0 " in copy.run("nft list table ip watch")
    copy.power_off()


def test_a_restore_onto_fewer_hosts_resumes_after_power_cuts(notes):
    lost_at = now()
    disaster.destroy(notes)
    host = notes.laptop.rent_server("new")
    notes.hosts.append(host)
    command, laptop = disaster.restore_command([host]), notes.laptop
    cut_power_during(laptop, host, command, host.path("/var/lib/nomadpy/server/raft").exists)
    cut_power_during(laptop, host, command, lambda: "Restoring volume" in laptop.transcript)
    wait(lambda: "not finished" in notes.get("/v1/cluster/status")["RestoreNotice"], "the server")
    assert not host.run("docker ps -aq")

    printed = notes.nomadpy(command)
    assert_stored(notes, host, ["1", "2"])
    assert disaster.restored_times(printed)["database", "orders"] <= lost_at
    assert notes.get("/v1/job/orders/health")["State"] == "healthy"
    assert "gets 1 of its 2 members" in printed

    write(notes, 3)
    assert "already finished" in notes.nomadpy(command)
    assert_stored(notes, host, ["1", "2", "3"])
    notes.nomadpy("backup run")
