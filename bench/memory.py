"""What an allocation costs in a server's state: memory, and the time and size of snapshots.

    ./run bench memory [--nodes 500] [--jobs 100] [--count 200] [--shape big]

One state machine applies encoded entries, as a follower does. The real scheduler makes the plans, and the reports have the
three events of a real agent's started task. Memory is what Python has allocated (tracemalloc), indexes included.
"""

import argparse
import gc
import time
import tracemalloc

from bench.in_process import START_NS, Cluster, one_group
from nomadpy.agent.runner import events
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.fsm import commands, formats
from nomadpy.fsm.apply import StateMachine
from nomadpy.fsm.codec import EntryCodec
from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import Allocation, TaskState
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.simulator.nodes import simulated
from nomadpy.state.engine.store import StateStore


def _encoded(command: commands.Command) -> bytes:
    return EntryCodec(SCHEMA).encode(commands.Entry(command=command, now_ns=START_NS))


def _report(allocs: list[Allocation]) -> bytes:
    reports = []
    for now_ns, alloc in enumerate(allocs, START_NS):
        task_events = [
            events.received(now_ns),
            events.setup(now_ns, "Building Task Directory"),
            events.started(now_ns),
        ]
        task = TaskState(state="running", started_at=gotime.from_ns(now_ns), events=task_events)
        reports.append(
            Allocation(
                id=alloc.id,
                client_status="running",
                client_description="Tasks are running",
                task_states={"task": task},
            )
        )
    return _encoded(commands.AllocClientUpdate(allocs=reports))


def _entries(options: argparse.Namespace) -> tuple[list[bytes], list[bytes], list[bytes]]:
    """The entries that register nodes and jobs, the plans, and the reports."""
    nodes = simulated(options.shape, options.nodes, datacenter="dc1", entropy=SeededEntropy(2))
    jobs = [one_group(f"job-{number}", options.count, 10, 10) for number in range(options.jobs)]
    cluster = Cluster(nodes, "binpack")
    plans = [plan for job in jobs if (plan := cluster.run(job).plan)]
    first: list[commands.Command] = [
        commands.ClusterMetadataSet(cluster_id="bench", log_format=formats.HIGHEST),
        *(commands.NodeRegister(node=node) for node in nodes),
        *(commands.JobRegister(job=job) for job in jobs),
    ]
    return (
        list(map(_encoded, first)),
        [_encoded(commands.PlanResults(plans=[plan])) for plan in plans],
        [_report(plan.placements) for plan in plans],
    )


def _apply(machine: StateMachine, entries: list[bytes]) -> None:
    for data in entries:
        result = machine.apply(machine.store.index + 1, data)
        assert isinstance(result, commands.Applied), result


def _snapshot(machine: StateMachine, label: str, allocs: int) -> None:
    started_at = time.process_time()
    size = sum(map(len, machine.snapshot()()))
    print(
        f"{label}: {(time.process_time() - started_at) * 1000:,.0f} ms of CPU, {size // allocs:,} bytes an allocation"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    for name, default in (("nodes", 500), ("jobs", 100), ("count", 200)):
        parser.add_argument(f"--{name}", type=int, default=default)
    parser.add_argument("--shape", default="big")
    first, plans, reports = _entries(parser.parse_args())
    machine = StateMachine(StateStore(SCHEMA))
    _apply(machine, first)
    tracemalloc.start()
    for label, entries in (("placed", plans), ("running", reports)):
        _apply(machine, entries)
        gc.collect()
        allocs = len(machine.store.snapshot().tables["allocs"])
        print(f"{allocs:,} {label}: {tracemalloc.get_traced_memory()[0] // allocs:,} bytes each")
    tracemalloc.stop()
    _snapshot(machine, "first snapshot", allocs)
    _apply(machine, reports[::100])
    _snapshot(machine, "the next, after one job in 100 changed", allocs)


if __name__ == "__main__":
    main()
