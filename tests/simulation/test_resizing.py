"""Real servers and a real client resize tasks, while the agent and the leader crash and memory use varies."""

import asyncio
import contextlib

import msgspec
import pytest

from nomadpy.agent.drivers.base import DriverError
from nomadpy.feature_state.releases.releases import newest
from nomadpy.models.calls import JobWrite
from nomadpy.models.nodes.node import DriverInfo
from nomadpy.rpc.methods import jobs, releases
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import NomadError
from nomadpy.scheduler.capacity.fit import usage
from nomadpy.simulator.real_agents.host import RealClient
from nomadpy.simulator.real_agents.scripted_tasks import ScriptedDriver
from tests.support.selection import seeds
from tests.support.server.release_world import submission
from tests.support.server.server_world import body, job, rolling, running

SECOND = 10**9


class ResizingDriver(ScriptedDriver):
    """Its tasks' limits are those of their configs. used_mb: what each of them uses."""

    used_mb = 0

    async def resize(self, task):
        await asyncio.sleep(0.2)
        process = self.processes[task.id]
        old_mb, new_mb = process.config.resources.memory.memory_mb, task.resources.memory.memory_mb
        if new_mb < min(old_mb, self.used_mb):
            raise DriverError(f"it uses {self.used_mb} MiB")
        process.config = task
        return new_mb != old_mb

    def limits_mb(self):
        return {p.config.alloc_id: p.config.resources.memory.memory_mb for p in self.running()}


@contextlib.asynccontextmanager
async def host(**options):
    async with running(**options) as world:
        client = RealClient(world.cluster, 0)
        client.calm, client.driver = True, ResizingDriver("exec")
        resources = client.node.node_resources
        memory = msgspec.structs.replace(resources.memory, memory_mb=1000)
        client.node = msgspec.structs.replace(
            client.node,
            drivers={"exec": DriverInfo(detected=True, healthy=True)},
            node_resources=msgspec.structs.replace(resources, memory=memory),
        )
        client.start()
        try:
            yield world, client
        finally:
            await client.crash(power=False)


def sized(memory_mb, name="db", **fields):
    spec = job(name, memory=memory_mb, config={"command": "db"}, **fields)
    task = spec["TaskGroups"][0]["Tasks"][0]
    task["Driver"], task["Resources"]["Resize"] = "exec", "in-place"
    return spec


def reserved_mb(world):
    return {alloc.id: usage(alloc).memory_mb for alloc in world.state.allocs()}


async def until_sized(world, client, *sizes_mb):
    def is_done():
        limits = client.driver.limits_mb()
        return sorted(limits.values()) == list(sizes_mb) and limits == reserved_mb(world)

    await world.until(is_done, f"limits and reservations of {sizes_mb}", seconds=120)


def events(world):
    (alloc,) = world.state.allocs_by_job("default", "db")
    return [(event.type, event.display_message) for event in alloc.task_states["task"].events]


@pytest.mark.parametrize("seed", seeds(3))
async def test_no_task_restarts_or_has_a_limit_above_its_reservation(seed):
    entropy = SeededEntropy(seed)
    async with host(servers=3, seed=seed) as (world, client):
        await world.register(sized(200, count=2))
        await until_sized(world, client, 200, 200)
        for _ in range(25):
            client.driver.used_mb = entropy.choice([0, 0, 250, 450])
            with contextlib.suppress(NomadError):
                await world.register(sized(entropy.choice([100, 200, 300, 500]), count=2))
            await asyncio.sleep(entropy.uniform(0, 0.5))
            roll = entropy.uniform(0, 1)
            if roll < 0.3:
                await client.crash(power=False)
            elif roll < 0.4:
                leader = world.leading
                await leader.crash(power=False)
                await world.has_leader()
                await leader.start()
            client.start()
            for _ in range(int(entropy.uniform(1, 30))):
                await asyncio.sleep(0.1)
                await world.has_leader()
                reserved = reserved_mb(world)
                assert all(mb <= reserved[key] for key, mb in client.driver.limits_mb().items())
        client.driver.used_mb = 0
        await world.register(sized(150, count=2))
        await until_sized(world, client, 150, 150)
        assert len(client.driver.started) == 2


async def test_a_limit_is_lowered_only_once_the_task_uses_less_and_only_then_is_its_room_reused():
    async with host() as (world, client):
        await world.register(sized(800))
        await until_sized(world, client, 800)
        client.driver.used_mb = 500
        await world.register(sized(200))
        await world.register(sized(700, "next"))
        await asyncio.sleep(60)
        await until_sized(world, client, 800)
        pending = [text for kind, text in events(world) if kind == "Resize Pending"]
        assert len(pending) == 1
        assert "it uses 500 MiB" in pending[0]
        client.driver.used_mb = 100
        await until_sized(world, client, 200, 700)
        assert events(world)[-1] == ("Resized", "Resized to 100 MHz and 200 MiB without a restart")


