"""The default drill: the README's commands and an ordinary Compose file. CI runs the steps that are marked `core`."""

import contextlib
import re
import shutil
from collections import Counter

import pytest
import yaml
from jepsen_style.lab.host import Host
from jepsen_style.lab.lab import on_each

from tests.support.docs.doc_blocks import ROOT
from tests.support.drill import disaster
from tests.support.drill.payments import Payments
from tests.support.drill.production_checks import ledger_errors
from tests.support.drill.production_client import HOST_NAME, connect
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

NAMES = ["h1", "h2", "h3"]
LAB_WARNING = re.compile("WireGuard|Until it does|not synchronized|reserved for examples|no manual")
"""A lab has no time server and no public name, and shares a kernel that may lack WireGuard."""


def cut_until_down(site, host):
    """Keep a host off until the laptop reports it as down, so that its work is rescheduled."""
    host.power_off()

    def is_down():
        return (host.name, "down") in {(n["Name"], n["Status"]) for n in site.get("/v1/nodes")}

    wait(is_down, f"the laptop to report {host.name} as down")
    host.power_on()


@pytest.mark.core
def test_setup_and_the_first_deployment_leave_under_40_lines_and_are_never_silent(default):
    shown = "\n".join(terminal.screen.text for terminal in default.terminals)
    silence_s = max(terminal.longest_silence_s for terminal in default.terminals)
    total = len(shown.splitlines())
    warnings = [
        message.splitlines()
        for message in re.split(r"\n(?! )", shown)
        if LAB_WARNING.search(" ".join(message.split()))
    ]
    # The URL has a line of its own above its warnings.
    about_the_lab = sum(not line.startswith("! web") for lines in warnings for line in lines)
    print(f"{total} lines, {about_the_lab} about the lab, and silent for up to {silence_s:.1f}s")
    assert total - about_the_lab < 40, shown
    assert about_the_lab < 30, shown
    assert silence_s < 10
    assert not re.search("evaluation|allocation|canar|differs:", shown, re.IGNORECASE)


@pytest.mark.core
def test_setup_leaves_no_join_token(default):
    assert default.get("/v1/cluster/join-tokens") == []


@pytest.mark.core
def test_the_application_returns_after_all_hosts_lose_power(default):
    with default.step("Power cut of all hosts", outage=True):
        on_each(default.hosts, Host.power_off)
        on_each(default.hosts, Host.power_on)


@pytest.mark.core
def test_the_application_returns_after_all_hosts_reboot(default):
    with default.step("Reboot of all hosts", outage=True):
        on_each(default.hosts, Host.reboot)


@pytest.mark.parametrize("index", [pytest.param(0, marks=pytest.mark.core), 1, 2], ids=NAMES)
def test_the_application_and_the_laptop_survive_a_power_cut_of_one_host(default, index):
    host = default.hosts[index]
    with default.step(f"Power cut of {host.name}", outage=True):
        cut_until_down(default, host)


@pytest.mark.parametrize("index", range(3), ids=NAMES)
def test_the_application_returns_after_one_host_reboots(default, index):
    host = default.hosts[index]
    with default.step(f"Reboot of {host.name}", outage=True):
        host.reboot()


def test_the_laptop_lists_the_requests_of_every_host(default):
    for host in default.hosts:
        with contextlib.closing(connect(host, default.tls)) as connection:
            connection.request("GET", f"/missing/via-{host.name}")
            assert connection.getresponse().status == 404

    def listed():
        printed = default.nomadpy("requests -status 4xx -path /missing")
        return sorted(re.findall(r"/missing/via-(h\d)", printed))

    wait(lambda: listed() == NAMES, "one request from each host")
    assert HOST_NAME in default.nomadpy("traffic")


def test_the_application_returns_after_docker_restarts(default):
    with default.step("Docker restart", outage=True):
        on_each(default.hosts, lambda host: host.run("systemctl restart docker"))


def test_the_database_keeps_running_through_a_slow_agent_restart(default):
    (host,) = default.hosts_of("db")
    before = host.run("pgrep -ox postgres")

    def statuses():
        return {alloc["ClientStatus"] for alloc in default.get("/v1/job/notes-db/allocations")}

    with default.step("Slow restart of the database's agent", outage=True):
        host.run("systemctl stop nomadpy")
        wait(lambda: "running" not in statuses(), "the servers to miss the database")
        host.run("systemctl start nomadpy")
    assert host.run("pgrep -ox postgres") == before


def test_a_drain_moves_the_worker(default):
    (host,) = default.hosts_of("worker")
    (node,) = (node["ID"] for node in default.get("/v1/nodes") if node["Name"] == host.name)
    with default.step("Drain of the worker's host", outage=True):
        default.nomadpy(f"node drain -enable -yes -detach {node}")
        wait(lambda: set(default.hosts_of("worker")) - {host}, "the worker to move")
        default.nomadpy(f"node drain -disable -yes {node}")


@pytest.mark.core
def test_an_update_fails_no_request(default):
    with default.step("Update"):
        default.change_code()
        default.nomadpy("up")


@pytest.mark.core
def test_copying_a_file_and_redeploying_fail_no_request(default):
    with default.step("cp and redeploy"):
        default.nomadpy("cp compose.yaml db:/var/lib/postgresql/")
        assert default.nomadpy("redeploy").count(": unchanged") == 4
        default.nomadpy("cp db:/var/lib/postgresql/compose.yaml ../copy")
        default.laptop.type_in("cmp compose.yaml ../copy")


