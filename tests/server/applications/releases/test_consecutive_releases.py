"""A release that follows another closely neither hides that one's faults nor gets the blame for older errors."""

import asyncio
import math

import pytest

from nomadpy.feature_state.releases.releases import of_stack
from nomadpy.models.image_pins import PIN_KEY, ImagePin
from nomadpy.server.storage.images.variables import wanted_origins
from tests.support.server.release_site import application, site
from tests.support.server.release_site import web as web_service
from tests.support.server.release_world import service


def stack_of(web, worker):
    """Each argument is a service's version and kind."""
    return application(*web, "one-replica", 1)[0], application(*worker, "one-replica", 1)[1]


GOOD = (1, "good")
CRASHING = (2, "crashing-worker")
LATE = (2, "fails-soon")
NEWER = (3, "good")


def verdicts(running):
    rows = reversed(of_stack(running.app.world.state, "default", "app"))
    return [row.release.verdict for row in rows]


@pytest.mark.parametrize(
    ("releases", "last", "versions"),
    [
        ([(GOOD, CRASHING), (NEWER, CRASHING)], "fail", (1, 1)),
        ([(GOOD, CRASHING), (GOOD, CRASHING)], "fail", (1, 1)),
        ([(LATE, GOOD), (LATE, NEWER)], "fail", (1, 1)),
        ([(GOOD, CRASHING), (GOOD, NEWER)], "pass", (1, 3)),
        ([(GOOD, NEWER), ((4, "5xx"), NEWER)], "fail", (1, 1)),
    ],
)
async def test_a_release_answers_for_all_changes_since_the_last_one_that_passed(
    releases, last, versions
):
    async with site() as running:
        await running.up(*stack_of(GOOD, GOOD))
        for release in releases:
            await running.up(*stack_of(*release))
        await running.wait()
        assert verdicts(running) == ["pass", "unknown", last]
        assert running.running() == {"web": [versions[0]], "worker": [versions[1]]}


async def test_a_database_that_stayed_after_a_failure_does_not_prevent_the_next_experiment():
    async with site() as running:
        await running.up(web_service(1), service("db", 1, volume="a"))
        await asyncio.sleep(15)
        await running.up(web_service(2, "fails-soon"), service("db", 2, volume="a"), until="done")
        assert running.running() == {"web": [1], "db": [2]}
        await asyncio.sleep(15)
        await running.up(web_service(3), service("db", 2, volume="a"))
        running.outage_until_s = running.now_s + 60
        assert (await running.wait()).verdict == "pass"


async def test_the_crashes_of_a_backend_from_the_previous_release_are_no_outside_outage():
    async with site() as running:
        for release in ((GOOD, GOOD), (GOOD, CRASHING), (NEWER, CRASHING)):
            web, backend = stack_of(*release)
            backend["TaskGroups"][0]["Networks"] = [{"DynamicPorts": [{"Label": "main"}]}]
            await running.up(web, backend)
        assert (await running.wait()).verdict == "fail"
        assert running.running() == {"web": [1], "worker": [1]}


async def test_a_release_that_has_passed_stays_whatever_happens_later():
    async with site() as running:
        await running.up(*stack_of(GOOD, GOOD))
        await running.up(*stack_of((2, "fails-later"), GOOD), until="done")
        await asyncio.sleep(45)
        assert running.visits[-1].is_own_error
        await running.up(*stack_of((2, "fails-later"), GOOD), until="done")
        await running.up(*stack_of((2, "fails-later"), CRASHING), until="done")
        assert await running.app.history() == ["deployed", "deployed", "failed"]
        assert running.running() == {"web": [2], "worker": [1]}


async def test_the_history_names_only_what_a_release_changed_after_a_revert():
    async with site() as running:
        await running.up(*stack_of(GOOD, GOOD))
        await running.up(*stack_of((2, "5xx"), GOOD), until="done")
        await running.up(*stack_of(GOOD, NEWER))
        assert (await running.app.history("description"))[-1] == "changed worker"


