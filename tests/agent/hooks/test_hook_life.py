"""Hooks through a whole agent: their order, what they give and ask for, their failures, and agents that die in between."""

from __future__ import annotations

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


class Hooked:
    """A world with two recording hooks of each kind: `net` and `dns` of allocations, `a` and `b` of tasks."""

    def __init__(self, **more: dict[str, Any]) -> None:
        """more: arguments of a hook, by its name."""
        self.world = World()
        self.trail: list[str] = []
        self.allocs = [RecordingAllocHook(n, self.trail, **more.get(n, {})) for n in ("net", "dns")]
        self.tasks = [RecordingTaskHook(n, self.trail, **more.get(n, {})) for n in ("a", "b")]
        self.order = HookOrder(allocs=tuple(self.allocs), tasks=tuple(self.tasks))

    def heal(self) -> None:
        for hook in (*self.allocs, *self.tasks):
            hook.fails, hook.hangs = set(), set()

    def made(self) -> set[str]:
        return {hook.name for hook in (*self.allocs, *self.tasks) if hook.made}

    async def stored(self) -> dict[str, dict[str, bytes]]:
        return {k: v for record in await self.world.state.allocs() for k, v in record.hooks.items()}

    async def until_status(self, alloc: Allocation, status: str, within_s: float = 120.0) -> None:
        servers = self.world.servers
        await servers.until(lambda: servers.status(alloc.id) == status, within_s=within_s)


async def test_hooks_go_through_their_steps_in_order_and_back_in_reverse() -> None:
    it = Hooked()
    alloc = allocation(task(shutdown_delay=5 * SECOND))
    async with it.world.running(hooks=it.order):
        it.world.servers.want(alloc)
        await it.until_status(alloc, "running")
        await it.world.servers.until(lambda: "run b" in it.trail)
        assert it.trail[:2] == ["prepare net", "prepare dns"]
        assert [one for one in it.trail if one.startswith("prepare")][2:] == [
            "prepare a",
            "prepare b",
        ]
        assert await it.stored() == {
            "": {"net": b"made", "dns": b"made"},
            "task": {"a": b"made", "b": b"made"},
        }
        begun = len(it.trail)
        it.world.servers.change(alloc.id, desired_status="stop")
        await it.world.servers.until(lambda: "before_stop a" in it.trail)
        # They are told before shutdown_delay, and the task lives on during it.
        await asyncio.sleep(4.0)
        assert it.world.driver.live() == ["task"]
        await it.until_status(alloc, "complete")
    assert it.trail[begun:] == [
        *("before_stop dns", "before_stop net", "before_stop b", "before_stop a"),
        *("stop b", "stop a", "stop dns", "stop net"),
    ]
    assert (it.made(), await it.stored()) == (set(), {})


async def test_a_restart_prepares_the_task_anew_and_not_the_allocation() -> None:
    it = Hooked()
    alloc = allocation()
    async with it.world.running(hooks=it.order) as agent:
        it.world.servers.want(alloc)
        await it.world.servers.until(lambda: "run a" in it.trail and "run b" in it.trail)
        begun = len(it.trail)
        await agent.sync.runner(alloc.id).restart("task")
        await it.world.servers.until(lambda: len(it.world.driver.started) == 2)
        await it.world.servers.until(lambda: "run b" in it.trail[begun:])
    assert it.trail[begun:] == [
        *("before_stop b", "before_stop a", "stop b", "stop a"),
        *("prepare a", "prepare b", "run a", "run b"),
    ]


async def test_a_prepare_that_fails_undoes_what_was_prepared_and_says_why() -> None:
    it = Hooked(b={"fails": {"prepare"}})
    alloc = allocation()
    async with it.world.running(hooks=it.order):
        it.world.servers.want(alloc)
        await it.until_status(alloc, "failed")
    assert [one for one in it.trail if one.endswith((" a", " b"))] == [
        *("prepare a", "prepare b", "stop b", "stop a")
    ]
    events = (it.world.servers.reported[alloc.id].task_states or {})["task"].events or []
    assert next(e for e in events if e.type == "Setup Failure").setup_error == "b cannot prepare"
    assert (it.made(), await it.stored(), it.world.driver.started) == (set(), {}, [])


