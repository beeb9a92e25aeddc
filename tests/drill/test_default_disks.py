"""The default drill's steps for a database's host that is cloned, rolled back and moved. They run in order."""

import calendar
import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.drill import disaster
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

DATA = "/var/lib/nomadpy"


@pytest.fixture(scope="module")
def site(_site):
    site = _site.build_default()
    with disaster.enabled_backups(site):
        yield site


@pytest.fixture(scope="module")
def snapshot(site):
    """The database's host, and an image of its disk that lacks later writes."""
    (host,) = site.hosts_of("db")
    image = site.lab.shared / "snapshot.img"
    with site.step("Snapshot of the database's host", outage=True):
        host.power_off()
        host.save_disk(image)
        host.power_on()
    return host, image


def alerts(site, kind):
    rows = site.get("/v1/alerts?namespace=*")
    return [row for row in rows if row["Kind"] == kind and not row["ClearTime"]]


def database_alert(site):
    def found():
        rows = alerts(site, "volume-outdated")
        return next((row for row in rows if row["Subject"] == "volume/notes-data"), None)

    return wait(found, "the alert about the database's volume")


def suggested(alert):
    return re.findall(r"`(nomadpy [^`]+)`", alert["NextStep"])


def boot_from(site, name, image):
    machine = site.laptop.rent_server(name)
    machine.power_off()
    machine.restore_disk(image)
    machine.power_on()
    return machine


def test_a_clone_runs_nothing_until_it_becomes_a_new_host(site, snapshot):
    host, image = snapshot
    with site.step("Clone of the database's host"):
        clone = boot_from(site, "clone", image)
        (alert,) = wait(lambda: alerts(site, "host-cloned"), "the alert about the clone")
        assert {host.address, clone.address} == set(re.findall(r"\d+\.[\d.]+\d", alert["Cause"]))
        print(site.nomadpy("alerts"), clone.run("systemctl status nomadpy"))
        assert "is a copy of" in site.nomadpy(
            f"cluster remove -yes root@{clone.address}", fails=True
        )
    with site.step("Reboot of the original next to its clone", outage=True):
        host.shut_down()
        clone.reboot()
        host.power_on()
    assert not clone.run("docker ps -q; ss -Hltn '( sport = :443 or sport = :4647 )'")
    assert "allocation added" not in clone.journal()
    assert not any("server address changed" in member.journal() for member in site.hosts)

    with site.step("The clone as a new host"):
        (command,) = suggested(alert)
        site.laptop.type_in(command.replace("NEW_NAME", "h4"))
        nodes = {node["Name"]: node for node in site.get("/v1/nodes")}
        assert nodes["h4"]["Address"] == clone.address
        assert nodes[host.name]["Address"] == host.address
        assert not clone.run(f"find {DATA}/host_volumes -name PG_VERSION")
        wait(lambda: not alerts(site, "host-cloned"), "the alert to clear")
        site.nomadpy("cluster remove -yes h4")
        clone.power_off()


def test_a_rollback_loses_only_the_writes_after_the_newest_copy(site, snapshot):
    host, image = snapshot
    for volume in site.get("/v1/volumes?type=host"):
        site.nomadpy(f"volume replica enable {volume['Name']}")
    before_copy = time.time()
    site.nomadpy("volume replica enable notes-data")
    site.client.wait_until_steady()
    with site.step("Rollback of the database's host", outage=True):
        host.power_off()
        cut = time.time()
        host.restore_disk(image)
        host.power_on()
        changed, copied = stated_times(database_alert(site))
        assert changed < int(before_copy) <= copied
        assert not site.hosts_of("db")
        assert "disk went back in time" in host.journal()
        assert "went back in time" in site.nomadpy("backup run", fails=True)
        print(site.laptop.attempt("nomadpy alerts; nomadpy ps", "2>&1").stdout)
        outdated = alerts(site, "volume-outdated")
        for alert in outdated:
            site.laptop.type_in(suggested(alert)[0].replace("resolve", "resolve -yes"))
        stated = min(stated_times(alert)[1] for alert in outdated)
        for sent in site.client.requests:
            if sent.ended > stated and sent.started < cut:
                site.client.ledger.pop(sent.number, None)
    wait(lambda: not alerts(site, "volume-outdated"), "the alerts to clear")
    site.nomadpy("backup run")


