"""Measure GPU utilization as jobs from a trace arrive in random order until demand exceeds capacity.

The trace is openb (Alibaba, 2023): 1,213 nodes with 6,212 GPUs of several models, and 8,152 jobs that request no GPU, a
share of one, or up to eight. Download it from https://github.com/alibaba/clusterdata and pass its
`cluster-trace-gpu-v2023/csv` directory as `--trace`. Compare the results with Figure 9(a) of "Beware of Fragmentation"
(USENIX ATC 2023): GPUs allocated when demand reaches 100% (130%) of capacity, averaged over ten orderings. The real
scheduler runs in-process, and a job that does not fit is not retried.

    ./run bench fragmentation --trace PATH
    ./run bench fragmentation --trace PATH --jobs openb_pod_list_multigpu50.csv --seeds 1-3
"""

import argparse
import concurrent.futures
import multiprocessing
import random
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from bench.in_process import Cluster, one_group
from nomadpy.models.jobs.constraint import Constraint
from nomadpy.models.jobs.resources import RequestedDevice
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.simulator.nodes import simulated
from nomadpy.simulator.trace_files import read_rows

NODES = "openb_node_list_gpu_node.csv"
JOBS = "openb_pod_list_default.csv"
MARKS = (0.8, 0.9, 1.0, 1.1, 1.2, 1.3)
"""Requested GPUs, as a fraction of cluster capacity."""
SEEDS = "1-10"
"""The seeds used in docs/reference/benchmarks.md. Tuning used seeds from 101 up."""


class TraceJob(NamedTuple):
    """A job from the trace. milli: thousandths of each of its `gpus`. models: `A|B`, or "" for any."""

    cpu: int
    memory_mb: int
    gpus: int
    milli: int
    models: str

    def devices(self) -> list[RequestedDevice] | None:
        """Return the job's device requests."""
        if not self.gpus:
            return None
        constraints = (
            [
                Constraint(
                    l_target="${device.model}", operand="regexp", r_target=f"^({self.models})$"
                )
            ]
            if self.models
            else None
        )
        share = self.milli if self.milli < 1000 else None
        return [
            RequestedDevice(
                name="nvidia/gpu", count=self.gpus, share=share, constraints=constraints
            )
        ]


class Run(NamedTuple):
    """GPU utilization at each mark, and the numbers of submitted and placed jobs."""

    allocated: dict[float, float]
    arrived: int
    placed: int
    seconds: float


def read_jobs(path: Path) -> list[TraceJob]:
    """Return a trace file's jobs in order."""
    return [
        TraceJob(
            max(1, row.number("cpu_milli")),
            row.number("memory_mib"),
            row.number("num_gpu"),
            row.number("gpu_milli"),
            row.text("gpu_spec"),
        )
        for row in read_rows(path, ("cpu_milli", "memory_mib", "num_gpu", "gpu_milli"))
    ]


def arrivals(jobs: list[TraceJob], seed: int) -> Iterator[TraceJob]:
    """The jobs in random order, over and over."""
    rng = random.Random(seed)
    while True:
        order = list(jobs)
        rng.shuffle(order)
        yield from order


def fill(algorithm: str, trace: Path, jobs: str, seed: int) -> Run:
    """Run the benchmark once on a new cluster."""
    members = simulated(f"openb:{trace / NODES}", None, datacenter="dc1", entropy=SeededEntropy(1))
    total = 1000 * sum(
        len(group.instances or [])
        for node in members
        if node.node_resources
        for group in node.node_resources.devices or []
    )
    cluster = Cluster(members, algorithm)
    started_at = time.perf_counter()
    marks, allocated = list(MARKS), {}
    requested = used = placed = 0
    for number, request in enumerate(arrivals(read_jobs(trace / jobs), seed)):
        requested_milli = request.gpus * request.milli
        job = one_group(
            f"job-{number:05}",
            1,
            request.cpu,
            request.memory_mb,
            kind="batch",
            devices=request.devices(),
        )
        requested += requested_milli
        if not cluster.run(job).failed_tg_allocs:
            used += requested_milli
            placed += 1
        while marks and requested >= marks[0] * total:
            allocated[marks.pop(0)] = used / total
        if not marks:
            break
    cluster.check()
    return Run(allocated, number + 1, placed, time.perf_counter() - started_at)


def parse_seeds(text: str) -> list[int]:
    """Parse a list of ranges such as `1-3,7`."""
    seeds: list[int] = []
    for part in text.split(","):
        low, _, high = part.partition("-")
        seeds.extend(range(int(low), int(high or low) + 1))
    return seeds


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--trace", type=Path, required=True, help="folder with the trace's files")
    parser.add_argument("--jobs", default=JOBS, help="which of its lists of jobs")
    parser.add_argument("--algorithms", default="binpack")
    parser.add_argument("--seeds", default=SEEDS)
    parser.add_argument("--processes", type=int, default=2)
    parser.add_argument("--against", default="", help="not possible: it says why")
    options = parser.parse_args()
    if options.against:
        parser.error(
            "--against: many of the trace's jobs ask for a share of a device, which only this product's jobs can say, "
            "and another server would be given other work. What it does with whole tasks: ./run bench packing --against"
        )
    if not (options.trace / NODES).is_file():
        parser.error(f"{options.trace} has no {NODES}")

    seeds = parse_seeds(options.seeds)
    print(f"{options.jobs}, seeds {options.seeds}; GPUs allocated when so many were asked for\n")
    heads = " | ".join(f"{mark:.0%}" for mark in MARKS)
    print(f"| algorithm | {heads} | range at 100% | s a run | jobs/s |")
    print("|---|" + "---|" * (len(MARKS) + 3))
    fork = multiprocessing.get_context("fork")
    with concurrent.futures.ProcessPoolExecutor(options.processes, fork) as pool:
        for algorithm in options.algorithms.split(","):
            runs = list(
                pool.map(
                    fill,
                    [algorithm] * len(seeds),
                    [options.trace] * len(seeds),
                    [options.jobs] * len(seeds),
                    seeds,
                )
            )
            means = [sum(run.allocated[mark] for run in runs) / len(runs) for mark in MARKS]
            at_full_demand = [run.allocated[1.0] for run in runs]
            seconds = sum(run.seconds for run in runs)
            rate = sum(run.arrived for run in runs) / seconds
            cells = " | ".join(f"{mean:.2%}" for mean in means)
            print(
                f"| {algorithm} | {cells} | {min(at_full_demand):.2%}-{max(at_full_demand):.2%} |"
                f" {seconds / len(runs):.0f} | {rate:.0f} |",
                flush=True,
            )


if __name__ == "__main__":
    main()