async def test_an_allocation_that_cannot_be_prepared_fails_its_tasks_with_the_reason() -> None:
    it = Hooked(dns={"fails": {"prepare"}})
    alloc = allocation(task("one"), task("clean", hook="poststop"))
    async with it.world.running(hooks=it.order):
        it.world.servers.want(alloc)
        await it.until_status(alloc, "failed")
    events = (it.world.servers.reported[alloc.id].task_states or {})["one"].events or []
    assert next(e for e in events if e.type == "Setup Failure").setup_error == "dns cannot prepare"
    assert (it.made(), await it.stored(), it.world.driver.started) == (set(), {}, [])


async def test_tasks_that_run_keep_what_they_have_while_a_new_agent_cannot_prepare_it() -> None:
    it = Hooked()
    it.world.driver.script("task", Script(runs_s=60.0, exit_code=1), Script())
    alloc = allocation(task(attempts=2))
    async with it.world.running(hooks=it.order):
        it.world.servers.want(alloc)
        await it.until_status(alloc, "running")
    it.allocs[1].fails = {"prepare"}
    begun = len(it.trail)
    async with it.world.running(hooks=it.order):
        # It is tried again, and the next start waits for it.
        await it.world.servers.until(lambda: it.trail.count("stop a") == 1)
        await it.world.servers.until(lambda: it.trail[begun:].count("prepare dns") > 8)
        assert len(it.world.driver.started) == 1
        assert not {"stop net", "stop dns"} & set(it.trail)
        it.heal()
        await it.world.servers.until(lambda: it.world.driver.live() == ["task"])
        it.allocs[1].fails = {"prepare"}
    async with it.world.running(hooks=it.order):
        await it.world.servers.until(lambda: it.trail[-1] == "prepare dns")
        it.world.servers.change(alloc.id, desired_status="stop")
        await it.until_status(alloc, "complete")
    assert (it.made(), await it.stored()) == (set(), {})


async def test_a_start_that_fails_undoes_what_was_prepared() -> None:
    it = Hooked()
    it.world.driver.script("task", Script(start_error="no such image", recoverable=False))
    alloc = allocation()
    async with it.world.running(hooks=it.order):
        it.world.servers.want(alloc)
        await it.until_status(alloc, "failed")
    assert (it.made(), await it.stored()) == (set(), {})


async def test_a_kill_while_hooks_prepare_undoes_what_they_did() -> None:
    it = Hooked(b={"hangs": {"prepare"}})
    alloc = allocation()
    async with it.world.running(hooks=it.order):
        it.world.servers.want(alloc)
        await it.world.servers.until(lambda: "prepare b" in it.trail)
        it.world.servers.change(alloc.id, desired_status="stop")
        await it.until_status(alloc, "complete")
    assert (it.made(), await it.stored(), it.world.driver.started) == (set(), {}, [])


@pytest.mark.parametrize("step", ["before_stop", "stop"])
async def test_a_hook_that_hangs_delays_the_end_by_its_limit_alone(step: str) -> None:
    it = Hooked(b={"hangs": {step}})
    it.tasks[1].limit_s = 3.0
    alloc = allocation()
    async with it.world.running(hooks=it.order):
        it.world.servers.want(alloc)
        await it.until_status(alloc, "running")
        begun = asyncio.get_running_loop().time()
        it.world.servers.change(alloc.id, desired_status="stop")
        await it.until_status(alloc, "complete")
        taken_s = asyncio.get_running_loop().time() - begun
    # The allocation's end tries once more what a task's end has left.
    assert 3.0 <= taken_s < (4.0 if step == "before_stop" else 7.0)
    assert f"{step} a" in it.trail


