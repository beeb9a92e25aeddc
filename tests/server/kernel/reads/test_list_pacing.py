"""Concurrent list requests share each event loop iteration."""

import asyncio

import pytest

from nomadpy.rpc.methods import jobs
from nomadpy.server.kernel.reads.list_pacing import SHARE_S, Pace
from tests.support.server.server_world import body, job, running


class Lists:
    """A clock that advances by a full time slice on each step."""

    def __init__(self):
        self.taken = []
        self.pace = Pace(self, self.run_beside)

    def monotonic(self):
        return len(self.taken) * SHARE_S * 1.01

    async def run_beside(self, work):
        work()

    def start(self, name, count):
        def steps():
            for _ in range(count):
                self.taken.append(name)
                yield None

        return asyncio.create_task(self.pace.finish(steps()))


async def test_concurrent_lists_take_few_steps_per_iteration_and_all_finish():
    lists = Lists()
    tasks = [lists.start(number, 5) for number in range(40)]
    while not all(task.done() for task in tasks):
        before = len(lists.taken)
        await asyncio.sleep(0)
        assert len(lists.taken) - before <= 2
    assert sorted(lists.taken) == sorted([*range(40)] * 5)


async def test_a_new_list_does_not_wait_for_those_that_have_begun():
    lists = Lists()
    tasks = [lists.start(number, 100) for number in range(40)]
    for _ in range(60):
        await asyncio.sleep(0)
    before = len(lists.taken)
    await asyncio.gather(lists.start("page", 1), *tasks)
    assert lists.taken.index("page") - before <= 3


async def test_canceled_list_stops_and_an_error_affects_only_its_list():
    lists = Lists()
    cancelled, healthy = lists.start("cancelled", 100), lists.start("sound", 10)
    await asyncio.sleep(0)
    cancelled.cancel()
    with pytest.raises(ZeroDivisionError):
        await lists.pace.finish(None for number in (1, 0) if 1 / number)
    await healthy
    assert lists.taken.count("cancelled") == 1
    assert lists.taken.count("sound") == 10


async def test_slow_filter_runs_as_long_work(monkeypatch):
    async with running() as world:
        await world.register(job("found", Meta={"text": "a" * 5_000 + "x"}))
        await world.register(job("other", Meta={"text": "a"}))
        long_work, done = world.leader.server.long_work, []

        async def run_blocking(work):
            done.append(work())

        monkeypatch.setattr(long_work, "_run_blocking", run_blocking)
        response = await world.read(jobs.LIST, "", filter='Meta.text matches "a[ab]{999}x"')
        assert [row["ID"] for row in body(response)] == ["found"]
        assert len(done) == 1
