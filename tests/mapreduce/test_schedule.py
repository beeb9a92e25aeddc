"""The schedule in isolation, and in seeded simulations whose workers fail, hang and die."""

import itertools
import random

import pytest

from nomadpy.mapreduce.schedule import MAX_LOSSES, REDUCE, Attempt, Schedule, Worker
from nomadpy.runtime.errors import DefiniteError
from tests.support.selection import seeds


def schedule_of(maps: int, reducers: int, nodes: str, *, speculative: bool = True) -> Schedule:
    schedule = Schedule(maps, reducers, max_attempts=4, speculative=speculative)
    schedule.workers.update({str(n): Worker(str(n), node, str(n)) for n, node in enumerate(nodes)})
    return schedule


def test_a_retry_goes_to_another_node_and_the_fourth_failure_ends_the_run() -> None:
    schedule = schedule_of(1, 1, "aabc")
    for node in "abc":
        (attempt,) = schedule.assign(0)
        assert attempt.worker.node == node
        schedule.failed(attempt, "exit code 3")
    with pytest.raises(DefiniteError, match="map 0 has no attempts left: exit code 3"):
        schedule.failed(*schedule.assign(0), "exit code 3")


@pytest.mark.parametrize("speculative", [True, False])
def test_a_slow_task_gets_one_more_attempt_on_another_node(speculative: bool) -> None:
    schedule = schedule_of(2, 0, "aabb", speculative=speculative)
    quick, slow = schedule.assign(0)
    schedule.succeeded(quick, {}, 10)
    assert schedule.assign(19) == []
    extra = [
        (attempt.task, attempt.worker.node) for attempt in schedule.assign(21) + schedule.assign(99)
    ]
    assert extra == [(slow.task, "b")] * speculative


def test_stale_fetch_failure_does_not_discard_regenerated_output() -> None:
    schedule = schedule_of(1, 2, "aa")
    schedule.succeeded(*schedule.assign(0), {}, 1)
    first, second = schedule.assign(1)
    schedule.fetch_failed(first, "0", "refused")
    (reassigned,) = schedule.assign(2)
    schedule.succeeded(reassigned, {}, 3)
    schedule.fetch_failed(second, "0", "refused")
    assert schedule.maps[0].result is reassigned


def test_a_run_ends_when_workers_never_reach_each_other() -> None:
    schedule = schedule_of(1, 1, "ab")
    with pytest.raises(DefiniteError, match="map 0 was lost 10 times: timed out"):
        for _ in range(MAX_LOSSES):
            schedule.succeeded(*schedule.assign(0), {}, 0)
            (reducer,) = schedule.assign(0)
            schedule.fetch_failed(reducer, reducer.sources[0].worker.address, "timed out")


class World:
    """Workers on virtual time. A dead worker is replaced immediately, and its lost output is reported later."""

    def __init__(self, seed: int) -> None:
        self.rng = rng = random.Random(seed)
        nodes = "abcab"[: rng.randint(1, 5)]
        self.schedule = schedule_of(rng.randint(0, 20), rng.randint(0, 5), nodes)
        self.deaths = rng.sample(range(80), 4)
        self.names = map(str, itertools.count(10))
        self.end_times: dict[Attempt, int] = {}

    def step(self, now: int) -> None:
        schedule, rng = self.schedule, self.rng
        for attempt in schedule.assign(now):
            assert attempt.worker not in {other.worker for other in self.end_times}
            assert sum(other.task is attempt.task for other in self.end_times) < 2
            self.end_times[attempt] = now + rng.choice([1, 1, 2, 2, 3, 40])
        if now in self.deaths:
            del schedule.workers[rng.choice(sorted(schedule.workers))]
            name = next(self.names)
            schedule.workers[name] = Worker(name, rng.choice("abc"), name)
        if now % 15 == 0:
            schedule.keep_output_of(set(schedule.workers))
        for attempt in [running for running, end in self.end_times.items() if end <= now]:
            del self.end_times[attempt]
            self.end(attempt, now)

    def end(self, attempt: Attempt, now: int) -> None:
        schedule = self.schedule
        gone = [
            source for source in attempt.sources if source.worker.alloc_id not in schedule.workers
        ]
        if attempt.task.kind == REDUCE:
            assert [source.task for source in attempt.sources] == schedule.maps
        if attempt.worker.alloc_id not in schedule.workers:
            schedule.interrupted(attempt, "gone")
        elif gone:
            schedule.fetch_failed(attempt, gone[0].worker.address, "refused")
        elif attempt.task.failures < 3 and self.rng.random() < 0.2:
            schedule.failed(attempt, "exit code 1")
        else:
            schedule.succeeded(attempt, {"own,tasks": 1}, now)


def test_every_seeded_run_ends_and_counts_each_task_once() -> None:
    seen = set()
    for seed in seeds(150):
        print("seed", seed)
        world = World(seed)
        schedule = world.schedule
        for now in itertools.takewhile(lambda _, s=schedule: not s.done, range(10_000)):
            world.step(now)
        assert schedule.done
        assert schedule.counters().get("own,tasks", 0) == len(schedule.maps + schedule.reduces)
        seen |= {name for name, count in schedule.counters().items() if count}
    assert {"MapReduce,Lost map outputs", "MapReduce,Speculative attempts"} <= seen