async def test_what_a_stop_left_is_undone_when_the_allocation_is_removed() -> None:
    it = Hooked(a={"fails": {"stop"}}, net={"fails": {"stop"}})
    alloc = allocation()
    async with it.world.running(hooks=it.order):
        it.world.servers.want(alloc)
        await it.until_status(alloc, "running")
        it.world.servers.change(alloc.id, desired_status="stop")
        await it.until_status(alloc, "complete")
        assert it.made() == {"a", "net"}
        assert await it.stored() == {"": {"net": b"made"}, "task": {"a": b"made"}}
        it.heal()
        it.world.servers.forget(alloc.id)
        await it.world.servers.until(lambda: not it.made())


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
        order, of_task = runner._context.hooks, runner.tasks["task"]._setup
        assert order.allocs
        assert order.tasks
        for _ in range(2):
            for hook in reversed(order.tasks):
                await hook.stop(of_task, HookState(b"", keep))
            for of_alloc in reversed(order.allocs):
                await of_alloc.stop(runner, HookState(b"", keep))
        assert world.driver.live() == ["task"]


async def test_a_hook_that_runs_may_ask_for_a_restart_or_a_signal() -> None:
    it = Hooked(a={"works": lambda subject: subject.signal("SIGHUP")})
    alloc = allocation()
    async with it.world.running(hooks=it.order):
        it.world.servers.want(alloc)
        await it.until_status(alloc, "running")
        await it.world.servers.until(
            lambda: "Signaling" in kinds(it.world.servers.reported[alloc.id])
        )
        process = next(iter(it.world.driver.processes.values()))
        await it.world.servers.until(lambda: process.signals == ["SIGHUP"])
    it = Hooked()
    done: list[str] = []

    def once(subject: Any) -> None:
        if not done:
            done.append("x")
            subject.restart("the template changed")

    it.tasks[0].works = once
    async with it.world.running(hooks=it.order):
        it.world.servers.want(alloc)
        await it.world.servers.until(lambda: len(it.world.driver.started) == 2)
        await it.until_status(alloc, "running")
    events = (it.world.servers.reported[alloc.id].task_states or {})["task"].events or []
    asked = next(e for e in events if e.type == "Restart Signaled")
    assert asked.restart_reason == "the template changed"


async def test_a_hook_that_runs_hears_of_an_update_in_place() -> None:
    it = Hooked()
    pulses = {}
    it.allocs[0].works = lambda subject: pulses.update(alloc=subject.updates.upcoming)
    it.tasks[0].works = lambda subject: pulses.update(task=subject.updates.upcoming)
    alloc = allocation()
    async with it.world.running(hooks=it.order):
        it.world.servers.want(alloc)
        await it.until_status(alloc, "running")
        await it.world.servers.until(lambda: len(pulses) == 2)
        it.world.servers.change(alloc.id, job=allocation(job={"version": 1}).job)
        await it.world.servers.until(lambda: all(one.is_set() for one in pulses.values()))


async def test_what_hooks_prepare_reaches_the_task_and_the_servers() -> None:
    status = AllocNetworkStatus(interface_name="eth0", address="172.26.64.5")
    network = HookNetwork(namespace="/run/netns/x", status=status)
    shared = Prepared(env={"SHARED": "1", "OWN": "group"}, network=network)
    own = Prepared(env={"OWN": "task", "JOBS": "hook"})
    it = Hooked(net={"prepared": shared}, a={"prepared": own})
    alloc = allocation(task(env={"JOBS": "job", "COPY": "${SHARED}"}))
    async with it.world.running(hooks=it.order):
        it.world.servers.want(alloc)
        await it.until_status(alloc, "failed")
        events = (it.world.servers.reported[alloc.id].task_states or {})["task"].events or []
        assert any("does not support group networks" in e.setup_error for e in events)
        it.world.driver.joins_networks = True  # type: ignore[attr-defined]
        again = msgspec.structs.replace(alloc, id=alloc.id.replace("1", "2", 1))
        it.world.servers.want(again)
        await it.until_status(again, "running")
        assert it.world.servers.reported[again.id].network_status == status
    (config,) = it.world.driver.configs
    assert config.network_namespace == "/run/netns/x"
    found = {name: config.env[name] for name in ("SHARED", "OWN", "JOBS", "COPY")}
    assert found == {"SHARED": "1", "OWN": "task", "JOBS": "job", "COPY": "1"}