async def test_errors_that_began_under_a_watched_release_are_no_baseline():
    async with site() as running:
        await running.up(*stack_of(GOOD, GOOD))
        await asyncio.sleep(15)
        await running.up(*stack_of((2, "one-path"), GOOD))
        await asyncio.sleep(4)
        await running.up(*stack_of((2, "one-path"), NEWER), until="done")
        assert verdicts(running) == ["pass", "unknown", "fail"]


async def test_an_outage_that_began_just_before_two_releases_fails_neither():
    async with site() as running:
        await running.up(*stack_of(GOOD, GOOD))
        await asyncio.sleep(60)
        running.form_outage_until_s = math.inf
        await asyncio.sleep(4)
        await running.up(*stack_of(NEWER, GOOD))
        await running.up(*stack_of(NEWER, NEWER), until="done")
        assert await running.app.history() == ["deployed"] * 3


@pytest.mark.parametrize("deploys_during_outage", [False, True])
async def test_an_outage_that_has_just_ended_does_not_excuse_a_release(deploys_during_outage):
    async with site() as running:
        await running.up(*stack_of(GOOD, GOOD))
        running.form_outage_until_s = math.inf
        await asyncio.sleep(60)
        if deploys_during_outage:
            await running.up(*stack_of(GOOD, NEWER))
            await asyncio.sleep(30)
        running.form_outage_until_s = 0
        await asyncio.sleep(4)
        release = await running.up(*stack_of((2, "one-path"), NEWER), until="done")
        assert release.status == "failed"
        assert running.running()["web"] == [1]


@pytest.mark.parametrize(
    ("shape", "outage", "kind", "verdict"),
    [
        ("one-replica", "form_outage_until_s", "one-path", "fail"),
        ("one-replica", "form_outage_until_s", "good", "pass"),
        ("published-port", "outage_until_s", "fails-soon", "fail"),
        ("volume", "outage_until_s", "5xx", "unknown"),
        ("volume", "outage_until_s", "good", "pass"),
    ],
)
async def test_an_outage_that_is_under_way_neither_excuses_nor_fails_a_release(
    shape, outage, kind, verdict
):
    async with site() as running:
        running.visitors = 1
        await running.up(*application(1, "good", shape, 1))
        await running.up(*application(2, "good", shape, 1), until="done")
        setattr(running, outage, running.now_s + 45)
        await asyncio.sleep(10)
        release = await running.up(*application(3, kind, shape, 1), until="done")
        assert release.verdict == verdict


async def test_the_cluster_keeps_the_images_that_a_revert_returns_to():
    def pinned(version):
        specs = stack_of((version, "good"), GOOD)
        pin = ImagePin(tag="web", digest=f"sha256:{str(version) * 64}")
        task = specs[0]["TaskGroups"][0]["Tasks"][0]
        task |= {"Driver": "docker", "Meta": {PIN_KEY: pin.encode()}}
        task["Config"]["image"] = "web"
        return specs

    async with site() as running:
        node = running.app.node
        await node.register(
            drivers=node.node.drivers | {"docker": node.node.drivers["mock_driver"]},
            attributes=node.node.attributes | {"driver.docker": "1"},
        )
        for version in (1, 2, 3, 4):
            await running.up(*pinned(version))
        assert verdicts(running)[:3] == ["pass", "unknown", "unknown"]
        leader = await running.app.world.has_leader()
        wanted = wanted_origins(running.app.world.state, leader.server.services.keyring)
        assert {reference[-1] for _, reference in wanted} == {"1", "3", "4"}


@pytest.mark.parametrize("outage", ["none", "form", "site"])
async def test_a_rollback_warns_of_errors_that_it_may_not_have_ended(outage):
    async with site() as running:
        await running.up(*stack_of(GOOD, GOOD))
        await running.up(*stack_of(NEWER, GOOD), until="done")
        running.form_outage_until_s = math.inf if outage == "form" else 0
        running.error_ratio = 1 if outage == "site" else 0
        running.has_visitors = outage != "site"
        await asyncio.sleep(30)
        release = await running.up(*stack_of(GOOD, GOOD), rollback_to=1)
        assert release.status == "deployed"
        assert ("was failing before this rollback" in " ".join(release.notes)) == (outage != "none")
