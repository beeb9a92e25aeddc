"""A run whose connection breaks gets its outcome from how the worker's task exited."""

import asyncio
from types import SimpleNamespace

import pytest

from nomadpy.agent.drivers.base import ExitResult
from nomadpy.agent.hooks.base import HookState
from nomadpy.agent.workers.exchange import BrokenError
from nomadpy.agent.workers.worker import Worker
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls.runs import Assignment, Assignments
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.run import RunPolicy, Workers
from nomadpy.runtime.units import SECOND


class Scene:
    """The task, the servers and the connection of a worker that drops its only run."""

    keeps_results = False

    def __init__(self, *, survives=False, start_timeout=60 * SECOND):
        job = Job(run_policy=RunPolicy(workers=Workers(concurrency=1, start_timeout=start_timeout)))
        self.restarted = asyncio.Event()
        self.task = SimpleNamespace(
            alloc=Allocation(id="a", job=job),
            exit_result=None,
            say=lambda _: None,
            restart=lambda *_, **__: self.restarted.set(),
        )
        self.survives = survives
        self.broken = asyncio.Event()
        self.outcomes = asyncio.Queue()
        link = SimpleNamespace(
            entropy=SimpleNamespace(uuid=lambda: "session"),
            deliver=lambda _: asyncio.sleep(0),
            poll=self.poll,
            send=lambda update, *_: update.outcome and self.outcomes.put_nowait(update.outcome),
        )
        self.worker = Worker(self.task, link, self, HookState(b"", None), is_restored=False)
        self.serving = asyncio.create_task(self.worker.serve())

    async def poll(self, _alloc_id, _session, index, **_):
        if index:
            await asyncio.Event().wait()
        return Assignments(index=1, runs=[Assignment(run_id="r", execution=1)])

    async def probe(self):
        return "nothing listens" if self.broken.is_set() and not self.survives else ""

    async def fetch_inputs(self, _assignment):
        return ""

    async def close(self):
        pass

    async def send(self, _assignments, _on_output):
        self.broken.set()
        raise BrokenError("the worker closed the connection")

    async def exit(self, result):
        self.task.exit_result = result
        self.serving.cancel()
        await asyncio.wait([self.serving])
        await self.worker.has_exited()


@pytest.mark.parametrize(
    ("result", "ending", "reason"),
    [
        (ExitResult(exit_code=143, interrupted=True), "interrupted", "interrupted by the host"),
        (
            ExitResult(exit_code=137, oom_killed=True, limits_met="memory limit of 200 MiB"),
            "failed",
            "the worker ran out of memory (OOM killed) at its limit of 200 MiB",
        ),
        (ExitResult(exit_code=3), "failed", "see its logs"),
    ],
)
async def test_the_exit_decides_whether_the_run_is_at_fault(result, ending, reason):
    scene = Scene()
    await scene.broken.wait()
    await scene.exit(result)
    outcome = scene.outcomes.get_nowait()
    assert outcome.ending == ending
    assert reason in outcome.reason
    assert scene.outcomes.empty()


async def test_the_run_fails_once_the_worker_responds_again():
    scene = Scene(survives=True)
    assert (await scene.outcomes.get()).ending == "failed"
    await scene.exit(ExitResult())
    assert scene.outcomes.empty()


async def test_the_run_fails_if_the_worker_is_restarted_for_staying_silent():
    scene = Scene(start_timeout=1)
    await scene.restarted.wait()
    await scene.worker.drain()
    await scene.exit(ExitResult(signal=15))
    assert scene.outcomes.get_nowait().ending == "failed"
