"""The core of the production drill, which CI runs with `./run drill-core`. README.md explains how to add a step."""

import pytest

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


def test_an_update_fails_no_request(production):
    with production.step("Update"):
        production.change_code()
        production.nomadpy("up")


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
        production.storage.kill_agent()
    assert production.task_starts() == starts


def test_the_database_survives_a_docker_restart(production):
    with production.step("Docker restart", outage=True):
        production.storage.restart_docker()


def test_a_host_reboot_is_reported_and_loses_no_write(production):
    with production.step("Host reboot", outage=True):
        production.storage.power_off()
        production.wait_until_unhealthy("ledger-db")
        production.storage.boot()
