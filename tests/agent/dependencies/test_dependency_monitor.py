"""The monitor's verdicts, on virtual time."""

import asyncio
import contextlib

import pytest

from nomadpy.agent.dependencies.base import Dependency, Reading
from nomadpy.agent.dependencies.monitor import DependencyMonitor
from nomadpy.models.nodes.dependencies import ALLOCATIONS, reported_failures
from nomadpy.models.nodes.node import Node, pressure_of
from tests.support.agent.agent_world import LoopClock

DOWN = "it is down"


class Program:
    def __init__(self):
        self.problem, self.is_hung, self.exits, self.kills = "", False, 0, 0
        self.monitor = DependencyMonitor(LoopClock(), lambda: None)

    async def probe(self):
        return Reading(problem=self.problem, is_hung=self.is_hung, exits=self.exits)

    async def kill(self):
        self.kills += 1

    async def after(self, seconds):
        await asyncio.sleep(seconds)
        return [(failure.stage, failure.summary) for failure in self.monitor.failures]


@contextlib.asynccontextmanager
async def monitored(**fields):
    program = Program()
    fields = {"probe": program.probe, "kill": program.kill, **fields}
    program.monitor.add(Dependency(name="it", title="it", fix="", **fields))
    async with asyncio.TaskGroup() as group:
        task = group.create_task(program.monitor.run())
        await asyncio.sleep(1)
        yield program
        task.cancel()


async def test_an_outage_is_failing_and_then_failed_and_ends_at_once():
    async with monitored() as program:
        program.problem = DOWN
        assert await program.after(20) == []
        assert await program.after(10) == [("failing", DOWN)]
        assert await program.after(35) == [("failing", DOWN)]
        assert await program.after(10) == [("failed", DOWN)]
        program.problem = ""
        assert await program.after(3) == []
        assert not program.kills


@pytest.mark.parametrize("is_ours", [True, False])
async def test_one_exit_is_reported_for_ten_minutes_only_if_nobody_else_restarts_it(is_ours):
    async with monitored(is_ours=is_ours) as program:
        program.exits += 1
        expected = [("restarted", "it exited unexpectedly or hung")] if is_ours else []
        assert await program.after(590) == expected
        assert await program.after(30) == []


async def test_exits_between_probes_add_up_to_a_crash_loop():
    async with monitored() as program:
        stages = []
        for _ in range(5):
            program.exits += 1
            stages += await program.after(20)
        assert stages == [(stage, "it keeps exiting") for stage in ("failing", "failed", "failed")]
        assert await program.after(50) == [("restarted", "it was interrupted several times")]
        assert await program.after(300) == []


async def test_an_outage_after_a_crash_loop_does_not_start_the_wait_again():
    async with monitored() as program:
        for _ in range(3):
            program.exits += 1
            await asyncio.sleep(15)
        program.problem = DOWN
        assert await program.after(30) == [("failed", DOWN)]


async def test_one_outage_with_many_exits_is_no_crash_loop():
    async with monitored() as program:
        program.problem = DOWN
        for _ in range(40):
            program.exits += 1
            await asyncio.sleep(1)
        program.problem = ""
        assert await program.after(3) == []


async def test_single_failed_probes_are_no_crash_loop():
    async with monitored() as program:
        for _ in range(5):
            program.problem = DOWN
            await asyncio.sleep(10)
            program.problem = ""
            assert await program.after(2) == []


async def test_a_hung_process_is_killed_every_thirty_seconds():
    async with monitored() as program:
        program.problem, program.is_hung = DOWN, True
        await asyncio.sleep(35)
        assert program.kills == 0
        await asyncio.sleep(30)
        assert program.kills == 1


async def _hang():
    await asyncio.Event().wait()


async def _raise():
    raise RuntimeError("a bug")


@pytest.mark.parametrize("probe", [_hang, _raise])
async def test_a_broken_probe_is_no_good_news(probe):
    async with monitored(probe=probe) as program:
        assert await program.after(120) == [("failed", "it cannot be checked")]


async def test_a_node_takes_no_work_once_something_that_all_work_needs_has_failed():
    async with monitored(scopes=(ALLOCATIONS,)) as program:
        program.problem = DOWN
        await asyncio.sleep(30)
        node = program.monitor.describe(Node(status="ready"))
        assert [failure.summary for failure in reported_failures(node)] == [DOWN]
        assert not pressure_of(node)
        await asyncio.sleep(45)
        assert pressure_of(program.monitor.describe(Node())) == DOWN
