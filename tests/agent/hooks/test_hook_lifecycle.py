"""The hook lifecycle in a full agent: ordering, results, requests, failures and agent crashes."""

import asyncio
from typing import Any

import msgspec
import pytest

from nomadpy.agent.drivers.base import DriverNetwork
from nomadpy.agent.hooks.base import HookNetwork, HookState, Prepared
from nomadpy.agent.hooks.order import HookOrder
from nomadpy.models.allocations.allocation import Allocation, AllocNetworkStatus
from nomadpy.models.jobs.task_blocks import DispatchPayloadConfig
from nomadpy.simulator.real_agents.scripted_tasks import Script
from tests.support.agent.agent_world import SECOND, World, allocation, kinds, task
from tests.support.agent.hook_world import RecordingAllocHook, RecordingTaskHook


class HookWorld:
    """A world with two recording hooks of each kind: `net` and `dns` of allocations, `a` and `b` of tasks."""

    def __init__(self, **kwargs: dict[str, Any]) -> None:
        """more: each hook's arguments, by hook name."""
        self.world = World()
        self.trail: list[str] = []
        self.allocs = [
            RecordingAllocHook(n, self.trail, **kwargs.get(n, {})) for n in ("net", "dns")
        ]
        self.tasks = [RecordingTaskHook(n, self.trail, **kwargs.get(n, {})) for n in ("a", "b")]
        self.order = HookOrder(allocs=tuple(self.allocs), tasks=tuple(self.tasks))

    def heal(self) -> None:
        for hook in (*self.allocs, *self.tasks):
            hook.fails, hook.hangs = set(), set()

    def created(self) -> set[str]:
        return {hook.name for hook in (*self.allocs, *self.tasks) if hook.created}

    async def stored(self) -> dict[str, dict[str, bytes]]:
        return {k: v for record in await self.world.state.allocs() for k, v in record.hooks.items()}

    async def until_status(self, alloc: Allocation, status: str, within_s: float = 120.0) -> None:
        servers = self.world.servers
        await servers.until(lambda: servers.status(alloc.id) == status, within_s=within_s)


async def test_hooks_run_in_order_and_stop_in_reverse() -> None:
    hooks = HookWorld()
    alloc = allocation(task(shutdown_delay=5 * SECOND))
    async with hooks.world.running(hooks=hooks.order):
        hooks.world.servers.want(alloc)
        await hooks.until_status(alloc, "running")
        await hooks.world.servers.until(lambda: "run b" in hooks.trail)
        assert hooks.trail[:2] == ["prepare net", "prepare dns"]
        assert [step for step in hooks.trail if step.startswith("prepare")][2:] == [
            "prepare a",
            "prepare b",
        ]
        assert await hooks.stored() == {
            "": {"net": b"made", "dns": b"made"},
            "task": {"a": b"made", "b": b"made"},
        }
        offset = len(hooks.trail)
        hooks.world.servers.change(alloc.id, desired_status="stop")
        await hooks.world.servers.until(lambda: "before_stop a" in hooks.trail)
        # Hooks are notified before shutdown_delay, while the task keeps running.
        await asyncio.sleep(4.0)
        assert hooks.world.driver.live() == ["task"]
        await hooks.until_status(alloc, "complete")
    assert hooks.trail[offset:] == [
        *("before_stop dns", "before_stop net", "before_stop b", "before_stop a"),
        *("stop b", "stop a", "stop dns", "stop net"),
    ]
    assert (hooks.created(), await hooks.stored()) == (set(), {})


async def test_a_restart_reruns_task_hooks_but_not_allocation_hooks() -> None:
    hooks = HookWorld()
    alloc = allocation()
    async with hooks.world.running(hooks=hooks.order) as agent:
        hooks.world.servers.want(alloc)
        await hooks.world.servers.until(lambda: "run a" in hooks.trail and "run b" in hooks.trail)
        offset = len(hooks.trail)
        await agent.sync.runner(alloc.id).restart("task")
        await hooks.world.servers.until(lambda: len(hooks.world.driver.started) == 2)
        await hooks.world.servers.until(lambda: "run b" in hooks.trail[offset:])
    assert hooks.trail[offset:] == [
        *("before_stop b", "before_stop a", "stop b", "stop a"),
        *("prepare a", "prepare b", "run a", "run b"),
    ]


