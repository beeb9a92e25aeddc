"""The leader judges `stack scale` as a release that leaves the stack's other releases alone."""

import pytest

from nomadpy.feature_state.releases.schema import RELEASES
from nomadpy.models.calls import JobScale
from nomadpy.models.stacks.calls import ReleaseScale
from nomadpy.rpc.methods import jobs, releases
from nomadpy.runtime.errors import InvalidRequestError
from tests.support.server.release_world import migration, service, stack, web
from tests.support.server.server_world import body, job


async def scale(world, **counts):
    changes = [JobScale(job_id=name, group="group", count=count) for name, count in counts.items()]
    request = ReleaseScale(stack="app", changes=tuple(changes))
    return body(await world.call(releases.SCALE, request))["Release"]["ID"]


async def result(app, release_id):
    def release():
        return app.world.state.rows(RELEASES).get(release_id).release

    await app.world.sync_until([app], lambda: release().has_result, "the result of scaling")
    return release()


async def test_scaling_succeeds_once_the_instances_run_and_adds_no_history():
    async with stack() as app:
        await app.up(web(1), service("worker", 1))
        scaled = await result(app, await scale(app.world, web=3, worker=0))
        assert scaled.status == "deployed"
        assert app.running() == [("web", 1)] * 3
        assert await app.history() == ["deployed"]
        assert [row["Number"] for row in await app.world.get(releases.LIST)] == [1]
        status = await app.world.get(jobs.SCALE_STATUS, "web")
        assert [event["Count"] for event in status["TaskGroups"]["group"]["Events"]] == [3]


async def test_an_instance_that_fails_fails_the_scaling_and_reverts_no_release():
    async with stack() as app:
        await app.up(service("worker", 1))
        await app.up(service("worker", 2))
        release_id = await scale(app.world, worker=2)
        await app.world.settled()
        (new,) = (alloc for alloc in app.node.wanted() if alloc.client_status == "pending")
        await app.node.report(new, status="failed", healthy=False)
        scaled = await result(app, release_id)
        assert (scaled.status, scaled.failure.job_id, scaled.reverts) == ("failed", "worker", ())
        assert await app.history() == ["deployed", "deployed"]
        assert {version for _, version in app.running()} == {2}


async def test_scaling_does_not_supersede_a_release_or_another_scaling():
    async with stack() as app:
        await app.up(service("a", 1), service("b", 1))
        await app.submit(migration(1), web(1, needs="migrate"))
        scalings = [await scale(app.world, a=2), await scale(app.world, b=2)]
        assert [(await result(app, each)).status for each in scalings] == ["deployed"] * 2
        assert (await app.result()).status == "deployed"


@pytest.mark.parametrize(
    ("counts", "message"),
    [
        ({"b": -1}, 'job "b": .*negative'),
        ({"b": 50_001}, 'job "b": .*job_max_count'),
        ({"stranger": 2}, 'has no job "stranger"'),
    ],
)
async def test_one_bad_count_changes_none(counts, message):
    async with stack() as app:
        await app.up(service("a", 1), service("b", 1))
        await app.world.register(job("stranger"))
        with pytest.raises(InvalidRequestError, match=message):
            await scale(app.world, a=2, **counts)
        assert app.world.state.job("default", "a").task_groups[0].count == 1


async def test_a_count_that_does_not_fit_can_be_corrected():
    async with stack() as app:
        await app.up(service("a", 1))
        too_many = await scale(app.world, a=5000)
        await app.world.settled()
        assert app.world.state.latest_deployment("default", "a").status == "running"
        assert (await result(app, await scale(app.world, a=2))).status == "deployed"
        assert app.running() == [("a", 1)] * 2
        await result(app, too_many)


async def test_scaling_does_not_interrupt_an_update():
    async with stack() as app:
        await app.up(service("a", 1))
        await app.submit(service("a", 2))
        await app.world.settled()
        with pytest.raises(InvalidRequestError, match="active deployment"):
            await scale(app.world, a=2)


async def test_only_the_newest_scalings_are_kept():
    async with stack() as app:
        await app.up(service("a", 1))
        for number in range(25):
            await result(app, await scale(app.world, a=1 + number % 2))
        assert len(app.world.state.rows(RELEASES)) == 21
        assert app.release.number == 1
