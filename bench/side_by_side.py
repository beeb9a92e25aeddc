"""Run the same work on a real Nomad and on nomadpy, and print both results and their ratio.

    ./run bench side_by_side [PART ...] [--servers 1|3] [--rounds N] [--baseline NOMADPY]

Parts:
  writes      variable writes with 1 and 64 clients
  small-jobs  jobs of 10 allocations from 16 clients onto simulated nodes, and the servers' memory afterward
  reads       four kinds of reads per second of server CPU time; includes small-jobs
  large-job   one large job; includes small-jobs
  tasks       a dev agent's startup, task starts and per-task overhead; exec and docker need root
  idle        the startup and idle cost of a server, and of a client with and without tasks

See bench/README.md for the method.
"""

from __future__ import annotations

import argparse
import functools
import os
import shutil
import sys
from collections.abc import Callable, Iterable

from bench import comparison, interrupt, server_work, task_work
from bench.comparison import Measurement
from bench.products import Product
from bench.start import nomadpy
from nomadpy.demo.dockerd import DockerUnavailableError
from tests.compare.programs import VERSION, NomadUnavailableError, find_nomad

PARTS = (*server_work.PARTS, "tasks", "idle")

Work = Callable[[Product], Iterable[Measurement]]


def compare(work: Work, other: Product, ours: Product, rounds: int) -> str:
    """Return the table. The products alternate going first, so that a drift in load affects both alike."""
    results: dict[Product, list[Measurement]] = {other: [], ours: []}
    for number in range(rounds):
        for product in (other, ours) if number % 2 else (ours, other):
            print(f"Round {number + 1} of {rounds}: {product.name}", file=sys.stderr)
            results[product] += work(product)
    return comparison.table(other.name, results[other], results[ours])


def _sections(options: argparse.Namespace) -> dict[str, Work]:
    sections: dict[str, Work] = {}
    if parts := [part for part in options.parts if part in server_work.PARTS]:
        sizes = server_work.Sizes(
            options.servers, options.seconds, options.nodes, options.jobs, options.large_job
        )
        title = f"Servers: {sizes.servers}, with durable logs and no TLS; requests go to the leader"
        sections[title] = functools.partial(server_work.measure, parts=parts, sizes=sizes)
    task_sizes = task_work.Sizes(options.drivers, options.tasks, options.idle_seconds)
    if "tasks" in options.parts:
        sections["Tasks on a dev agent"] = functools.partial(
            task_work.measure_tasks, sizes=task_sizes
        )
    if "idle" in options.parts:
        sections["One server and one client"] = functools.partial(
            task_work.measure_idle, sizes=task_sizes
        )
    return sections


def _executable(path: str) -> str:
    if resolved := shutil.which(path):
        return os.path.abspath(resolved)
    raise argparse.ArgumentTypeError(f"{path} is not an executable file")


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    server, task = server_work.Sizes(), task_work.Sizes()
    parser.add_argument("parts", nargs="*", metavar="PART", help="default: all")
    parser.add_argument("--servers", type=int, default=server.servers, choices=(1, 3))
    parser.add_argument(
        "--baseline",
        type=_executable,
        metavar="NOMADPY",
        help="compare with this nomadpy executable instead of Nomad",
    )
    parser.add_argument(
        "--drivers",
        type=lambda text: tuple(text.split(",")),
        default=task.drivers,
        help=f"default: {','.join(task.drivers)}",
    )
    for name, default, meaning in (
        ("rounds", 1, "repetitions, of which the median is reported"),
        ("seconds", server.seconds, "duration of each write test; reads take 75%% of it"),
        ("nodes", server.nodes, "simulated nodes"),
        ("jobs", server.jobs, "small jobs"),
        ("large-job", server.large_job, "allocations of the large job; Nomad gets 30%% of them"),
        ("tasks", task.tasks, "raw_exec tasks; the other drivers start a fifth as many"),
        ("idle-seconds", task.idle_s, "duration of each idle measurement"),
    ):
        text = f"{meaning} (default: {default:g})"
        parser.add_argument(
            f"--{name}", type=type(default), default=default, metavar="N", help=text
        )
    return parser


def _parse_options() -> argparse.Namespace:
    parser = _parser()
    options = parser.parse_args()
    options.parts = options.parts or PARTS
    for kind, chosen, known in (
        ("part", options.parts, PARTS),
        ("driver", options.drivers, task_work.DRIVERS),
    ):
        if unknown := [name for name in chosen if name not in known]:
            parser.error(f"unknown {kind} {unknown[0]!r}; choose from {', '.join(known)}")
    for name, value in vars(options).items():
        if isinstance(value, int | float) and value <= 0:
            parser.error(f"--{name.replace('_', '-')} must be positive, not {value}")
    if options.tasks < 2:
        parser.error("--tasks must be at least 2, because a single task is measured separately")
    if "tasks" in options.parts and os.geteuid() != 0 and options.drivers != ("raw_exec",):
        parser.error("exec and docker need root; run as root, or pass --drivers raw_exec")
    return options


def main() -> None:
    interrupt.install_handlers()
    options = _parse_options()
    ours = Product("nomadpy", nomadpy())
    try:
        if options.baseline:
            other = Product("baseline", options.baseline)
        else:
            other = Product(f"Nomad {VERSION}", find_nomad(), is_nomad=True)
        print(f"{os.cpu_count()} CPUs; load average {os.getloadavg()[0]:.1f} at the start")
        for title, work in _sections(options).items():
            print(f"\n{title}\n\n{compare(work, other, ours, options.rounds)}", flush=True)
    except (NomadUnavailableError, DockerUnavailableError, TimeoutError) as error:
        raise SystemExit(f"Error: {error}") from error


if __name__ == "__main__":
    main()
