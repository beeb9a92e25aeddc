"""What counts as an outage of a service that a release does not change."""

import asyncio
import contextlib

import pytest

from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import TaskState, alloc_index
from nomadpy.models.calls import JobScale
from nomadpy.rpc.methods import jobs
from nomadpy.server.applications.releases.disturbances import stopped_service
from nomadpy.state.tables.releases import newest
from tests.support.server.release_world import service, stack, web

DOWN = '"db", which the release did not change, was down'


@contextlib.asynccontextmanager
async def release_beside_two_instances():
    db = service("db", 1)
    db["TaskGroups"][0]["Count"] = 2
    async with stack() as app:
        await app.up(db, web(1))
        await app.submit(db, web(2))
        await asyncio.sleep(1)
        yield app


def now_ns(app):
    return app.world.leader.server.core.clock.now_ns()


def outage(app):
    return stopped_service(newest(app.world.state, "default", "app"), app.world.state, now_ns(app))


async def scale(app, count):
    await app.world.call(jobs.SCALE, JobScale(job_id="db", group="group", count=count))


async def report(app, index, status):
    """Report that an instance has just started or failed."""
    await app.world.settled()
    (alloc,) = (a for a in app.node.wanted() if (a.job_id, alloc_index(a)) == ("db", index))
    state = "running" if status == "running" else "dead"
    task = TaskState(state=state, started_at=gotime.from_ns(now_ns(app)))
    await app.node.report(alloc, status=status, tasks={"task": task})


async def test_scaling_up_is_not_an_outage():
    async with release_beside_two_instances() as app:
        await scale(app, 4)
        assert outage(app) == ""
        await report(app, 2, "running")
        assert outage(app) == ""


@pytest.mark.parametrize(("count", "expected"), [(1, ""), (0, DOWN)])
async def test_scaling_down_is_an_outage_only_if_no_instance_is_left(count, expected):
    async with release_beside_two_instances() as app:
        await scale(app, count)
        await app.world.settled()
        assert outage(app) == expected


@pytest.mark.parametrize("status", ["failed", "running"])
async def test_added_instances_do_not_hide_that_an_earlier_one_failed_or_restarted(status):
    async with release_beside_two_instances() as app:
        await scale(app, 3)
        await report(app, 2, "running")
        await asyncio.sleep(31)
        assert outage(app) == ""
        await report(app, 1, status)
        assert outage(app) == DOWN