async def test_a_failed_prepare_is_rolled_back_and_reported() -> None:
    hooks = HookWorld(b={"fails": {"prepare"}})
    alloc = allocation()
    async with hooks.world.running(hooks=hooks.order):
        hooks.world.servers.want(alloc)
        await hooks.until_status(alloc, "failed")
    assert [step for step in hooks.trail if step.endswith((" a", " b"))] == [
        *("prepare a", "prepare b", "stop b", "stop a")
    ]
    events = (hooks.world.servers.reported[alloc.id].task_states or {})["task"].events or []
    assert next(e for e in events if e.type == "Setup Failure").setup_error == "b cannot prepare"
    assert (hooks.created(), await hooks.stored(), hooks.world.driver.started) == (set(), {}, [])


async def test_an_allocation_that_cannot_be_prepared_fails_its_tasks_with_the_reason() -> None:
    hooks = HookWorld(dns={"fails": {"prepare"}})
    alloc = allocation(task("one"), task("clean", hook="poststop"))
    async with hooks.world.running(hooks=hooks.order):
        hooks.world.servers.want(alloc)
        await hooks.until_status(alloc, "failed")
    events = (hooks.world.servers.reported[alloc.id].task_states or {})["one"].events or []
    assert next(e for e in events if e.type == "Setup Failure").setup_error == "dns cannot prepare"
    assert (hooks.created(), await hooks.stored(), hooks.world.driver.started) == (set(), {}, [])


async def test_running_tasks_survive_a_failed_prepare_after_an_agent_restart() -> None:
    hooks = HookWorld()
    hooks.world.driver.script("task", Script(runs_s=60.0, exit_code=1), Script())
    alloc = allocation(task(attempts=2))
    async with hooks.world.running(hooks=hooks.order):
        hooks.world.servers.want(alloc)
        await hooks.until_status(alloc, "running")
    hooks.allocs[1].fails = {"prepare"}
    offset = len(hooks.trail)
    async with hooks.world.running(hooks=hooks.order):
        # It is tried again, and the next start waits for it.
        await hooks.world.servers.until(lambda: hooks.trail.count("stop a") == 1)
        await hooks.world.servers.until(lambda: hooks.trail[offset:].count("prepare dns") > 8)
        assert len(hooks.world.driver.started) == 1
        assert not {"stop net", "stop dns"} & set(hooks.trail)
        hooks.heal()
        await hooks.world.servers.until(lambda: hooks.world.driver.live() == ["task"])
        hooks.allocs[1].fails = {"prepare"}
    async with hooks.world.running(hooks=hooks.order):
        await hooks.world.servers.until(lambda: hooks.trail[-1] == "prepare dns")
        hooks.world.servers.change(alloc.id, desired_status="stop")
        await hooks.until_status(alloc, "complete")
    assert (hooks.created(), await hooks.stored()) == (set(), {})


async def test_a_failed_start_rolls_back_the_hooks() -> None:
    hooks = HookWorld()
    hooks.world.driver.script("task", Script(start_error="no such image", recoverable=False))
    alloc = allocation()
    async with hooks.world.running(hooks=hooks.order):
        hooks.world.servers.want(alloc)
        await hooks.until_status(alloc, "failed")
    assert (hooks.created(), await hooks.stored()) == (set(), {})


async def test_a_kill_during_prepare_rolls_back_the_hooks() -> None:
    hooks = HookWorld(b={"hangs": {"prepare"}})
    alloc = allocation()
    async with hooks.world.running(hooks=hooks.order):
        hooks.world.servers.want(alloc)
        await hooks.world.servers.until(lambda: "prepare b" in hooks.trail)
        hooks.world.servers.change(alloc.id, desired_status="stop")
        await hooks.until_status(alloc, "complete")
    assert (hooks.created(), await hooks.stored(), hooks.world.driver.started) == (set(), {}, [])


@pytest.mark.parametrize("step", ["before_stop", "stop"])
async def test_a_hung_hook_delays_shutdown_only_by_its_timeout(step: str) -> None:
    hooks = HookWorld(b={"hangs": {step}})
    hooks.tasks[1].limit_s = 3.0
    alloc = allocation()
    async with hooks.world.running(hooks=hooks.order):
        hooks.world.servers.want(alloc)
        await hooks.until_status(alloc, "running")
        started_at = asyncio.get_running_loop().time()
        hooks.world.servers.change(alloc.id, desired_status="stop")
        await hooks.until_status(alloc, "complete")
        taken_s = asyncio.get_running_loop().time() - started_at
    # Stopping the allocation retries the task's unfinished cleanup.
    assert 3.0 <= taken_s < (4.0 if step == "before_stop" else 7.0)
    assert f"{step} a" in hooks.trail


