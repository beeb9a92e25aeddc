"""A driver that downloads before starting a task, in a full agent on virtual time."""

import asyncio

import msgspec

from nomadpy.agent.drivers.base import DriverError, Preparing, TaskConfig
from nomadpy.agent.hooks.base import HookedTask, HookState, Prepared, TaskHook
from nomadpy.agent.hooks.order import HookOrder
from nomadpy.models.jobs.job import UpdateStrategy
from nomadpy.simulator.real_agents.scripted_tasks import ScriptedDriver
from tests.support.agent.agent_world import SECOND, World, allocation, kinds, task

UPDATE = UpdateStrategy(
    health_check="task_states", min_healthy_time=10 * SECOND, healthy_deadline=60 * SECOND
)


class SlowFetchDriver(ScriptedDriver):
    """Each fetch takes `fetch_s`, and the first `fails` attempts fail."""

    def __init__(self, fetch_s: float, fails: int = 0) -> None:
        super().__init__()
        self.fetch_s = fetch_s
        self.fails = fails
        self.cancelled = 0
        self.read: dict[str, str] = {}

    async def make_ready(self, task: TaskConfig, preparing: Preparing) -> TaskConfig:
        preparing.tell("fetching")
        try:
            await asyncio.sleep(self.fetch_s)
        except asyncio.CancelledError:
            self.cancelled += 1
            raise
        if self.fails:
            self.fails -= 1
            raise DriverError("Failed to pull `x`: refused", recoverable=True)
        return msgspec.structs.replace(task, fetched={"image": "sha256:1"})


async def test_a_long_fetch_does_not_count_against_the_healthy_deadline() -> None:
    world = World()
    world.driver = SlowFetchDriver(fetch_s=300)
    async with world.running():
        alloc = allocation(task(), group={"update": UPDATE}, deployment_id="d")
        world.servers.want(alloc)
        await world.servers.until(
            lambda: (report := world.servers.reported.get(alloc.id)) and report.deployment_status,
            within_s=400,
        )
        status = world.servers.reported[alloc.id].deployment_status
        assert status is not None
        assert status.healthy is True
    assert world.driver.configs[0].fetched == {"image": "sha256:1"}
    assert kinds(world.servers.reported[alloc.id]) == [
        "Received",
        "Task Setup",
        "Driver",
        "Started",
    ]


class SlowArtifacts(TaskHook):
    name = "slow-artifacts"

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:
        subject.say("Client is downloading artifacts", kind="Downloading Artifacts")
        await asyncio.sleep(300)
        return Prepared()


async def test_fetching_artifacts_does_not_count_against_the_healthy_deadline_either() -> None:
    world = World()
    async with world.running(hooks=HookOrder(tasks=(SlowArtifacts(),))):
        alloc = allocation(task(), group={"update": UPDATE}, deployment_id="d")
        world.servers.want(alloc)
        await world.servers.until(
            lambda: (report := world.servers.reported.get(alloc.id)) and report.deployment_status,
            within_s=400,
        )
        status = world.servers.reported[alloc.id].deployment_status
        assert status is not None
        assert status.healthy is True


async def test_a_stop_cancels_the_fetch() -> None:
    world = World()
    world.driver = driver = SlowFetchDriver(fetch_s=300)
    async with world.running():
        alloc = allocation(task())
        world.servers.want(alloc)
        await world.servers.until(
            lambda: (report := world.servers.reported.get(alloc.id)) and "Driver" in kinds(report)
        )
        world.servers.change(alloc.id, desired_status="stop")
        await world.servers.until(lambda: world.servers.status(alloc.id) == "complete")
    assert driver.cancelled == 1
    assert driver.started == []


async def test_a_failed_fetch_is_a_driver_failure_and_is_retried() -> None:
    world = World()
    world.driver = SlowFetchDriver(fetch_s=1, fails=1)
    async with world.running():
        alloc = allocation(task(attempts=1))
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
    assert kinds(world.servers.reported[alloc.id]) == [
        "Received",
        "Task Setup",
        "Driver",
        "Driver Failure",
        "Restarting",
        "Driver",
        "Started",
    ]