async def test_hooks_know_the_network_that_the_driver_reports_also_after_a_restart_of_the_agent() -> (
    None
):
    seen: list[DriverNetwork | None] = []
    it = Hooked(a={"works": lambda subject: seen.append(subject.network)})
    it.world.driver.network = DriverNetwork(ip="172.17.0.2", ports={"http": 80})
    alloc = allocation()
    for number in (1, 2):
        async with it.world.running(hooks=it.order):
            it.world.servers.want(alloc)
            await it.world.servers.until(lambda: len(seen) == number)  # noqa: B023 - awaited at once
    assert seen == [it.world.driver.network] * 2


NAMES = ("net", "dns", "a", "b")
MOMENTS = [
    *(
        (step, name, wanted)
        for step in ("prepare", "run")
        for name in NAMES
        for wanted in ("run", "stop")
    ),
    *((step, name, "stop") for step in ("before_stop", "stop") for name in NAMES),
]


@pytest.mark.parametrize(("step", "name", "wanted"), MOMENTS)
async def test_an_agent_that_dies_in_any_step_goes_on_and_leaves_nothing(
    step: str, name: str, wanted: str
) -> None:
    """wanted: what servers want of the allocation when the next agent process begins."""
    it = Hooked(**{name: {"hangs": {step}}})
    alloc = allocation()
    async with it.world.running(hooks=it.order):
        it.world.servers.want(alloc)
        if step in ("before_stop", "stop"):
            await it.until_status(alloc, "running")
            it.world.servers.change(alloc.id, desired_status="stop")
        await it.world.servers.until(lambda: f"{step} {name}" in it.trail)
    it.heal()
    it.world.servers.change(alloc.id, desired_status=wanted)
    async with it.world.running(hooks=it.order):
        if wanted == "run":
            await it.until_status(alloc, "running")
            assert it.world.driver.live() == ["task"]
            assert it.made() == {"net", "dns", "a", "b"}
            it.world.servers.change(alloc.id, desired_status="stop")
        await it.until_status(alloc, "complete")
        # Tasks that had ended already are told of before everything is undone.
        await it.world.servers.until(lambda: not it.made())
        await asyncio.sleep(0)
        assert (await it.stored(), it.world.driver.live()) == ({}, [])


async def test_the_address_of_a_running_allocation_is_known_all_through_a_restart_of_the_agent() -> (
    None
):
    status = AllocNetworkStatus(interface_name="eth0", address="10.0.0.5")
    network = HookNetwork(namespace="/run/netns/x", status=status)
    it = Hooked(net={"prepared": Prepared(network=network)})
    it.world.driver.joins_networks = True  # type: ignore[attr-defined]
    servers, alloc = it.world.servers, allocation(task())
    async with it.world.running(hooks=it.order):
        servers.want(alloc)
        await it.until_status(alloc, "running")
    servers.reports.clear()
    it.allocs[0].fails = {"prepare"}
    async with it.world.running(hooks=it.order):
        await servers.until(lambda: servers.reports)
    assert AllocNetworkStatus() not in [one.network_status for one in servers.reports]


async def test_an_allocation_is_prepared_again_after_a_failure_that_may_pass() -> None:
    it = Hooked(dns={"passing": 2})
    alloc = allocation()
    async with it.world.running(hooks=it.order):
        it.world.servers.want(alloc)
        await it.until_status(alloc, "running")
    once = ["prepare net", "prepare dns"]
    undone = ["stop dns", "stop net"]
    assert it.trail[:10] == [*once, *undone, *once, *undone, *once]


async def test_an_allocation_fails_when_a_failure_does_not_pass() -> None:
    it = Hooked(dns={"passing": 100})
    alloc = allocation()
    async with it.world.running(hooks=it.order):
        it.world.servers.want(alloc)
        await it.until_status(alloc, "failed")
    assert it.trail.count("prepare dns") == 3
    assert it.made() == set()