def test_a_release_that_closes_a_working_port_fails(default):
    def deploy(address, **expected):
        web = {
            "build": ".",
            "init": True,
            "ports": ["7001:80"],
            "command": f"httpd -f -p {address}",
        }
        (default.project / "port.yaml").write_text(
            yaml.safe_dump({"name": "port", "services": {"site": web}})
        )
        return default.nomadpy("up -f port.yaml", **expected)

    with default.step("Another stack's broken release"):
        deploy("80")
        printed = deploy("127.0.0.1:80", fails=True)
        assert "no longer accepts connections on port 80" in printed
        assert "The cluster returned port-site to release 1" in printed
        default.nomadpy("down -f port.yaml")


def test_a_release_of_server_errors_is_undone(default):
    def deploy(status, **expected):
        page = "/tmp/cgi-bin/index.cgi"
        script = (
            f"mkdir /tmp/cgi-bin; printf '#!/bin/sh\necho Status: {status} X; echo' > {page}; "
            f"chmod +x {page}; exec httpd -f -h /tmp"
        )
        web = {
            "build": ".",
            "init": True,
            "ports": ["7002:80"],
            "command": ["sh", "-c", script],
        }
        (default.project / "errors.yaml").write_text(
            yaml.safe_dump({"name": "errors", "services": {"site": web}})
        )
        return default.nomadpy("up -f errors.yaml", **expected)

    with default.step("Another stack's release of server errors"):
        deploy(200)
        assert "returned status 500" in deploy(500, fails=True)
        for host in default.hosts:
            host.run("curl -fsS --retry 3 http://127.0.0.1:7002/")
        wait(
            lambda: "release-failed" in {alert["Kind"] for alert in default.get("/v1/alerts")},
            "the alert",
        )
        default.nomadpy("down -f errors.yaml")


def test_no_payment_runs_twice_through_ten_killed_instances_and_ten_updates(default):
    project = shutil.copytree(ROOT / "tests/drill/payments", default.project.parent / "payments")
    up = "up -f ../payments/compose.yaml"
    payments = Payments(default.hosts)

    def kill_during_a_payment():
        before = wait(payments.recorded, "the payments")
        wait(lambda: len(payments.recorded()) > len(before), "another payment")
        (host,) = default.hosts_of("shop")
        host.run("docker kill $(docker ps -qf 'name=^shop-[0-9a-f-]{36}$')")
        wait(payments.is_served, "a new instance")

    with default.step("Another stack's slow POSTs"):
        default.nomadpy(up)
        wait(payments.is_served, "the shop")
        with payments.sending() as during_kills:
            for _ in range(10):
                kill_during_a_payment()
        with payments.sending() as during_updates:
            for release in range(1, 11):
                (project / "release").write_text(str(release))
                default.nomadpy(up)
        recorded = Counter(payments.recorded())
        default.nomadpy("down -f ../payments/compose.yaml")

    outcomes = Counter(during_kills.values()), Counter(during_updates.values())
    print("Kills: {}. Updates: {}.".format(*map(dict, outcomes)), f"Recorded: {recorded.total()}")
    assert not {number: count for number, count in recorded.items() if count > 1}
    assert set(during_updates.values()) == {"200"}
    assert outcomes[0]["502"] >= 10
    sent = during_kills | during_updates
    assert {number for number, status in sent.items() if status.startswith("200")} <= set(recorded)


def test_a_checkout_without_the_password_changes_nothing(default):
    dotenv = default.project / ".env"
    with default.step("Deploy without .env"):
        hidden = dotenv.rename(default.project.parent / "hidden.env")
        assert "DB_PASSWORD" in default.nomadpy("up", fails=True)
        hidden.rename(dotenv)


def test_a_rollback_returns_to_the_databases_former_image_without_the_registry(default):
    former, newer = default.database_images[-1], default.publish_database()
    default.wait_for_image_copies()
    with default.step("Deploy after the database's tag moved"):
        default.nomadpy("up")
    assert default.running_database_image() == former.id
    with default.step("New database image", outage=True):
        default.nomadpy("up -pull")
    assert default.running_database_image() == newer.id
    with default.registry.outage(), default.step("Rollback without the registry", outage=True):
        for host in (*default.hosts, default.laptop.host):
            if former.is_on(host):
                host.run(f"docker rmi --force {former.id}")
        default.nomadpy("stack rollback notes")
    assert default.running_database_image() == former.id


def test_one_command_restores_the_ledger_after_all_hosts_and_the_laptop_are_lost(default):
    """This step must be the last, because it replaces the hosts."""
    default.is_reusable = False
    acknowledged, certificate = list(default.client.ledger), disaster.served_certificate(default)
    image_id = default.running_database_image()
    with disaster.enabled_backups(default), default.registry.outage():
        default.client.stop()
        disaster.destroy(default)
        default.hosts += [default.laptop.rent_server(f"new-{name}") for name in NAMES]
        printed = default.nomadpy(disaster.restore_command(default.hosts))

        client, default.client = default.client, None
        default.wait_until_working()
        assert default.running_database_image() == image_id
        assert acknowledged
        assert not ledger_errors(acknowledged, client.stored())
        assert not ledger_errors(acknowledged, client.stored("uploads"))
        assert disaster.served_certificate(default) == certificate
        assert {kind for kind, _ in disaster.restored_times(printed)} == {
            "state",
            "certificate",
            "image",
            "volume",
        }
        default.nomadpy("backup run")