async def test_a_restart_applies_a_pending_size():
    async with host() as (world, client):
        await world.register(sized(800))
        await until_sized(world, client, 800)
        client.driver.used_mb = 500
        await world.register(sized(200))
        await world.until(lambda: events(world)[-1][0] == "Resize Pending")
        (runner,) = client._process.sync.runners.values()
        await runner.restart()
        await until_sized(world, client, 200)


async def test_a_deployment_whose_resize_stays_pending_fails_and_is_reverted_without_a_restart():
    update = rolling(
        AutoRevert=True, MinHealthyTime=0, HealthyDeadline=20 * SECOND, ProgressDeadline=30 * SECOND
    )
    async with host() as (world, client):
        await world.register(sized(800, Update=update))
        await world.until(lambda: world.state.job("default", "db").stable)
        client.driver.used_mb = 500
        await world.register(sized(200, Update=update))
        await world.until(lambda: events(world)[-1][0] == "Resize Pending")
        assert "cannot be resized yet" in str(await world.get(jobs.LATEST_DEPLOYMENT, "db"))
        await world.until(lambda: world.state.job("default", "db").version == 2, seconds=120)
        await world.until(lambda: world.state.job("default", "db").stable)
        await until_sized(world, client, 800)
        assert any('Resize of task "task" (it uses 500 MiB)' in text for _, text in events(world))
        assert len(client.driver.started) == 1


async def test_the_plan_says_which_way_a_new_size_goes():
    async with host() as (world, client):
        await world.register(sized(200))
        await until_sized(world, client, 200)

        async def plan(memory_mb):
            response = body(await world.call(jobs.PLAN, JobWrite(job=sized(memory_mb), diff=True)))
            (task,) = response["Diff"]["TaskGroups"][0]["Tasks"]
            return task["Annotations"], "does not have enough free memory" in response["Warnings"]

        assert await plan(1000) == (["forces in-place resize"], False)
        assert await plan(1001) == (["forces create/destroy update"], True)


async def test_a_release_without_a_deployment_fails_if_its_task_cannot_shrink():
    async with host() as (world, client):

        async def up(memory_mb):
            spec = sized(memory_mb, Type="batch", Update=None, Meta={"nomadpy_stack": "app"})
            await world.call(releases.SUBMIT, submission(spec))

        def release():
            return newest(world.state, "default", "app").release

        await up(400)
        await world.until(lambda: release().has_result, seconds=120)
        client.driver.used_mb = 300
        await up(200)
        await asyncio.sleep(30)
        assert (await world.get(jobs.HEALTH, "db"))["State"] == "degraded"
        await world.until(lambda: release().has_result, seconds=200)
        assert "is waiting to resize to 100 MHz and 200 MiB" in release().failure.reason
        await until_sized(world, client, 400)


@pytest.mark.parametrize("kind", ["service", "system"])
async def test_running_the_job_again_retries_a_deployment_that_failed_on_a_resize(kind):
    update = rolling(MinHealthyTime=0, HealthyDeadline=20 * SECOND, ProgressDeadline=30 * SECOND)

    async def deploy(memory_mb):
        earlier = {deployment.id for deployment in world.state.deployments()}
        await world.register(sized(memory_mb, Type=kind, Update=update))
        await asyncio.sleep(60)
        return [d.status for d in world.state.deployments() if d.id not in earlier]

    async with host() as (world, client):
        assert await deploy(800) == ["successful"]
        client.driver.used_mb = 500
        assert await deploy(200) == ["failed"]
        reason = (await world.get(jobs.HEALTH, "db"))["Reason"]
        assert reason.endswith('task "task" could not be resized: it uses 500 MiB')
        assert await deploy(200) == ["failed"]
        client.driver.used_mb = 0
        assert await deploy(200) == ["successful"]
        assert (await world.get(jobs.HEALTH, "db"))["State"] == "healthy"
        assert await deploy(200) == []
        await until_sized(world, client, 200)
        assert len(client.driver.started) == 1


@pytest.mark.parametrize("kind", ["service", "system"])
async def test_a_node_that_lost_capacity_still_takes_updates_that_need_no_more_room(kind):
    async with host() as (world, client):
        await world.register(sized(600, Type=kind))
        await until_sized(world, client, 600)
        await client.crash(power=False)
        resources = client.node.node_resources
        memory = msgspec.structs.replace(resources.memory, memory_mb=500)
        client.node = msgspec.structs.replace(
            client.node, node_resources=msgspec.structs.replace(resources, memory=memory)
        )
        client.start()
        await asyncio.sleep(20)

        await world.register(sized(600, Type=kind, Priority=60))
        await world.until(lambda: [alloc.job.version for alloc in world.state.allocs()] == [1])
        await world.register(sized(700, Type=kind))
        await asyncio.sleep(20)
        await until_sized(world, client, 600)
        await world.register(sized(400, Type=kind))
        await until_sized(world, client, 400)
        assert len(client.driver.started) == 1
