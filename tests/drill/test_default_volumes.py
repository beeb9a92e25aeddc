"""The default drill's steps for volume replicas. Nothing is configured, except for the failover in the last step."""

import calendar
import re
import time

import pytest

from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

RECOVERY_S = 30


def volumes(site):
    return {row["Name"]: row for row in site.get("/v1/volumes?type=host")}


def replica_host(site, name):
    status = site.get(f"/v1/volume/host/{volumes(site)[name]['ID']}/replication")
    return next(host for host in site.hosts if host.name == status["NodeName"])


def wait_for_copies(site):
    """Wait until every replica has some of the client's writes, and lacks others."""
    first_ns = min(sent.ended for sent in site.client.requests if not sent.error) * 1e9
    for volume in volumes(site).values():
        path = f"/v1/volume/host/{volume['ID']}/replication"
        wait(
            lambda path=path: site.get(path)["Time"] > first_ns or time.sleep(5),
            "a copy",
            seconds=420,
        )
    site.client.wait_until_steady()


def first_success_after(site, moment):
    def successes():
        return [
            sent.ended for sent in site.client.requests if sent.started > moment and not sent.error
        ]

    wait(successes, "the site to return", seconds=240)
    return min(successes())


def forget_writes(site, copied, cut):
    """Remove the stated loss from the ledger. The step still requires every other write."""
    lost = [
        sent.number for sent in site.client.requests if sent.ended > copied and sent.started < cut
    ]
    for number in lost:
        site.client.ledger.pop(number, None)
    assert min(site.client.ledger) < min(lost)


def test_destroying_the_databases_host_loses_only_the_stated_writes(default):
    wait_for_copies(default)
    assert re.search(r"Data: copied to h\d.* ago. No off-site backup.", default.nomadpy("up"))
    (host,) = default.hosts_of("db")
    (image,), standby = default.database_images, replica_host(default, "notes-data")
    wait(lambda: image.is_on(standby), "the replica's host to load the database's image")
    with default.registry.outage(), default.step("Loss of the database's host", outage=True):
        host.power_off()
        cut = time.time()
        wait(
            lambda: volumes(default)["notes-data"]["State"] == "unavailable", "the host to be down"
        )
        started = time.time()
        printed = default.nomadpy("volume recover -all -force -yes")
        seconds = first_success_after(default, started) - started
        print(f"{printed}\nThe site was back {seconds:.1f} s after the command")
        stated = min(re.findall(r"Writes made after (.{19}) UTC", printed))
        forget_writes(default, calendar.timegm(time.strptime(stated, "%Y-%m-%d %H:%M:%S")), cut)
        assert set(default.client.ledger) <= set(default.client.stored())
        host.power_on()
        wait(
            lambda: "notes-data" in default.nomadpy("volume copy list"),
            "the old copy to be set aside",
        )
    assert (default.hosts_of("db"), default.running_database_image()) == ([standby], image.id)
    assert seconds < RECOVERY_S


def test_a_drain_moves_the_database_without_a_repository(default):
    (host,) = default.hosts_of("db")
    node = volumes(default)["notes-data"]["NodeID"]
    with default.step("Drain with the database's volume", outage=True):
        print(default.nomadpy(f"node drain -enable -yes -move-volumes {node}"))
        default.nomadpy(f"node drain -disable -yes {node}")
    assert default.hosts_of("db") != [host]


def test_the_database_fails_over_when_its_host_is_cut_off(default):
    copied, names = time.time(), list(volumes(default))
    for name in names:
        assert "quorum" in default.nomadpy(f"volume replica enable -failover-max-age 10m {name}")
    for name in names:
        wait(lambda name=name: "not possible" not in default.nomadpy(f"volume status {name}"))
    (host,) = default.hosts_of("db")
    with default.step("Failover of the database's volume", outage=True):
        host.unplug()
        cut = time.time()
        print(f"The site was back {first_success_after(default, cut) - cut:.0f} s after the cut")
        assert host not in default.hosts_of("db")
        forget_writes(default, copied, cut)
        wait(lambda: "volume-failed-over" in default.nomadpy("cluster status"), "the alert")
        host.reboot()
        host.plug()
    for name in names:
        default.nomadpy(f"volume replica enable -detach -failover-max-age off {name}")
