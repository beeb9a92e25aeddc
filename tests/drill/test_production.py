"""The production drill: an application and hosts that an expert has configured. README.md explains how to add a step."""

import os
import signal

import pytest

from tests.support.drill.production_checks import leaks, writers
from tests.support.waiting import wait, wait_for_none

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


def test_a_broken_release_gets_no_request_and_is_rolled_back(production):
    with (
        production.step("Broken release"),
        production.edited("web/www/cgi-bin/ledger", " entries", " no_such_table"),
    ):
        production.nomadpy("up", fails=True)
        assert "used up its retries" in str(production.allocations())


def test_killing_an_agent_restarts_no_task_and_fails_no_request(production):
    starts = production.task_starts()
    with production.step("Agent kill"):
        production.storage.kill("nomadpy")
    assert production.task_starts() == starts


def test_the_database_survives_a_docker_restart(production):
    with production.step("Docker restart", outage=True):
        production.storage.run("systemctl restart docker")


def test_a_host_reboot_is_reported_and_loses_no_write(production):
    with production.step("Host reboot", outage=True):
        production.storage.power_off()
        production.wait_until_unhealthy("ledger-db")
        production.storage.power_on()


def test_a_broken_configuration_file_fails_no_request(production):
    with production.step("Broken file"), production.edited("web.conf", "=db", "=typo"):
        production.nomadpy("up", fails=True)


def test_a_wrong_secret_fails_no_request_and_is_not_printed(production):
    with (
        production.step("Wrong secret"),
        production.edited("web_password.txt", production.password, "mistyped"),
    ):
        output = production.nomadpy("up", fails=True)
    assert production.password not in output
    assert "mistyped" not in output


def test_a_rollback_restores_the_previous_release_and_fails_no_request(production):
    with production.step("Rollback"), production.edited("web/release", production.release, "new"):
        production.nomadpy("up")
        assert "new" in {reply.release for reply in production.client.replies_since(0)}
        production.nomadpy("stack rollback ledger")


def test_an_update_finishes_after_the_leader_is_killed(production):
    with production.step("Leader kill during an update"):
        production.change_code()
        production.nomadpy("up -detach")
        wait(lambda: len(production.running("ledger-web")) > 3, "the first new instance")
        production.leader().kill("nomadpy")


def test_a_release_that_fails_its_image_health_check_gets_no_request(production):
    check = "HEALTHCHECK --interval=5s CMD wget -qO- http://127.0.0.1:8080/cgi-bin/ledger || exit 1"
    with (
        production.step("Broken release with an image check"),
        production.edited("compose.yaml", "    healthcheck:\n", "    x-healthcheck:\n"),
        production.edited("web/Dockerfile", "USER", f"{check}\nUSER"),
        production.edited("web/www/cgi-bin/ledger", " entries", " no_such_table"),
    ):
        production.nomadpy("up", fails=True)
        assert "used up its retries" in str(production.allocations())


def test_a_typo_in_the_health_check_fails_no_request(production):
    with (
        production.step("Broken health check"),
        production.edited("compose.yaml", "cgi-bin/ledger", "cgi-bin/typo"),
    ):
        production.nomadpy("up", fails=True)


def test_replacing_the_writers_never_shares_their_volumes(production):
    with production.step("Database update", outage=True):
        with (production.project / "db/Dockerfile").open("a") as file:
            file.write("ENV TZ=UTC\n")
        production.nomadpy("up")
        production.nomadpy("job restart -yes -reschedule journal")


def test_another_team_reaches_only_the_public_site(production):
    def address(job):
        alloc = production.running(job)[0]
        return production.get(f"/v1/allocation/{alloc['ID']}")["NetworkStatus"]["Address"]

    def finished():
        allocs = production.get("/v1/allocations", namespace="neighbor")
        return {a["TaskGroup"]: a for a in allocs if a["ClientStatus"] in ("complete", "failed")}

    with production.step("Another team"):
        production.nomadpy("namespace apply neighbor")
        production.nomadpy(
            f"job run -detach -var node={production.console.address} -var db={address('ledger-db')}"
            f" -var web={address('ledger-web')} neighbor.hcl"
        )
        wait(lambda: len(finished()) == 2, "the other team's job to finish")
        assert finished()["connect"]["ClientStatus"] == "complete"
        assert "Failed Artifact Download" in str(finished()["download"])
        production.nomadpy("job stop -purge -detach -namespace neighbor neighbor")


def test_a_hung_database_is_reported(production):
    (pid,) = writers(production.processes(), "ledger-data")
    with production.step("Hung database", outage=True):
        os.kill(pid, signal.SIGSTOP)
        production.wait_until_unhealthy("ledger-db")
        production.wait_until_unhealthy("ledger-web")
        os.kill(pid, signal.SIGCONT)


def test_tasks_behind_the_firewall_survive_a_docker_restart(production):
    with production.step("Docker restart behind the firewall", outage=True):
        production.guarded.run("systemctl restart docker")


def test_the_site_recovers_when_every_host_reboots(production):
    with production.step("Reboot of all hosts", outage=True):
        for host in production.hosts:
            host.power_off()
        for host in production.hosts:
            host.power_on()


def test_down_leaves_only_the_data(production):
    with production.step("Down and up", outage=True):
        production.nomadpy("down")
        production.nomadpy("job stop -purge journal")
        wait(lambda: not production.task_starts(), "every task to stop")
        wait_for_none(lambda: leaks(production))
        production.nomadpy("system gc")
        remains = "ls /var/lib/nomadpy/alloc; grep /alloc/ /proc/mounts | grep ' /var/lib/'; docker ps -aq"
        wait_for_none(lambda: "".join(host.run(remains) for host in production.hosts).splitlines())
        production.nomadpy("job run journal.hcl")
        production.nomadpy("up")
