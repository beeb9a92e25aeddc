"""Measure how much time NumPy columns would save the scheduler.

Usage (NumPy is not a dependency):
pip install --target FOLDER numpy
PYTHONPATH=FOLDER ./run bench columns [--nodes 1000,5000,10000] [--count 10000]

The first table places --count identical tasks by scoring every node and building a heap, with columns and with lists.
Both choose the same nodes. It also shows the real scheduler's total time, including reconciliation, IDs and allocation
metrics. The second table uses ten-task jobs: identical ones, 200 different ones that defeat the node ranking cache, and
one scoring pass with columns. Results are one thread's CPU time, best of several runs, on a warm node table.
"""

import argparse
import gc
import heapq
import importlib
import math
import time
from typing import Any, NamedTuple

from bench.in_process import START_NS, Cluster, one_group
from nomadpy.models.jobs.job import Job
from nomadpy.models.nodes.node import Node
from nomadpy.runtime.entropy import SeededEntropy, SystemEntropy
from nomadpy.scheduler.placement.ranking import anti_affinity, pack_score
from nomadpy.scheduler.schedule import schedule
from nomadpy.simulator.nodes import simulated

RUNS = 5
KINDS = 200
SMALL_JOBS = 200


class Sizes(NamedTuple):
    """MHz, MiB and MiB of disk."""

    cpu: int
    memory_mb: int
    disk_mb: int


REQUEST = Sizes(100, 256, 10)


class Timed(NamedTuple):
    """CPU seconds for both steps, and the node chosen for each task."""

    scores_s: float
    heap_s: float
    chosen: list[int]


def by_lists(nodes: list[Sizes], count: int) -> Timed:
    """Score the nodes one at a time."""
    started_at = time.thread_time()
    heap = [
        (-pack_score(REQUEST.cpu, REQUEST.memory_mb, capacity.cpu, capacity.memory_mb), index)
        for index, capacity in enumerate(nodes)
        if REQUEST.cpu <= capacity.cpu
        and REQUEST.memory_mb <= capacity.memory_mb
        and REQUEST.disk_mb <= capacity.disk_mb
    ]
    scored = time.thread_time()
    chosen = fill(heap, nodes, count)
    return Timed(scored - started_at, time.thread_time() - scored, chosen)


def by_columns(np: Any, columns: Any, count: int) -> Timed:
    """Score all nodes in one pass. columns: float64 arrays of total CPU, memory and disk."""
    started_at = time.thread_time()
    scores = score_columns(np, columns)
    feasible = np.flatnonzero(scores > -np.inf)
    heap = list(zip((-scores[feasible]).tolist(), feasible.tolist(), strict=True))
    nodes = [Sizes(*sizes) for sizes in zip(*(column.tolist() for column in columns), strict=True)]
    scored = time.thread_time()
    chosen = fill(heap, nodes, count)
    return Timed(scored - started_at, time.thread_time() - scored, chosen)


def score_columns(np: Any, columns: Any) -> Any:
    """Return each node's `pack_score`, or negative infinity if the task does not fit."""
    cpu, memory, disk = columns
    free_cpu, free_memory = 1 - REQUEST.cpu / cpu, 1 - REQUEST.memory_mb / memory
    scores = 20.0 - np.exp(free_cpu * math.log(10)) - np.exp(free_memory * math.log(10))
    np.clip(scores, 0.0, 18.0, out=scores)
    scores /= 18.0
    scores[(free_cpu < 0) | (free_memory < 0) | (disk < REQUEST.disk_mb)] = -np.inf
    return scores


def fill(heap: list[tuple[float, int]], nodes: list[Sizes], count: int) -> list[int]:
    """Pick the best node and rescore it with job anti-affinity, `count` times."""
    heapq.heapify(heap)
    chosen: list[int] = []
    task_counts: dict[int, int] = {}
    while heap and len(chosen) < count:
        position = heap[0][1]
        chosen.append(position)
        capacity = nodes[position]
        number = task_counts[position] = task_counts.get(position, 0) + 1
        cpu, memory = REQUEST.cpu * (number + 1), REQUEST.memory_mb * (number + 1)
        if (
            cpu > capacity.cpu
            or memory > capacity.memory_mb
            or REQUEST.disk_mb * (number + 1) > capacity.disk_mb
        ):
            heapq.heappop(heap)
            continue
        packing = pack_score(cpu, memory, capacity.cpu, capacity.memory_mb)
        heapq.heapreplace(heap, (-(packing + anti_affinity(number, count)) / 2, position))
    return chosen