def stated_times(alert):
    moments = re.findall(r"(.{19}) UTC", alert["Cause"])
    return [calendar.timegm(time.strptime(moment, "%Y-%m-%d %H:%M:%S")) for moment in moments]


def test_a_migration_to_another_machine_needs_only_firewall_rules_for_its_address(site):
    (host,) = site.hosts_of("db")
    image = site.lab.shared / "snapshot.img"
    with site.step("Migration of the database's host", outage=True):
        host.shut_down()
        host.save_disk(image)
        site.hosts[site.hosts.index(host)] = moved = boot_from(site, "moved", image)
        wait(site.has_every_host, "the moved host to rejoin")
        # These hosts have no WireGuard, and ufw admits VXLAN only from the former address.
        advice = "cluster add -open-firewall"
        wait(
            lambda: advice in site.laptop.attempt("nomadpy network status", "2>&1").stdout,
            "the report of the blocked tunnel",
        )
        print(site.laptop.attempt("nomadpy network status; nomadpy alerts", "2>&1").stdout)
        site.nomadpy(f"{advice} root@{moved.address}")
    assert site.hosts_of("db") == [moved]
    with site.step("Return of the former machine"):
        host.power_on()
        (alert,) = wait(lambda: alerts(site, "host-cloned"), "the alert about the former machine")
        assert alert["Cause"].startswith(f"The machine at {host.address} ")
        assert not host.run("docker ps -q")
        host.power_off()


def test_a_copy_made_under_running_containers_is_neither_used_nor_backed_up(site):
    (host,) = site.hosts_of("db")
    with site.step("Manual copy of the data directory", outage=True):
        host.run(
            f"systemctl stop nomadpy; rsync -a {DATA}/ ~/by-hand; "
            f"mv {DATA} {DATA}.old && ln -s ~/by-hand {DATA} && systemctl start nomadpy"
        )
        assert "original directory" in database_alert(site)["Cause"]
        assert "original directory" in site.nomadpy("backup run", fails=True)
        site.client.wait_until_steady()
        host.reboot()

        def is_held():
            return "Not starting" in str(site.get("/v1/job/notes-db/allocations"))

        wait(is_held, "the database to wait")
        assert not site.hosts_of("db")
        host.run(f"systemctl stop nomadpy && rm {DATA} && mv {DATA}.old {DATA}")
        host.reboot()
    wait(lambda: not alerts(site, "volume-outdated"), "the alerts to clear")


def test_move_data_loses_no_write_even_through_a_power_cut(site):
    (host,) = site.hosts_of("db")
    target = host.home / "big"
    command = f"cluster move-data -yes -timeout 3m root@{host.address} {target}"
    assert "same disk" in site.nomadpy(
        f"cluster move-data -yes root@{host.address} /srv/big", fails=True
    )
    with site.step("Move of the data directory", outage=True), ThreadPoolExecutor(1) as pool:
        first = pool.submit(site.laptop.attempt, f"nomadpy {command}", "2>&1")
        while not (first.done() or host.pids("--checksum")):
            time.sleep(0.02)
        assert not first.done(), first.result().stdout
        host.power_off()
        host.power_on()
        print(first.result().stdout)
        printed = site.nomadpy(command)
    assert "already" in site.nomadpy(command)
    host.run(re.search(r"rm -r .*", printed)[0])
    assert list(target.glob("host_volumes/*/**/PG_VERSION"))
    site.nomadpy("backup run")
    with site.step("Boot without the data disk", outage=True):
        host.shut_down()
        absent = target.rename(host.home / "absent")
        host.power_on()
        wait(lambda: "Mount its disk" in host.journal(), "the agent's error")
        assert not site.hosts_of("db")
        absent.rename(target)
    assert not alerts(site, "volume-outdated")