async def test_removing_an_allocation_retries_unfinished_cleanup() -> None:
    hooks = HookWorld(a={"fails": {"stop"}}, net={"fails": {"stop"}})
    alloc = allocation()
    async with hooks.world.running(hooks=hooks.order):
        hooks.world.servers.want(alloc)
        await hooks.until_status(alloc, "running")
        hooks.world.servers.change(alloc.id, desired_status="stop")
        await hooks.until_status(alloc, "complete")
        assert hooks.created() == {"a", "net"}
        assert await hooks.stored() == {"": {"net": b"made"}, "task": {"a": b"made"}}
        hooks.heal()
        hooks.world.servers.forget(alloc.id)
        await hooks.world.servers.until(lambda: not hooks.created())


async def test_every_hook_of_an_agent_can_be_stopped_twice_and_without_a_prepare() -> None:
    world = World()
    alloc = allocation(
        task(dispatch_payload=DispatchPayloadConfig(file="in.txt")), job={"payload": b"work"}
    )

    async def keep(_state: bytes) -> None:
        return

    async with world.running() as agent:
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        runner = agent.sync.runner(alloc.id)
        order, task_setup = runner._context.hooks, runner.tasks["task"]._setup
        assert order.allocs
        assert order.tasks
        for _ in range(2):
            for hook in reversed(order.tasks):
                await hook.stop(task_setup, HookState(b"", keep))
            for alloc_hook in reversed(order.allocs):
                await alloc_hook.stop(runner, HookState(b"", keep))
        assert world.driver.live() == ["task"]


async def test_a_running_hook_can_request_a_restart_or_signal() -> None:
    hooks = HookWorld(a={"works": lambda subject: subject.signal("SIGHUP")})
    alloc = allocation()
    async with hooks.world.running(hooks=hooks.order):
        hooks.world.servers.want(alloc)
        await hooks.until_status(alloc, "running")
        await hooks.world.servers.until(
            lambda: "Signaling" in kinds(hooks.world.servers.reported[alloc.id])
        )
        process = next(iter(hooks.world.driver.processes.values()))
        await hooks.world.servers.until(lambda: process.signals == ["SIGHUP"])
    hooks = HookWorld()
    done: list[str] = []

    def once(subject: Any) -> None:
        if not done:
            done.append("x")
            subject.restart("the template changed")

    hooks.tasks[0].works = once
    async with hooks.world.running(hooks=hooks.order):
        hooks.world.servers.want(alloc)
        await hooks.world.servers.until(lambda: len(hooks.world.driver.started) == 2)
        await hooks.until_status(alloc, "running")
    events = (hooks.world.servers.reported[alloc.id].task_states or {})["task"].events or []
    restart_event = next(e for e in events if e.type == "Restart Signaled")
    assert restart_event.restart_reason == "the template changed"


async def test_a_running_hook_is_notified_of_in_place_updates() -> None:
    hooks = HookWorld()
    pulses = {}
    hooks.allocs[0].works = lambda subject: pulses.update(alloc=subject.updates.upcoming)
    hooks.tasks[0].works = lambda subject: pulses.update(task=subject.updates.upcoming)
    alloc = allocation()
    async with hooks.world.running(hooks=hooks.order):
        hooks.world.servers.want(alloc)
        await hooks.until_status(alloc, "running")
        await hooks.world.servers.until(lambda: len(pulses) == 2)
        hooks.world.servers.change(alloc.id, job=allocation(job={"version": 1}).job)
        await hooks.world.servers.until(lambda: all(pulse.is_set() for pulse in pulses.values()))


async def test_hook_results_reach_the_task_and_the_servers() -> None:
    status = AllocNetworkStatus(interface_name="eth0", address="172.26.64.5")
    network = HookNetwork(namespace="/run/netns/x", status=status)
    shared = Prepared(env={"SHARED": "1", "OWN": "group"}, network=network)
    task_result = Prepared(env={"OWN": "task", "JOBS": "hook"})
    hooks = HookWorld(net={"prepared": shared}, a={"prepared": task_result})
    alloc = allocation(task(env={"JOBS": "job", "COPY": "${SHARED}"}))
    async with hooks.world.running(hooks=hooks.order):
        hooks.world.servers.want(alloc)
        await hooks.until_status(alloc, "failed")
        events = (hooks.world.servers.reported[alloc.id].task_states or {})["task"].events or []
        assert any("does not support group networks" in e.setup_error for e in events)
        hooks.world.driver.joins_networks = True  # type: ignore[attr-defined]
        second = msgspec.structs.replace(alloc, id=alloc.id.replace("1", "2", 1))
        hooks.world.servers.want(second)
        await hooks.until_status(second, "running")
        assert hooks.world.servers.reported[second.id].network_status == status
    (config,) = hooks.world.driver.configs
    assert config.network_namespace == "/run/netns/x"
    env = {name: config.env[name] for name in ("SHARED", "OWN", "JOBS", "COPY")}
    assert env == {"SHARED": "1", "OWN": "task", "JOBS": "job", "COPY": "1"}


