"""Cross what happens to a warm worker with what it is doing, and with whether it keeps its results as `sdk.serve` does.

No good run fails, waits while there is room, or runs twice unless its worker died.
"""

import asyncio
import itertools

import pytest

from nomadpy.agent.drivers.base import ExitResult
from nomadpy.agent.workers.worker import Worker
from nomadpy.feature_state import warm_runs
from nomadpy.models.allocations import handover
from nomadpy.models.calls import NodeDrainWrite, Write
from nomadpy.models.nodes.node import DrainSpec
from nomadpy.rpc.methods import nodes, runs
from tests.support import selection
from tests.support.server.server_world import SECOND
from tests.support.server.worker_world import worker_pool

LONG_S = 80
MAX_WAIT_S = 15
"""How long a new run can take. A worker starts in about a second, and a drain moves it within ten."""
MAX_FROZEN_WAIT_S = 60
"""Probes need this long to tell that a worker is frozen."""


async def broken(pool, victim):
    pool.task_of(victim)[1].is_broken = True


async def hung(pool, victim):
    pool.task_of(victim)[1].is_frozen = True


async def crashed(pool, victim):
    pool.task_of(victim)[1].end(ExitResult(exit_code=1))


async def updated(pool, _):
    pool.version = "2"
    await pool.deploy()


async def drained(pool, victim):
    host, _ = pool.task_of(victim)
    request = NodeDrainWrite(node_id=host.node_id, spec=DrainSpec(deadline=3600 * SECOND))
    await pool.world.call(nodes.DRAIN, request)


async def rotated(pool, victim):
    """This is how a template or a secret with `change_mode = "restart"` reacts to a new value."""
    host, _ = pool.task_of(victim)
    host._process.sync.runners[victim].tasks["task"].hooked.restart("A secret has changed")


async def scaled_down(pool, _):
    await pool.deploy(Min=1, Max=1)


async def agent_restarted(pool, victim):
    host, _ = pool.task_of(victim)
    await host.crash(power=False)
    await asyncio.sleep(2)
    host.start()


async def updated_and_agent_restarted(pool, victim):
    host, _ = pool.task_of(victim)
    await updated(pool, victim)
    await asyncio.sleep(3)
    await host.upgrade()


async def neighbor_canceled(pool, _):
    run_id = await pool.start(10_000)
    await pool.world.until(lambda: pool.executions(run_id))
    await pool.world.call(runs.CANCEL, Write(id=run_id))


EVENTS = (
    broken,
    hung,
    crashed,
    updated,
    drained,
    rotated,
    scaled_down,
    agent_restarted,
    updated_and_agent_restarted,
    neighbor_canceled,
)
ACTIVITIES = {
    "idle": (),
    "short": (0.5,),
    "long": (LONG_S,),
    "batch": (LONG_S,) * 4,
    "stream": (LONG_S,),
}
"""The seconds that each run takes."""


def cases():
    """By default, every event meets a long run, and every other activity has two events."""
    for (column, event), (row, activity), keeps_results in itertools.product(
        enumerate(EVENTS), enumerate(ACTIVITIES), (True, False)
    ):
        # Only a time limit ends the runs of a frozen server that never responds while it is busy.
        if event is hung and not keeps_results:
            continue
        is_default = keeps_results == (activity != "short") and (
            activity == "long" or column % 5 == row
        )
        if is_default or selection.LONG:
            name = f"{event.__name__}-{activity}-{'sdk' if keeps_results else 'plain'}"
            yield pytest.param(event, activity, keeps_results, id=name)


async def play(event, activity, keeps_results):
    async with worker_pool() as pool, asyncio.TaskGroup() as group:
        pool.keeps_results = keeps_results
        count = 2 if event in (broken, scaled_down) else 1
        await pool.deploy(
            Min=count, Max=count, Concurrency=2, BatchSize=4 if activity == "batch" else 0
        )
        await asyncio.sleep(11)
        busy = [
            await pool.start(seconds, streams=activity == "stream")
            for seconds in ACTIVITIES[activity]
        ]
        await pool.world.until(lambda: all(map(pool.executions, busy)))
        victim = (
            pool.executions(busy[0])[0].process.config.alloc_id if busy else min(pool.responding())
        )
        pieces = []
        if activity == "stream":
            following = group.create_task(pool.follow(busy[0], pieces))
            await pool.world.until(lambda: any(piece.data for piece in pieces), seconds=5)
        await event(pool, victim)
        later = []
        for _ in range(12):
            later.append(await pool.start(0.1))
            await asyncio.sleep(0.5)
        for run_id in later:
            run = await pool.result(run_id)
            # Runs that may have crashed a worker each get one to themselves, and repeated ones can share a batch with any.
            is_repeated = bool(busy) and len(pool.executions(busy[0])) > 1
            has_no_room = is_repeated and (event in (crashed, hung) or activity == "batch")
            limit_s = MAX_FROZEN_WAIT_S if event is hung else MAX_WAIT_S
            assert has_no_room or run.finish_time - run.submit_time < limit_s * SECOND, "it waited"
        for run_id in (*busy, *later):
            check_run(
                await pool.result(run_id), pool.executions(run_id), may_die(event, keeps_results)
            )
        if activity == "stream":
            await following
            check_stream(pieces, pool.executions(busy[0]))
        if event is scaled_down and activity in ("long", "stream"):
            assert pool.responding() == [victim]


def may_die(event, keeps_results):
    loses_connections = event in (agent_restarted, updated_and_agent_restarted)
    return event in (hung, crashed) or (loses_connections and not keeps_results)


def check_run(run, executions, is_fatal):
    assert run.state == "succeeded", f"it failed: {run.reason}"
    *earlier, last = executions
    assert run.instances[0].tasks[0].stdout == last.stdout
    for execution in earlier:
        has_died = is_fatal and execution.process.ended.done()
        assert has_died or execution.has_failed, "it ran twice"


def check_stream(pieces, executions):
    restarts = [number for number, piece in enumerate(pieces) if piece.restarted]
    assert bool(restarts) == (len(executions) > 1)
    after_restart = pieces[restarts[-1] :] if restarts else pieces
    assert b"".join(piece.data for piece in after_restart) == executions[-1].stdout.encode()
    assert sum(bool(piece.data) for piece in after_restart) > 10


@pytest.mark.parametrize(("event", "activity", "keeps_results"), list(cases()))
async def test_good_runs_succeed_once_and_promptly(event, activity, keeps_results):
    await play(event, activity, keeps_results)


@pytest.mark.parametrize(
    ("target", "name", "replacement", "event", "expected"),
    [
        (handover, "can_overlap", lambda _: False, updated, "it waited"),
        (Worker, "_awaits_runs", lambda _: False, rotated, "it ran twice"),
        (warm_runs, "_untried", lambda _, candidates: candidates[:1], broken, "it failed"),
    ],
)
async def test_control_a_broken_build_is_caught(
    monkeypatch, target, name, replacement, event, expected
):
    monkeypatch.setattr(target, name, replacement)
    with pytest.RaisesGroup(pytest.RaisesExc(AssertionError, match=expected)):
        await play(event, "idle" if event is broken else "long", keeps_results=True)
