"""Run simulator seeds, as in `python -m nomadpy.simulator --seeds 1-300`, and print how to replay any that fail."""

import argparse
import asyncio
import concurrent.futures
import contextlib
import logging
import multiprocessing
import os
import statistics
import sys
from collections.abc import Sequence

import msgspec

from nomadpy.runtime import logs
from nomadpy.runtime.clock import SystemClock
from nomadpy.simulator.clock_jumps import run_clock_seed
from nomadpy.simulator.csi.fencing import run_fencing_seed
from nomadpy.simulator.csi.scenario import run_csi_seed
from nomadpy.simulator.disk_copies import run_disk_seed
from nomadpy.simulator.loop import START_NS
from nomadpy.simulator.replicas.scenario import run_replica_seed
from nomadpy.simulator.scenario import Verdict, run_seed
from nomadpy.simulator.sequences.simulated import run_sequence_seed

_STANDALONE = {
    "clocks": run_clock_seed,
    "csi": run_csi_seed,
    "disks": run_disk_seed,
    "fencing": run_fencing_seed,
    "replicas": run_replica_seed,
}
"""The scenarios that have their own workload and faults, by their option."""


class _Scenario(msgspec.Struct, frozen=True, kw_only=True):
    """The options that a worker process needs to run a seed."""

    servers: int
    clients: int | None
    trouble_s: float | None = msgspec.field(name="seconds")
    real_agents: bool
    claims: bool
    clocks: bool
    crowded: bool
    csi: bool
    disks: bool
    fencing: bool
    frameworks: bool
    graphs: bool
    kv: bool
    planners: bool
    releases: bool
    replicas: bool
    runs: bool
    sequences: bool
    subnets: bool
    updates: bool

    def run(self, seed: int) -> Verdict:
        if self.sequences:
            return run_sequence_seed(seed)
        options = msgspec.structs.asdict(self)
        del options["sequences"]
        for name, run in _STANDALONE.items():
            if options.pop(name):
                return run(
                    seed, servers=self.servers, clients=self.clients, trouble_s=self.trouble_s
                )
        return run_seed(seed, **options)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m nomadpy.simulator", description=__doc__)
    parser.add_argument("--seeds", default="1-20", help="a seed, or a range such as 1-300")
    parser.add_argument("--servers", type=int, default=3)
    parser.add_argument("--clients", type=int, help="default: 5, or 4 with real agents")
    parser.add_argument(
        "--seconds",
        type=float,
        help="virtual seconds of fault injection; default: 45, or 30 with real agents",
    )
    parser.add_argument(
        "--crowded",
        action="store_true",
        help="run every job type on too little capacity, with preemption",
    )
    parser.add_argument(
        "--frameworks", action="store_true", help="add frameworks that launch tasks on offers"
    )
    parser.add_argument("--planners", action="store_true", help="let followers plan")
    parser.add_argument(
        "--claims", action="store_true", help="add tenants that compete for ports and host names"
    )
    parser.add_argument(
        "--releases", action="store_true", help="add a stack whose releases must match what runs"
    )
    parser.add_argument(
        "--runs", action="store_true", help="add runs that must each have exactly one result"
    )
    parser.add_argument(
        "--subnets", action="store_true", help="add hosts that join and leave the cluster network"
    )
    parser.add_argument(
        "--csi", action="store_true", help="run only databases on CSI volumes, with real agents"
    )
    parser.add_argument(
        "--disks", action="store_true", help="only roll back, clone and migrate the hosts' disks"
    )
    parser.add_argument(
        "--fencing",
        action="store_true",
        help="run only fenced databases on shared storage, with real agents, pauses and clock drift",
    )
    parser.add_argument(
        "--replicas",
        action="store_true",
        help="run only a database on replicated host volumes, with moves and failovers",
    )
    parser.add_argument(
        "--sequences",
        action="store_true",
        help="run only a sequence of operations on one job, and check what its tasks experience",
    )
    parser.add_argument(
        "--clocks",
        action="store_true",
        help="run only jumps of the servers' clocks, by hours or years",
    )
    parser.add_argument("--kv", action="store_true", help="add KV transactions, sessions and locks")
    parser.add_argument(
        "--graphs",
        action="store_true",
        help="add job dependencies and dispatch queues",
    )
    parser.add_argument(
        "--updates",
        action="store_true",
        help="test deployments: canaries, failing versions, rollbacks and manual health",
    )
    parser.add_argument(
        "--agents",
        choices=("simulated", "real"),
        default="simulated",
        help="with real, nodes run the real client code against tasks that fail and hang",
    )
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, help="processes")
    levels = ("debug", "info", "warning", "error")
    parser.add_argument(
        "--log", choices=levels, help="the simulated agents' log level; default: error"
    )
    return parser


