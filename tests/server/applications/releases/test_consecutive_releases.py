"""A release that follows another closely neither hides that one's faults nor gets the blame for older errors."""

import asyncio

import pytest

from nomadpy.feature_state.releases.releases import of_stack
from tests.support.server.release_site import application, site


def stack_of(web, worker):
    """Each argument is a service's version and kind."""
    return application(*web, "one-replica", 1)[0], application(*worker, "one-replica", 1)[1]


GOOD = (1, "good")
CRASHING = (2, "crashing-worker")
LATE = (2, "fails-later")
NEWER = (3, "good")


@pytest.mark.parametrize(
    ("releases", "history", "versions"),
    [
        ([(GOOD, CRASHING), (NEWER, CRASHING)], ["failed", "failed"], (1, 1)),
        ([(GOOD, CRASHING), (NEWER, CRASHING), (NEWER, CRASHING)], ["failed", "failed"], (1, 1)),
        ([(GOOD, CRASHING), (NEWER, CRASHING), ((4, "good"), CRASHING)], ["failed"] * 3, (1, 1)),
        ([(LATE, GOOD), (LATE, NEWER)], ["failed", "failed"], (1, 1)),
        ([(GOOD, CRASHING), (GOOD, NEWER)], ["deployed", "deployed"], (1, 3)),
        ([(GOOD, NEWER), (LATE, NEWER)], ["deployed", "failed"], (1, 3)),
        ([(NEWER, GOOD), (NEWER, CRASHING)], ["deployed", "failed"], (3, 1)),
    ],
)
async def test_a_release_is_still_watched_after_the_next_one(releases, history, versions):
    async with site() as running:
        await running.up(*stack_of(GOOD, GOOD))
        for release in releases:
            assert (await running.up(*stack_of(*release))).status == "deployed"
        await running.wait()
        assert await running.app.history() == ["deployed", *history]
        rows = reversed(of_stack(running.app.world.state, "default", "app"))
        statuses = {row.release.number: row.release.status for row in rows}
        assert list(statuses.values()) == ["deployed", *history]
        assert running.running() == {"web": [versions[0]], "worker": [versions[1]]}


async def test_the_crashes_of_a_backend_from_the_previous_release_are_no_outside_outage():
    async with site() as running:
        for release in ((GOOD, GOOD), (GOOD, CRASHING), (NEWER, CRASHING)):
            web, backend = stack_of(*release)
            backend["TaskGroups"][0]["Networks"] = [{"DynamicPorts": [{"Label": "main"}]}]
            await running.up(web, backend)
        await running.wait()
        assert await running.app.history() == ["deployed", "failed", "failed"]
        assert running.running() == {"web": [1], "worker": [1]}


async def test_a_release_whose_watch_has_ended_is_not_reverted_with_the_next_one():
    async with site() as running:
        await running.up(*stack_of(GOOD, GOOD))
        await running.up(*stack_of(NEWER, GOOD), until="done")
        await running.up(*stack_of(NEWER, NEWER))
        running.error_ratio = 1
        await running.wait()
        assert await running.app.history() == ["deployed", "deployed", "failed"]


@pytest.mark.parametrize(("kind", "status"), [("good", "deployed"), ("one-path", "failed")])
async def test_the_traffic_before_a_reverted_release_judges_the_next_one(kind, status):
    async with site() as running:
        await running.up(*stack_of(GOOD, GOOD))
        running.error_ratio = 0.5 if kind == "good" else 0
        await asyncio.sleep(60)
        await running.app.submit(*stack_of(GOOD, CRASHING))
        while running.app.release.phase != "revert":
            await asyncio.sleep(0.25)
        running.has_visitors = False
        usual_ratio, running.error_ratio = running.error_ratio, 0
        await running.wait()
        await asyncio.sleep(10)
        await running.app.submit(*stack_of((1 if kind == "good" else 3, kind), NEWER))
        running.has_visitors = True
        running.error_ratio = usual_ratio
        assert (await running.wait()).status == status