async def test_hooks_see_the_driver_network_across_an_agent_restart() -> None:
    seen: list[DriverNetwork | None] = []
    hooks = HookWorld(a={"works": lambda subject: seen.append(subject.network)})
    hooks.world.driver.network = DriverNetwork(ip="172.17.0.2", ports={"http": 80})
    alloc = allocation()
    for number in (1, 2):
        async with hooks.world.running(hooks=hooks.order):
            hooks.world.servers.want(alloc)
            await hooks.world.servers.until(lambda: len(seen) == number)  # noqa: B023 - awaited immediately
    assert seen == [hooks.world.driver.network] * 2


NAMES = ("net", "dns", "a", "b")
CRASH_POINTS = [
    *(
        (step, name, desired)
        for step in ("prepare", "run")
        for name in NAMES
        for desired in ("run", "stop")
    ),
    *((step, name, "stop") for step in ("before_stop", "stop") for name in NAMES),
]


@pytest.mark.parametrize(("step", "name", "desired"), CRASH_POINTS)
async def test_an_agent_recovers_from_a_crash_at_any_step_without_leaks(
    step: str, name: str, desired: str
) -> None:
    """wanted: the allocation's desired status when the agent restarts."""
    hooks = HookWorld(**{name: {"hangs": {step}}})
    alloc = allocation()
    async with hooks.world.running(hooks=hooks.order):
        hooks.world.servers.want(alloc)
        if step in ("before_stop", "stop"):
            await hooks.until_status(alloc, "running")
            hooks.world.servers.change(alloc.id, desired_status="stop")
        await hooks.world.servers.until(lambda: f"{step} {name}" in hooks.trail)
    hooks.heal()
    hooks.world.servers.change(alloc.id, desired_status=desired)
    async with hooks.world.running(hooks=hooks.order):
        if desired == "run":
            await hooks.until_status(alloc, "running")
            assert hooks.world.driver.live() == ["task"]
            assert hooks.created() == {"net", "dns", "a", "b"}
            hooks.world.servers.change(alloc.id, desired_status="stop")
        await hooks.until_status(alloc, "complete")
        # Tasks that had already exited are reported before cleanup finishes.
        await hooks.world.servers.until(lambda: not hooks.created())
        await asyncio.sleep(0)
        assert (await hooks.stored(), hooks.world.driver.live()) == ({}, [])


async def test_an_allocation_keeps_its_address_during_an_agent_restart() -> None:
    status = AllocNetworkStatus(interface_name="eth0", address="10.0.0.5")
    network = HookNetwork(namespace="/run/netns/x", status=status)
    hooks = HookWorld(net={"prepared": Prepared(network=network)})
    hooks.world.driver.joins_networks = True  # type: ignore[attr-defined]
    servers, alloc = hooks.world.servers, allocation(task())
    async with hooks.world.running(hooks=hooks.order):
        servers.want(alloc)
        await hooks.until_status(alloc, "running")
    servers.reports.clear()
    hooks.allocs[0].fails = {"prepare"}
    async with hooks.world.running(hooks=hooks.order):
        await servers.until(lambda: servers.reports)
    assert AllocNetworkStatus() not in [report.network_status for report in servers.reports]


async def test_prepare_is_retried_after_a_transient_failure() -> None:
    hooks = HookWorld(dns={"passing": 2})
    alloc = allocation()
    async with hooks.world.running(hooks=hooks.order):
        hooks.world.servers.want(alloc)
        await hooks.until_status(alloc, "running")
    attempt = ["prepare net", "prepare dns"]
    undone = ["stop dns", "stop net"]
    assert hooks.trail[:10] == [*attempt, *undone, *attempt, *undone, *attempt]


async def test_a_persistent_failure_fails_the_allocation() -> None:
    hooks = HookWorld(dns={"passing": 100})
    alloc = allocation()
    async with hooks.world.running(hooks=hooks.order):
        hooks.world.servers.want(alloc)
        await hooks.until_status(alloc, "failed")
    assert hooks.trail.count("prepare dns") == 3
    assert hooks.created() == set()
