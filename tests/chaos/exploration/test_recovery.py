"""A worker is stuck only if it makes no progress, however long its backlog takes."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from nomadpy.chaos.exploration.attempts import Attempt, Recording
from nomadpy.chaos.exploration.calls import Call, Sighting, markers_of, steps_of
from nomadpy.chaos.exploration.execution import recovery, sender
from nomadpy.chaos.exploration.execution.relays import Relays
from nomadpy.chaos.exploration.requests import Request
from nomadpy.faults.relay.messages import Begin, Exchange
from nomadpy.faults.relay.window import Window

FINISH = Call("worker", "queue", "POST /finish")
JOB_S = 2


def finishing(**fields):
    exchange = Exchange(
        window=1,
        number=1,
        started_ns=0,
        address="a",
        port=1,
        protocol="HTTP",
        label=FINISH.label,
        **fields,
    )
    return Sighting(FINISH, "alloc", exchange, is_late=True)


class WorkerRelays(Relays):
    """Reports the calls of a worker that takes its jobs in order."""

    async def begin(self, markers=(), rules=(), watched=()):
        self.sightings = {}
        self.window = Window(
            Begin(window=1, markers=tuple(markers), watched=tuple(watched)), Mock()
        )

    async def work(self, jobs, *, is_poisoned):
        while True:
            await asyncio.sleep(JOB_S)
            if jobs:
                call = markers_of(jobs[0] if is_poisoned else jobs.pop(0))[0]
                seen = finishing(
                    request_has_id=self.window.has_id(call), watched=self.window.watched_in(call)
                )
                self.sightings["alloc", len(self.sightings)] = seen
                self.notify()


@pytest.mark.parametrize(("is_poisoned", "stuck"), [(False, None), (True, "worker")])
async def test_a_backlog_of_fifty_seconds_is_waited_for_but_a_poison_job_is_not(
    monkeypatch, is_poisoned, stuck
):
    clock = SimpleNamespace(monotonic=asyncio.get_running_loop().time, now_ns=lambda: 10**18)
    for module in (recovery, sender):
        monkeypatch.setattr(module, "_CLOCK", clock)
    relays = WorkerRelays(Mock())
    relays.is_complete = True
    relays.reattach = AsyncMock()
    jobs = []
    request = Request("POST /jobs", AsyncMock(side_effect=lambda number: jobs.append(number) or ""))
    recording = Recording(request, steps_of([finishing(request_has_id=True)], ()), work_s=JOB_S)
    client = sender.Sender(Mock(), relays, 10)
    attempt = Attempt(None)
    for _ in range(25):
        await client.send(request, attempt)
    async with asyncio.TaskGroup() as tasks:
        worker = tasks.create_task(relays.work(jobs, is_poisoned=is_poisoned))
        assert (
            await recovery.Recovery(client).find_stuck(recording, attempt, 5, with_workers=True)
            == stuck
        )
        worker.cancel()
    assert len(attempt.ids) <= 27