def best(runs: list[Timed]) -> Timed:
    """Return the fastest run."""
    return min(runs, key=lambda timed: timed.scores_s + timed.heap_s)


def decided_s(cluster: Cluster, job: Job) -> float:
    """Return the CPU seconds needed to schedule a job, without applying the plan."""
    cluster.register(job)
    evaluation, snapshot = cluster.evaluation(job), cluster.store.snapshot()
    started_at = time.thread_time()
    decision = schedule(
        evaluation, snapshot, now_ns=START_NS, entropy=cluster.entropy, table=cluster.table
    )
    elapsed_s = time.thread_time() - started_at
    assert decision.plan is not None
    return elapsed_s


def warm(members: list[Node]) -> Cluster:
    """A cluster that has run a job."""
    cluster = Cluster(members, "binpack")
    cluster.entropy = SystemEntropy()
    cluster.run(one_group("first", 1, REQUEST.cpu, REQUEST.memory_mb))
    return cluster


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--nodes", default="1000,5000,10000")
    parser.add_argument("--count", type=int, default=10_000)
    options = parser.parse_args()
    try:
        np = importlib.import_module("numpy")
    except ImportError:
        parser.error("NumPy is not here: pip install --target FOLDER numpy, and PYTHONPATH=FOLDER")
    gc.disable()
    large: list[str] = []
    small: list[str] = []
    for number in map(int, options.nodes.split(",")):
        members = simulated("big", number, datacenter="dc1", entropy=SeededEntropy(1))
        nodes = [_sizes(node) for node in members]
        columns = [np.array(column, dtype=np.float64) for column in zip(*nodes, strict=True)]
        lists = best([by_lists(nodes, options.count) for _ in range(RUNS)])
        arrays = best([by_columns(np, columns, options.count) for _ in range(RUNS)])
        if sorted(lists.chosen) != sorted(arrays.chosen):
            print(f"{number} nodes: the two ways do not choose the same")
        cluster = warm(members)
        scheduler_s = min(
            decided_s(
                cluster, one_group(f"large-{n}", options.count, REQUEST.cpu, REQUEST.memory_mb)
            )
            for n in range(3)
        )
        large.append(
            f"| {number:,} | {_ms(arrays.scores_s)} + {_ms(arrays.heap_s)} | {_ms(lists.scores_s)} +"
            f" {_ms(lists.heap_s)} | {_ms(scheduler_s)} |"
        )
        identical, distinct = (
            sum(
                decided_s(warmed, one_group(f"small-{n}", 10, 10 + n % kinds, REQUEST.memory_mb))
                for n in range(SMALL_JOBS)
            )
            / SMALL_JOBS
            for kinds, warmed in ((1, warm(members)), (KINDS, warm(members)))
        )
        started_at = time.thread_time()
        for _ in range(KINDS):
            score_columns(np, columns).argmax()
        pass_s = (time.thread_time() - started_at) / KINDS
        small.append(f"| {number:,} | {_ms(identical)} | {_ms(distinct)} | {_ms(pass_s)} |")
    print(f"{options.count:,} tasks that ask for the same, ms of CPU; NumPy {np.__version__}\n")
    print("| nodes | scores + heap, columns | scores + heap, lists | whole decision |")
    print("|---|---|---|---|\n" + "\n".join(large))
    print("\na job of ten tasks, ms of CPU\n")
    print(
        "| nodes | decision, same ask | decision, another ask each | one pass of scores, columns |"
    )
    print("|---|---|---|---|\n" + "\n".join(small))


def _sizes(node: Node) -> Sizes:
    resources = node.node_resources
    assert resources is not None
    return Sizes(resources.cpu.cpu_shares, resources.memory.memory_mb, resources.disk.disk_mb)


def _ms(seconds: float) -> str:
    return f"{seconds * 1000:.2f}" if seconds < 0.01 else f"{seconds * 1000:.0f}"


if __name__ == "__main__":
    main()
