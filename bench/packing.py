"""Measure cluster utilization at the first placement failure, and the nodes used until then.

A fixed mix of jobs with one to eight tasks fills nodes of four shapes. The lower bound is the fewest nodes that could
hold the placed work, largest first. The real scheduler runs in-process. `--against` sends the same jobs to another
server over plain HTTP, using only fields that Nomad supports.

./run bench packing
./run bench packing --algorithms binpack,balanced --seeds 11,21,22 --against http://127.0.0.1:4646
"""

import argparse
import json
import random
import time
import urllib.request
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from bench import interrupt
from bench.in_process import Cluster, one_group
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.simulator.nodes import simulated

AGAINST_HELP = """\
The other server must have empty nodes of its own, as many and of the same shape for figures that compare: nothing is
started for it. It packs as it is configured to. For a server of ours:

    nomadpy simulate nodes -count 300 -shape hetero -mode static -address HOST:4647

They must have the driver that tasks ask for (--against-driver). Its jobs are purged after each seed.
"""

COLLECT_S = 120.0

MIX = (
    (100, 256, 30),
    (250, 512, 20),
    (500, 1024, 15),
    (500, 2048, 10),
    (1000, 4096, 8),
    (2000, 2048, 5),
    (2000, 8192, 5),
    (3500, 7168, 4),
    (6000, 24576, 3),
)
"""MHz, MiB and weight. The overall CPU-to-memory ratio matches that of the nodes."""
MAX_TASKS = 8
MARKS = (0.3, 0.5, 0.7, 0.8)
SEEDS = (11, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30)
"""The seeds used in docs/reference/benchmarks.md. Tuning used seeds from 101 up."""

Usage = dict[str, tuple[int, int]]
"""Allocated MHz and MiB by node."""


class Results(NamedTuple):
    """Utilization at the first failure, and (nodes used, lower bound) at each mark reached."""

    cpu: float
    memory: float
    nodes: dict[float, tuple[int, int]]
    seconds: float


def job_sizes(seed: int) -> Iterator[tuple[int, int, int]]:
    """Yield the MHz, MiB and task count of an endless series of jobs."""
    rng = random.Random(seed)
    shapes, weights = [(cpu, memory) for cpu, memory, _ in MIX], [weight for *_, weight in MIX]
    while True:
        cpu, memory = rng.choices(shapes, weights)[0]
        yield cpu, memory, rng.randint(1, MAX_TASKS)


def fill(
    capacity: Usage,
    seed: int,
    place: Callable[[str, int, int, int], bool],
    used: Callable[[], Usage],
) -> Results:
    """place: registers a job and returns whether it was fully placed. used: returns the nodes' current usage."""
    started_at = time.perf_counter()
    total = [sum(sizes) for sizes in zip(*capacity.values(), strict=True)]
    requested = [0, 0]
    marks, reached = list(MARKS), {}
    for number, (cpu, memory, count) in enumerate(job_sizes(seed)):
        if not place(f"pack-{seed}-{number:05}", count, cpu, memory):
            break
        requested[0] += cpu * count
        requested[1] += memory * count
        if marks and max(requested[0] / total[0], requested[1] / total[1]) >= marks[0]:
            reached[marks.pop(0)] = (len(used()), lower_bound(capacity, requested))
    allocated = [sum(sizes) for sizes in zip(*used().values(), strict=True)]
    return Results(
        allocated[0] / total[0], allocated[1] / total[1], reached, time.perf_counter() - started_at
    )


def lower_bound(capacity: Usage, requested: list[int]) -> int:
    """Return the fewest nodes with enough total capacity in the limiting dimension."""
    bound = 0
    for dimension, need in enumerate(requested):
        covered = nodes = 0
        for size in sorted((sizes[dimension] for sizes in capacity.values()), reverse=True):
            if covered >= need:
                break
            covered += size
            nodes += 1
        bound = max(bound, nodes)
    return bound


def in_process(algorithm: str, seed: int, number: int, kind: str) -> Results:
    """Run the benchmark once on a new cluster."""
    members = simulated("hetero", number, datacenter="dc1", entropy=SeededEntropy(1))
    capacity = {
        node.id: (node.node_resources.cpu.cpu_shares, node.node_resources.memory.memory_mb)
        for node in members
        if node.node_resources
    }
    cluster = Cluster(members, algorithm)

    def place(job_id: str, count: int, cpu: int, memory: int) -> bool:
        decision = cluster.run(one_group(job_id, count, cpu, memory, kind=kind))
        return not decision.failed_tg_allocs

    def used() -> Usage:
        rows = {node_id: cluster.table.row(node_id) for node_id in capacity}
        return {name: (row.cpu, row.memory_mb) for name, row in rows.items() if row and row.count}

    results = fill(capacity, seed, place, used)
    cluster.check()
    return results


