"""Five applications that others wrote, through releases, reboots and disasters. The steps depend on each other."""

import contextlib
import datetime
import itertools
import math
import re
import statistics

import pytest

from tests.support.drill import disaster
from tests.support.drill.applications import Applications
from tests.support.drill.default_site import default_site
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

HOLD_S = 30
CLOCK_SLACK_S = 2
"""A write that was acknowledged this long before a copy's stated time must be in that copy."""


@pytest.fixture(scope="module")
def applications(tmp_path_factory, record_application):
    with default_site(tmp_path_factory.mktemp("journals")) as site:
        applications = Applications(site, record_application)
        site.create_cluster()
        applications.deploy()
        with disaster.enabled_backups(site):
            yield applications


def volumes(site):
    return site.get("/v1/volumes?type=host")


def node_with_most_volumes(site):
    node_id = statistics.mode(volume["NodeID"] for volume in volumes(site))
    return site.get(f"/v1/node/{node_id}")


def timestamp(text):
    return datetime.datetime.fromisoformat(text.removesuffix("Z") + "Z").timestamp()


def assert_lost_only_after(outcome, stated_times):
    """stated_times: the time of the copy that the command reported, by volume."""
    for name, lost in outcome.lost.items():
        (stated,) = (text for volume, text in stated_times.items() if name in volume)
        assert min(lost, default=math.inf) > timestamp(stated) - CLOCK_SLACK_S, (name, stated)


def test_an_update_fails_no_request_before_its_wait_has_ended(applications):
    with applications.step("Update") as outcome:
        applications.each(lambda application: application.update())
    assert not any(outcome.lost.values()), outcome.lost
    # On a busy machine, a service with a volume can take longer to restart than a request is held.
    for request in itertools.chain(*outcome.failed.values()):
        assert request.ended - request.started >= HOLD_S, request


def test_a_bad_release_is_reported_and_loses_no_write(applications):
    with applications.step("Bad release") as outcome:
        applications.each(lambda application: application.release_mistake())
    assert not any(outcome.lost.values()), outcome.lost
    # The others have a volume, so their old instance stops first.
    assert not outcome.failed["miniflux"] + outcome.failed["kinto"], outcome.failed


def test_cluster_reboot_loses_no_write(applications):
    with applications.step("cluster reboot") as outcome, contextlib.ExitStack() as firmware:
        for host in applications.site.hosts:
            firmware.enter_context(host.restarting())
        applications.nomadpy("cluster reboot -yes")
    assert not any(outcome.lost.values()), outcome.lost


def test_moving_every_volume_to_one_host_loses_no_write(applications):
    """This makes the next step destroy the data of all five applications."""
    site = applications.site
    node_id = node_with_most_volumes(site)["ID"]
    elsewhere = [volume["Name"] for volume in volumes(site) if volume["NodeID"] != node_id]

    def move(application):
        for name in (name for name in elsewhere if application.name in name):
            application.type_in(f"nomadpy volume move -node {node_id} '{name}'")

    with applications.step("volume move") as outcome:
        applications.each(move)
    assert not any(outcome.lost.values()), outcome.lost


def test_cluster_replace_loses_only_the_writes_that_it_names(applications):
    site = applications.site
    name, new = node_with_most_volumes(site)["Name"], site.laptop.rent_server("h4")
    (old,) = (host for host in site.hosts if host.name == name)
    with applications.step("Destroyed host") as outcome:
        old.power_off()
        wait(lambda: "down" in {node["Status"] for node in site.get("/v1/nodes")}, "the lost host")
        printed = applications.nomadpy(f"cluster replace -yes {old.name} root@{new.address}")
        site.hosts[site.hosts.index(old)] = new
    stated = re.findall(r"Recovering the volume (\S+) .* after (\S+ \S+) UTC", printed)
    assert_lost_only_after(outcome, dict(stated))


def test_cluster_restore_loses_only_the_writes_that_it_names(applications):
    site = applications.site
    site.nomadpy("backup run")  # In place of the next hourly backup.
    with applications.step("Full restore") as outcome:
        disaster.destroy(site)
        hosts = [site.laptop.rent_server(f"new-h{number}") for number in (1, 2, 3)]
        printed = applications.nomadpy(disaster.restore_command(hosts))
        site.hosts += hosts
    times = disaster.restored_times(printed)
    assert_lost_only_after(outcome, {n: t for (kind, n), t in times.items() if kind == "volume"})
    site.nomadpy("backup run")