def _check(parser: argparse.ArgumentParser, options: argparse.Namespace) -> None:
    for name in ("servers", "jobs"):
        if getattr(options, name) < 1:
            parser.error(f"--{name} must be at least 1")
    real = options.agents == "real"
    if real and options.crowded:
        parser.error(
            "--crowded needs --agents simulated, because real agents have no devices or volumes in the simulator"
        )
    if options.updates and (real or options.crowded):
        parser.error("--updates cannot be combined with --crowded or --agents")
    if options.releases and real:
        parser.error("--releases needs --agents simulated")
    if options.frameworks and real:
        parser.error("--frameworks needs --agents simulated")
    others = (
        "claims",
        "crowded",
        "frameworks",
        "graphs",
        "kv",
        "planners",
        "releases",
        "runs",
        "subnets",
        "updates",
    )
    if options.csi and any(getattr(options, name) for name in others):
        parser.error("--csi cannot be combined with other workloads")
    if options.fencing and any(getattr(options, name) for name in (*others, "csi")):
        parser.error("--fencing cannot be combined with other workloads")
    scenarios = ("csi", "disks", "fencing", "replicas", "sequences")
    if options.clocks and (real or any(getattr(options, name) for name in (*others, *scenarios))):
        parser.error("--clocks cannot be combined with other workloads")
    not_with_disks = (*others, "csi", "fencing", "replicas")
    if options.disks and any(getattr(options, name) for name in not_with_disks):
        parser.error("--disks cannot be combined with other workloads")
    fixed = (*others, "csi", "disks", "fencing", "clients", "seconds")
    if options.sequences and (
        options.servers != 3 or any(getattr(options, name) for name in fixed)
    ):
        parser.error("--sequences cannot be combined with other workloads or cluster options")
    if options.graphs and real:
        parser.error("--graphs needs --agents simulated, because only those run its scripted tasks")


def main() -> int:
    """Run the seeds. The exit code reports whether all passed."""
    parser = _parser()
    options = parser.parse_args()
    _check(parser, options)
    real = options.agents == "real" or options.csi or options.fencing
    logs.configure(options.log or "error")
    if real and options.log is None:
        # Hanging tasks and failing drivers are expected in these simulations.
        logging.getLogger("nomadpy.agent").setLevel(logging.CRITICAL)
    for handler in logging.getLogger().handlers:
        handler.addFilter(_at_virtual_time)
    try:
        seeds = _seeds(options.seeds)
    except ValueError as error:
        parser.error(str(error))
    return _run_seeds(seeds, options, real=real)


def _run_seeds(seeds: Sequence[int], options: argparse.Namespace, *, real: bool) -> int:
    clock = SystemClock()
    started = clock.monotonic()
    scenario = msgspec.convert({**vars(options), "real_agents": real}, _Scenario)
    settled_s: list[float] = []
    bad = entries = acknowledged = evicted = restores = 0
    virtual_s = 0.0
    # The workers inherit the log settings and this module, which they could not import.
    fork = multiprocessing.get_context("fork")
    with concurrent.futures.ProcessPoolExecutor(options.jobs, fork) as pool:
        for verdict in pool.map(scenario.run, seeds):
            entries += verdict.entries
            acknowledged += verdict.acknowledged
            evicted += verdict.evicted
            restores += verdict.restores
            virtual_s += verdict.seconds
            if not verdict.violation:
                settled_s.append(verdict.settled_s)
            else:
                bad += 1
                print(f"seed {verdict.seed}: {verdict.violation}")
                print(f"  faults: {' '.join(verdict.faults)}")
                print(
                    f"  replay: python -m nomadpy.simulator --seeds {verdict.seed}{_replay_flags(options)} --log debug"
                )
    elapsed_s = clock.monotonic() - started
    print(
        f"{bad} bad of {len(seeds)} seeds; {acknowledged} writes acknowledged, {entries} entries applied, "
        f"{evicted} allocations evicted, {restores} restores, "
        f"{virtual_s:.0f} virtual seconds in {elapsed_s:.1f} s"
    )
    if len(settled_s) > 1 and not options.sequences:
        cuts = statistics.quantiles(settled_s, n=100, method="inclusive")
        print(
            "virtual seconds from the end of the faults until every job was as wanted: "
            f"median {cuts[49]:.0f}, 90 % {cuts[89]:.0f}, 99 % {cuts[98]:.0f}, longest {max(settled_s):.0f}"
        )
    return 1 if bad else 0


def _replay_flags(options: argparse.Namespace) -> str:
    """Return the flags needed to reproduce a seed's run."""
    flags = "" if options.servers == 3 else f" --servers {options.servers}"
    flags += "" if options.clients is None else f" --clients {options.clients}"
    flags += "" if options.seconds is None else f" --seconds {options.seconds:g}"
    flags += " --agents real" if options.agents == "real" else ""
    for name in (
        "claims",
        "clocks",
        "crowded",
        "csi",
        "disks",
        "fencing",
        "frameworks",
        "graphs",
        "kv",
        "planners",
        "releases",
        "replicas",
        "runs",
        "sequences",
        "subnets",
        "updates",
    ):
        flags += f" --{name}" if getattr(options, name) else ""
    return flags


def _at_virtual_time(record: logging.LogRecord) -> bool:
    """Stamp a log record with the virtual time."""
    with contextlib.suppress(RuntimeError):
        record.created = START_NS / 1e9 + asyncio.get_running_loop().time()
        record.msecs = record.created % 1 * 1000
    return True


def _seeds(text: str) -> range:
    """Parse "7" or "1-20". Raises ValueError if the range is empty."""
    first, dash, last = text.partition("-")
    if not first.isdecimal() or (dash and not last.isdecimal()):
        raise ValueError(f"--seeds must be one seed or FIRST-LAST, not {text!r}")
    seeds = range(int(first), int(last or first) + 1)
    if not seeds:
        raise ValueError(f"--seeds {text} is an empty range: the first seed is above the last")
    return seeds


if __name__ == "__main__":
    sys.exit(main())