def send_request(base: str, method: str, path: str, body: object = None) -> Any:
    """Send an HTTP request."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"{base}{path}", data, method=method)
    with urllib.request.urlopen(request, timeout=120) as response:
        text = response.read()
    # Some Nomad responses have no body.
    return json.loads(text) if text else None


def over_http(base: str, seed: int, kind: str, driver: str) -> Results:
    """Run the benchmark once on a server with empty nodes, and purge the jobs afterward."""
    capacity = {}
    for node in send_request(base, "GET", "/v1/nodes?resources=true"):
        if node["Status"] != "ready":
            continue
        resources = node["NodeResources"]
        capacity[node["ID"]] = (resources["Cpu"]["CpuShares"], resources["Memory"]["MemoryMB"])
    registered: list[str] = []

    def place(job_id: str, count: int, cpu: int, memory: int) -> bool:
        task = {
            "Name": "task",
            "Driver": driver,
            "Config": {"command": "/bin/sleep", "args": ["3600"]},
            "Resources": {"CPU": cpu, "MemoryMB": memory},
            "LogConfig": {"MaxFiles": 1, "MaxFileSizeMB": 1},
        }
        group = {"Name": "group", "Count": count, "EphemeralDisk": {"SizeMB": 10}, "Tasks": [task]}
        job = {"ID": job_id, "Type": kind, "Datacenters": ["*"], "TaskGroups": [group]}
        evaluation = send_request(base, "PUT", "/v1/jobs", {"Job": job})["EvalID"]
        registered.append(job_id)
        while True:
            result = send_request(base, "GET", f"/v1/evaluation/{evaluation}")
            if result["Status"] in ("complete", "failed", "canceled", "blocked"):
                return not result.get("FailedTGAllocs")
            time.sleep(0.002)

    def used() -> Usage:
        allocated: Usage = {}
        for alloc in send_request(base, "GET", "/v1/allocations?resources=true"):
            if alloc["DesiredStatus"] != "run":
                continue
            cpu, memory = allocated.get(alloc["NodeID"], (0, 0))
            for task in alloc["AllocatedResources"]["Tasks"].values():
                cpu += task["Cpu"]["CpuShares"]
                memory += task["Memory"]["MemoryMB"]
            allocated[alloc["NodeID"]] = cpu, memory
        return allocated

    try:
        return fill(capacity, seed, place, used)
    finally:
        for job_id in registered:
            send_request(base, "DELETE", f"/v1/job/{job_id}?purge=true")
        end = time.monotonic() + COLLECT_S
        while any(
            alloc["JobID"] in registered for alloc in send_request(base, "GET", "/v1/allocations")
        ):
            if time.monotonic() > end:
                raise RuntimeError(f"{base} still has allocations of jobs that were purged")
            send_request(base, "PUT", "/v1/system/gc", {})
            time.sleep(0.5)


def row(name: str, runs: dict[int, Results]) -> str:
    """Format a table row: the first seed's result, then the mean of the others."""
    first, *others = runs.values()
    cells = [f"{first.cpu:.1%} / {first.memory:.1%}"]
    cells.append(
        f"{sum(run.cpu for run in others) / len(others):.1%} / {sum(run.memory for run in others) / len(others):.1%}"
        f" ({min(run.cpu for run in others):.1%}-{max(run.cpu for run in others):.1%})"
        if others
        else "-"
    )
    for mark in MARKS:
        reached = [run.nodes[mark] for run in runs.values() if mark in run.nodes]
        baseline = first.nodes.get(mark)
        cells.append(
            f"{baseline[0]} ({baseline[1]}); {sum(counts[0] for counts in reached) / len(reached):.0f}"
            if baseline
            else "-"
        )
    cells.append(f"{sum(run.seconds for run in runs.values()) / len(runs):.1f}")
    return f"| {name} | " + " | ".join(cells) + " |"


def main() -> None:
    interrupt.install_handlers()
    parser = argparse.ArgumentParser(
        description=(__doc__ or "").splitlines()[0],
        epilog=AGAINST_HELP,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--nodes", type=int, default=300)
    parser.add_argument("--kind", default="service", choices=("service", "batch"))
    parser.add_argument("--algorithms", default="binpack,spread,balanced")
    parser.add_argument("--seeds", default=",".join(map(str, SEEDS)))
    parser.add_argument("--against", default="", help="another server's http://HOST:PORT")
    parser.add_argument("--against-driver", default="raw_exec", help="the driver its nodes have")
    options = parser.parse_args()
    if options.against and not options.against.startswith("http://"):
        parser.error("--against takes http://HOST:PORT")

    seeds = [int(text) for text in options.seeds.split(",")]
    print(f"{options.nodes} nodes of shape hetero, {options.kind} jobs, seeds {options.seeds}\n")
    marks = " | ".join(f"nodes at {mark:.0%}" for mark in MARKS)
    print(
        f"| algorithm | first failure, CPU / memory, seed {seeds[0]} | mean of the others (range) | {marks} | s |"
    )
    print("|---|---|---|" + "---|" * (len(MARKS) + 1))
    for algorithm in filter(None, options.algorithms.split(",")):
        runs = {seed: in_process(algorithm, seed, options.nodes, options.kind) for seed in seeds}
        print(row(algorithm, runs), flush=True)
    if options.against:
        base = options.against.rstrip("/")
        driver = options.against_driver
        print(row(base, {seed: over_http(base, seed, options.kind, driver) for seed in seeds}))
    print("\nnodes: of the first seed (in brackets the lower bound); mean of all seeds")


if __name__ == "__main__":
    main()
