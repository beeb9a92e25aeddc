"""Stacks are a table that only servers write, and their histories move there from variables."""

import asyncio
import json

import pytest

from nomadpy.feature_state.releases.commands import StackMigrate
from nomadpy.feature_state.releases.schema import STACKS
from nomadpy.models.calls import JobDeregister, VariableApply
from nomadpy.rpc.methods import jobs, operator, releases, variables
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NotFoundError
from nomadpy.server.applications.releases.record import migration_of
from tests.support.server.release_world import app_in, service, stack
from tests.support.server.server_world import running

RECORD = "nomad/jobs/~stack-app"


async def store_record(world, record):
    items = {"record": record if isinstance(record, str) else json.dumps(record)}
    await world.call(variables.APPLY, VariableApply(path=RECORD, op="set", items=items))


async def read_record(world):
    return json.loads((await world.get(variables.GET, RECORD))["Items"]["record"])


async def begin_new_term(world, **settings):
    server = world.leading
    await server.crash(power=False)
    server.changes.update(settings)
    await server.start()
    await world.has_leader()
    await asyncio.sleep(5)


async def purge(world):
    await world.call(jobs.DEREGISTER, JobDeregister(job_id="worker", purge=True))


async def numbers(world):
    return [entry["Number"] for entry in (await world.get(releases.GET_STACK, "app"))["Releases"]]


async def deploy(app, *versions):
    for version in versions:
        await app.up(service("worker", version))


async def test_a_history_stays_in_its_variable_until_finalization_and_then_moves():
    async with running(log_formats=(1, 15)) as world:
        app = await app_in(world)
        await store_record(world, {"scaled": {"worker/g": 2}})
        await deploy(app, 1, 2)
        await world.until(lambda: app.release.phase == "done", "the verdict", seconds=300)
        assert [entry["number"] for entry in (await read_record(world))["releases"]] == [1, 2]
        await begin_new_term(world, log_formats=(1, 16))
        with pytest.raises(NotFoundError):
            await numbers(world)
        await world.write(operator.FINALIZE)
        await world.until(lambda: len(world.state.rows(STACKS)), "the history to move")
        assert await numbers(world) == [1, 2]
        assert await read_record(world) == {"scaled": {"worker/g": 2}}
        release = await app.up(service("worker", 3, fails=True))
        assert (release.number, release.reverts_to) == (3, 2)


async def test_a_release_that_comes_before_the_move_continues_the_history():
    async with stack() as app:
        world = app.world
        earlier = {"number": 7, "time_ns": 1, "status": "failed", "description": "", "jobs": {}}
        await store_record(world, {"releases": [earlier]})
        late = migration_of(world.leader.server.services, "default", "app")
        assert isinstance(late, StackMigrate)
        await deploy(app, 1)
        with pytest.raises(ConflictError):
            await world.leader.server.core.propose(late)
        await begin_new_term(world)
        assert await numbers(world) == [7, 8]
        assert await read_record(world) == {}


@pytest.mark.parametrize("record", ["not JSON", {"releases": []}])
async def test_writing_the_variable_does_not_change_the_history(record):
    async with stack() as app:
        await deploy(app, 1)
        await store_record(app.world, record)
        await deploy(app, 2)
        await begin_new_term(app.world)
        assert await app.history() == ["deployed", "deployed"]


async def test_jobs_from_before_the_first_release_are_a_release_to_return_to():
    async with stack() as app:
        await app.world.register(service("worker", 1))
        await app.world.sync_until([app], lambda: app.world.state.job("default", "worker").stable)
        release = await app.up(service("worker", 2, fails=True))
        assert await app.history("description") == ["already deployed", "changed worker"]
        assert release.reverts_to == 1


async def test_a_release_without_jobs_records_a_removal():
    async with stack() as app:
        with pytest.raises(InvalidRequestError, match="between 1 and"):
            await app.submit()
        await app.up(service("worker", 1), service("mailer", 1))
        await purge(app.world)
        assert (await app.up()).status == "deployed"
        assert (await app.history("description"))[-1] == "removed worker"


async def test_a_stack_can_be_deleted_only_after_its_jobs():
    async with stack() as app:
        await deploy(app, 1, 2)
        with pytest.raises(ConflictError, match='still has the job "worker"'):
            await app.world.write(releases.DELETE_STACK, "app")
        await purge(app.world)
        await app.world.write(releases.DELETE_STACK, "app")
        await deploy(app, 3)
        assert await numbers(app.world) == [1]


@pytest.mark.parametrize("has_record", [False, True])
async def test_a_stack_without_jobs_lasts_as_long_as_its_record(has_record):
    async with stack() as app:
        await deploy(app, 1)
        if has_record:
            await store_record(app.world, {})
        await purge(app.world)
        await begin_new_term(app.world)
        assert len(app.world.state.rows(STACKS)) == has_record
