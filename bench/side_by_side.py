"""Run the same work on another orchestrator and on nomadpy, and print both results and their ratio.

    ./run bench side_by_side [PART ...] [--servers 1|3] [--rounds N] [--plain] [--baseline NOMADPY]

Parts that compare with Nomad, which run by default:
  writes         variable writes with 1 and 64 clients
  registrations  job registrations from 16 clients, with scheduling paused
  small-jobs     jobs of 10 allocations from 16 clients onto simulated nodes, and the servers' memory afterward
  reads          four kinds of reads per second of server CPU time; includes small-jobs
  large-job      one large job; includes small-jobs
  tasks          a dev agent's startup, task starts and per-task overhead; exec and docker need root
  idle           the startup and idle cost of a server, and of a client with and without tasks

Parts that compare with other orchestrators:
  swarm          one host with containers, set up and driven by each product's CLI; needs root
  kubernetes     small-jobs and large-job on a Kubernetes control plane; needs --kubernetes-bin

See bench/README.md for the method.
"""

import argparse
import functools
import os
import shutil
import sys
from collections.abc import Callable, Iterable, Iterator

from bench import comparison, host_work, interrupt, kubernetes, server_work, task_work
from bench.comparison import Measurement
from bench.products import Product
from bench.start import nomadpy
from nomadpy.demo.dockerd import DockerUnavailableError
from tests.compare.programs import VERSION, NomadUnavailableError, find_nomad

PARTS = (*server_work.PARTS, "tasks", "idle")
PEER_PARTS = ("swarm", "kubernetes")

Work = Callable[[Product], Iterable[Measurement]]


def compare(work: Work, other: Product, ours: Product, rounds: int) -> str:
    """Return the table. The products alternate going first, so that a drift in load affects both alike."""
    results: dict[Product, list[Measurement]] = {other: [], ours: []}
    for number in range(rounds):
        for product in (other, ours) if number % 2 else (ours, other):
            print(f"Round {number + 1} of {rounds}: {product.name}", file=sys.stderr)
            results[product] += work(product)
    return comparison.table(other.name, results[other], results[ours])


def _sections(options: argparse.Namespace) -> Iterator[tuple[str, Work, Product]]:
    """Yield each table's title, its work, and the product to compare with."""
    baseline = Product("baseline", options.baseline) if options.baseline else None
    sizes = server_work.Sizes(
        options.servers,
        options.seconds,
        options.nodes,
        options.jobs,
        options.large_job,
        secure=not options.plain,
    )
    task_sizes = task_work.Sizes(options.drivers, options.tasks, options.idle_seconds)
    if parts := [part for part in options.parts if part in server_work.PARTS]:
        security = ", TLS and ACLs" if sizes.secure else " and no TLS or ACLs"
        title = f"Servers: {sizes.servers}, with durable logs{security}; requests go to the leader"
        work: Work = functools.partial(server_work.measure, parts=parts, sizes=sizes)
        yield title, work, baseline or _nomad()
    if "tasks" in options.parts:
        work = functools.partial(task_work.measure_tasks, sizes=task_sizes)
        yield "Tasks on a dev agent", work, baseline or _nomad()
    if "idle" in options.parts:
        work = functools.partial(task_work.measure_idle, sizes=task_sizes)
        yield "One server and one client", work, baseline or _nomad()
    if "swarm" in options.parts:
        work = functools.partial(host_work.measure, sizes=task_sizes)
        yield "One host with containers", work, baseline or host_work.SWARM
    if "kubernetes" in options.parts:
        work = functools.partial(kubernetes.measure, sizes=sizes)
        peer = Product(kubernetes.NAME, options.kubernetes_bin)
        yield "Control planes with TLS and access control", work, peer


def _nomad() -> Product:
    return Product(f"Nomad {VERSION}", find_nomad(), is_nomad=True)


def _executable(path: str) -> str:
    if resolved := shutil.which(path):
        return os.path.abspath(resolved)
    raise argparse.ArgumentTypeError(f"{path} is not an executable file")


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    server, task = server_work.Sizes(), task_work.Sizes()
    parser.add_argument("parts", nargs="*", metavar="PART", help="default: those for Nomad")
    parser.add_argument("--servers", type=int, default=server.servers, choices=(1, 3))
    parser.add_argument(
        "--baseline",
        type=_executable,
        metavar="NOMADPY",
        help="compare with this nomadpy executable instead of Nomad or Swarm",
    )
    parser.add_argument("--plain", action="store_true", help="run servers without TLS and ACLs")
    parser.add_argument(
        "--kubernetes-bin",
        type=os.path.abspath,
        metavar="DIR",
        help=f"the directory of {', '.join(kubernetes.PROGRAMS)}",
    )
    parser.add_argument(
        "--drivers",
        type=lambda text: tuple(text.split(",")),
        default=task.drivers,
        help=f"default: {','.join(task.drivers)}",
    )
    for name, default, meaning in (
        ("rounds", 1, "repetitions, of which the median is reported"),
        (
            "seconds",
            server.seconds,
            "duration of each write test; reads take 75%% of it",
        ),
        ("nodes", server.nodes, "simulated nodes"),
        ("jobs", server.jobs, "small jobs"),
        ("large-job", server.large_job, "allocations of the large job; peers get 30%% of them"),
        ("tasks", task.tasks, "raw_exec tasks; the other drivers and swarm start a fifth as many"),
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
        ("part", options.parts, (*PARTS, *PEER_PARTS)),
        ("driver", options.drivers, task_work.DRIVERS),
    ):
        if unknown := [name for name in chosen if name not in known]:
            parser.error(f"unknown {kind} {unknown[0]!r}; choose from {', '.join(known)}")
    for name, value in vars(options).items():
        if type(value) in (int, float) and value <= 0:
            parser.error(f"--{name.replace('_', '-')} must be positive, not {value}")
    if options.tasks < 2:
        parser.error("--tasks must be at least 2, because a single task is measured separately")
    for problem in _unmet_requirements(options):
        parser.error(problem)
    return options


def _unmet_requirements(options: argparse.Namespace) -> Iterator[str]:
    is_root = os.geteuid() == 0
    if "tasks" in options.parts and not is_root and options.drivers != ("raw_exec",):
        yield "exec and docker need root; run as root, or pass --drivers raw_exec"
    if "swarm" in options.parts and not (is_root and shutil.which("dockerd")):
        yield "swarm needs root and dockerd (Debian: docker.io)"
    if any(part in server_work.WRK_PARTS for part in options.parts) and not shutil.which("wrk"):
        yield "wrk is not installed (Debian: wrk)"
    if "kubernetes" in options.parts:
        if options.plain or options.baseline or options.servers != 1:
            yield "kubernetes cannot be combined with --plain, --baseline or --servers"
        for program in kubernetes.PROGRAMS:
            if not shutil.which(program, path=options.kubernetes_bin or ""):
                yield (
                    f"--kubernetes-bin must be a directory with {program}; run `micromamba create "
                    "-p PREFIX -c conda-forge kubernetes-server etcd` and pass PREFIX/bin"
                )


def main() -> None:
    interrupt.install_handlers()
    options = _parse_options()
    ours = Product("nomadpy", nomadpy())
    try:
        print(f"{os.cpu_count()} CPUs; load average {os.getloadavg()[0]:.1f} at the start")
        for title, work, other in _sections(options):
            print(f"\n{title}\n\n{compare(work, other, ours, options.rounds)}", flush=True)
    except (NomadUnavailableError, DockerUnavailableError, TimeoutError) as error:
        raise SystemExit(f"Error: {error}") from error


if __name__ == "__main__":
    main()
