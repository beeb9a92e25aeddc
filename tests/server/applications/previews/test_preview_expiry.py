"""The servers delete an expired preview, and nothing else."""

import asyncio

from nomadpy.cli.core.output import stamp
from nomadpy.models.calls.variables import VariableApply
from nomadpy.models.jobs.preview import preview_name
from nomadpy.models.stacks.variables import MARKER_PREFIX
from nomadpy.rpc.methods import variables
from nomadpy.server.applications.previews.expiry import INTERVAL_S
from tests.support.server.server_world import job, running

PREVIEW = preview_name("shop", "login")


async def store(world, path, **items):
    await world.call(variables.APPLY, VariableApply(path=path, op="set", items=items))


async def deploy(world, stack, ttl_s):
    expires = stamp(world.leader.server.core.clock.now_ns() + ttl_s * 10**9)
    await store(world, MARKER_PREFIX + stack, expires=expires)
    await store(world, f"nomad/jobs/{stack}-web/web", key="value")
    await store(world, f"nomad/jobs/~stack-{stack}", record="{}")
    await world.register(job(f"{stack}-web"))


def names(world):
    return {row.id for row in world.state.jobs()} | {row.path for row in world.state.variables()}


async def test_the_next_leader_finishes_deleting_only_the_expired_preview():
    async with running(3) as world:
        await deploy(world, "shop", 0)
        await deploy(world, preview_name("shop", "login-web"), 3600)
        await store(world, MARKER_PREFIX + preview_name("a", "b"), expires="soon")
        others = names(world)
        await deploy(world, PREVIEW, 1)
        await world.until(lambda: f"{PREVIEW}-web" not in names(world), seconds=2 * INTERVAL_S)
        leader = world.leader
        await world.leading.crash(power=True)
        await world.has_leader(not_=leader)
        await world.until(lambda: names(world) == others, seconds=2 * INTERVAL_S)


async def test_deploying_again_stops_a_deletion_that_has_begun():
    async with running() as world:
        await deploy(world, PREVIEW, 1)
        deployed = names(world)
        await world.until(lambda: names(world) != deployed, seconds=2 * INTERVAL_S)
        await deploy(world, PREVIEW, 3600)
        await asyncio.sleep(2 * INTERVAL_S)
        assert names(world) == deployed