@pytest.mark.parametrize(
    ("second", "third", "history", "version"),
    [("fails-later", "good", ["failed", "failed"], 1), ("good", "bad", ["deployed", "failed"], 2)],
)
async def test_a_revert_that_does_not_end_the_errors_goes_back_further(
    second, third, history, version
):
    async with site() as running:
        await running.up(*application(1, "good", "own-proxy", 1))
        web, worker, proxy = application(2, second, "own-proxy", 1)
        await running.up(web, worker, proxy)
        config = proxy["TaskGroups"][0]["Tasks"][0]["Config"]
        config |= {"version": 3} if third == "good" else {"version": 3, "kind": "fails-later"}
        await running.up(web, worker, proxy, until="done")
        assert await running.app.history() == ["deployed", *history]
        assert sorted(running.app.running()) == [
            ("proxy", 0),
            ("web", version),
            ("worker", version),
        ]


async def test_a_failed_release_does_not_end_the_watch_of_the_previous_one():
    async with site() as running:
        await running.up(*stack_of(GOOD, GOOD))
        await running.up(*stack_of(GOOD, CRASHING))
        release = await running.up(*stack_of((3, "5xx"), CRASHING), until="done")
        assert await running.app.history() == ["deployed", "failed", "failed"]
        assert running.running() == {"web": [1], "worker": [1]}
        assert 'After the return to release 2: Job "worker" crashed' in release.failure.reason
        reverts = [note for note in release.notes if note.startswith("The cluster returned")]
        assert [note.split()[-1] for note in reverts] == ["2.", "1."]


async def test_the_history_names_only_what_a_release_changed_after_a_revert():
    async with site() as running:
        await running.up(*stack_of(GOOD, GOOD))
        await running.up(*stack_of((2, "5xx"), GOOD), until="done")
        await running.up(*stack_of(GOOD, NEWER))
        assert (await running.app.history("description"))[-1] == "changed worker"


@pytest.mark.parametrize("is_whole_site", [True, False])
async def test_errors_that_began_under_a_watched_release_are_no_baseline(is_whole_site):
    async with site() as running:
        await running.up(*stack_of(GOOD, GOOD))
        await asyncio.sleep(30)
        running.has_visitors = not is_whole_site
        await running.up(*stack_of(NEWER, GOOD))
        running.error_ratio = 1 if is_whole_site else 0.3
        await asyncio.sleep(4)
        await running.up(*stack_of(NEWER, NEWER), until="done")
        assert await running.app.history() == ["deployed", "failed", "failed"]


async def test_an_outage_that_began_just_before_two_releases_fails_neither():
    async with site() as running:
        await running.up(*stack_of(GOOD, GOOD))
        await asyncio.sleep(60)
        running.has_form_outage = True
        await asyncio.sleep(4)
        await running.up(*stack_of(NEWER, GOOD))
        await running.up(*stack_of(NEWER, NEWER), until="done")
        assert await running.app.history() == ["deployed"] * 3


@pytest.mark.parametrize("deploys_during_outage", [False, True])
async def test_an_outage_that_has_just_ended_does_not_excuse_a_release(deploys_during_outage):
    async with site() as running:
        await running.up(*stack_of(GOOD, GOOD))
        running.has_form_outage = True
        await asyncio.sleep(60)
        if deploys_during_outage:
            await running.up(*stack_of(GOOD, NEWER))
            await asyncio.sleep(30)
        running.has_form_outage = False
        await asyncio.sleep(4)
        release = await running.up(*stack_of((2, "one-path"), NEWER), until="done")
        assert release.status == "failed"
        assert running.running()["web"] == [1]


@pytest.mark.parametrize("outage", ["none", "form", "site"])
async def test_a_rollback_warns_of_errors_that_it_may_not_have_ended(outage):
    async with site() as running:
        await running.up(*stack_of(GOOD, GOOD))
        await running.up(*stack_of(NEWER, GOOD), until="done")
        running.has_form_outage = outage == "form"
        running.error_ratio = 1 if outage == "site" else 0
        running.has_visitors = outage != "site"
        await asyncio.sleep(30)
        release = await running.up(*stack_of(GOOD, GOOD), rollback_to=1)
        assert release.status == "deployed"
        assert ("was failing before this rollback" in " ".join(release.notes)) == (outage != "none")
