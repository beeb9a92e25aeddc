"""Count the function calls of the main request paths, so that a regression shows up on a noisy machine.

    ./run bench counts [PATH ...] [--servers 1|3] [--top N] [--save FILE] [--compare FILE] [--tolerance PERCENT]
    ./run bench counts --budgets [PATH ...] [--top N]

The servers run on virtual time (virtual_api.py), so the counts do not depend on the machine's load. They include calls of
built-in functions, each resumption of a coroutine, the work of all servers, and the background work that the operations
trigger. The benchmark's and the simulator's own functions are excluded. Counts show nothing about system calls, thread
handoffs, TLS or the cost of one call, and are comparable only on the same minor version of Python.

With --compare, the exit status is 1 if a path makes more calls than the tolerance allows. With --budgets, it is 1 if a
count exceeds its limit in budgets.toml. Without a PATH, that includes an idle host's modules and processes, and needs root.
"""

import argparse
import asyncio
import cProfile
import gc
import re
import sys
from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from types import CodeType

import msgspec

from bench import budgets, idle_host
from bench.counted_paths import PATHS, CountedPath, Operation
from bench.virtual_api import virtual_cluster
from nomadpy.runtime import logs
from nomadpy.simulator import loop

WARMUP_OPERATIONS = 64
OPERATIONS = 256
TOLERANCE_PERCENT = 3.0
_SETTLE_S = 2.0
"""Virtual time for deferred work, such as recording job health."""
_HARNESS = ("bench/", "nomadpy/simulator/", "tests/")
_LOOP_ITERATION = "asyncio/base_events.py:BaseEventLoop._run_once"
_PYTHON = f"{sys.version_info.major}.{sys.version_info.minor}"


class Count(msgspec.Struct, frozen=True):
    """Averages per operation. `functions` has the calls of each function."""

    calls: float
    loop_iterations: float
    log_entries: float
    functions: dict[str, float]


class Results(msgspec.Struct, frozen=True):
    """The contents of a saved file."""

    python: str
    servers: int
    paths: dict[str, Count]


async def count(path: CountedPath, servers: int) -> Count:
    """Run one path on a new cluster."""
    async with virtual_cluster(servers) as cluster:
        total = WARMUP_OPERATIONS + OPERATIONS
        clients = await path.prepare(cluster, total)
        await _perform(clients, range(WARMUP_OPERATIONS))
        store = cluster.world.leader.store
        first_index = store.index
        # Otherwise, the finalizers of an earlier path's cluster would be counted.
        gc.collect()
        with cProfile.Profile() as profile:
            await _perform(clients, range(WARMUP_OPERATIONS, total))
        entries = store.index - first_index
    calls = _calls_by_function(profile)
    return Count(
        calls=calls.total() / OPERATIONS,
        loop_iterations=calls[_LOOP_ITERATION] / OPERATIONS,
        log_entries=entries / OPERATIONS,
        functions={name: number / OPERATIONS for name, number in calls.most_common() if number},
    )


async def _perform(clients: list[Operation], numbers: Iterable[int]) -> None:
    remaining = iter(numbers)

    async def work(operation: Operation) -> None:
        for number in remaining:
            await operation(number)

    await asyncio.gather(*map(work, clients))
    await asyncio.sleep(_SETTLE_S)


def _calls_by_function(profile: cProfile.Profile) -> Counter[str]:
    calls: Counter[str] = Counter()
    for entry in profile.getstats():
        name = _name(entry.code)
        if not name.startswith(_HARNESS):
            calls[name] += entry.callcount
            continue
        for callee in entry.calls or ():
            if isinstance(callee.code, str):
                calls[_name(callee.code)] -= callee.callcount
    return calls


def _name(code: CodeType | str) -> str:
    """Return a name that does not depend on line numbers, addresses or the checkout's location."""
    if isinstance(code, str):
        return re.sub(r" at 0x[0-9a-f]+", "", code)
    file = re.sub(r"^.*/(site-packages|python3\.\d+)/", "", code.co_filename)
    return f"{file.removeprefix(f'{Path(__file__).parents[1]}/')}:{code.co_qualname}"


def regressions(results: Results, baseline: Results, tolerance_percent: float) -> list[str]:
    """Return the paths that make more calls than the tolerance allows."""
    return [
        name
        for name, now in results.paths.items()
        if now.calls > baseline.paths[name].calls * (1 + tolerance_percent / 100)
    ]


def _print_table(results: Results, baseline: Results | None) -> None:
    heads = ["path", "operation", "calls", "loop iterations", "log entries"]
    heads += ["saved calls", "change"] if baseline else []
    print(f"| {' | '.join(heads)} |\n|{'---|' * len(heads)}")
    for name, now in results.paths.items():
        cells = [name, PATHS[name].description, f"{now.calls:,.0f}"]
        cells += [f"{now.loop_iterations:.1f}", f"{now.log_entries:.2f}"]
        if baseline:
            before = baseline.paths[name].calls
            cells += [f"{before:,.0f}", f"{now.calls / before - 1:+.1%}"]
        print(f"| {' | '.join(cells)} |")


def _print_functions(name: str, now: Count, before: Count | None, limit: int) -> None:
    calls = dict(now.functions)
    for function, number in before.functions.items() if before else ():
        calls[function] = calls.get(function, 0) - number
    print(f"\n{name}: {'largest changes in ' if before else ''}calls per operation")
    for function, number in sorted(calls.items(), key=lambda item: -abs(item[1]))[:limit]:
        if abs(number) >= 0.05:
            print(f"{number:{'+' if before else ''}10.1f}  {function}")


def _load_baseline(file: Path, servers: int, names: list[str]) -> Results:
    """Raises ValueError if the file cannot be compared with this run."""
    try:
        saved = msgspec.json.decode(file.read_bytes(), type=Results)
    except (OSError, msgspec.DecodeError) as error:
        raise ValueError(f"cannot read {file}: {error}") from error
    if (saved.python, saved.servers) != (_PYTHON, servers):
        raise ValueError(
            f"{file} is from Python {saved.python} with --servers {saved.servers}, but this run "
            f"uses Python {_PYTHON} with --servers {servers}"
        )
    if missing := [name for name in names if name not in saved.paths]:
        raise ValueError(f"{file} has no counts for {', '.join(missing)}")
    return saved


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("paths", nargs="*", metavar="PATH", help=f"any of {', '.join(PATHS)}")
    parser.add_argument("--servers", type=int, default=1, choices=(1, 3))
    parser.add_argument("--top", type=int, default=0, metavar="N", help="list N functions per path")
    parser.add_argument("--save", type=Path, metavar="FILE", help="write the counts as JSON")
    parser.add_argument("--compare", type=Path, metavar="FILE", help="compare with saved counts")
    parser.add_argument(
        "--tolerance",
        type=float,
        default=TOLERANCE_PERCENT,
        metavar="PERCENT",
        help="the allowed increase in calls (default: %(default)g)",
    )
    parser.add_argument("--budgets", action="store_true", help="check the limits in budgets.toml")
    options = parser.parse_args()
    if options.budgets and (options.servers != 1 or options.save or options.compare):
        parser.error("--budgets cannot be combined with --servers, --save or --compare")
    names = options.paths or list(PATHS)
    if unknown := [name for name in names if name not in PATHS]:
        parser.error(f"unknown path {unknown[0]!r}; choose from {', '.join(PATHS)}")
    try:
        baseline = options.compare and _load_baseline(options.compare, options.servers, names)
    except ValueError as error:
        parser.error(f"{error}; record a new file with --save")

    logs.configure("error", as_json=False)
    counts = {name: _count_on_virtual_time(PATHS[name], options.servers) for name in names}
    if options.budgets:
        _check_budgets(counts, {} if options.paths else idle_host.measure(), options.top)
        return
    results = Results(_PYTHON, options.servers, counts)
    _print_table(results, baseline)
    if options.save:
        options.save.write_bytes(msgspec.json.format(msgspec.json.encode(results)) + b"\n")
    failed = regressions(results, baseline, options.tolerance) if baseline else []
    for name in names if options.top else failed:
        before = baseline.paths[name] if baseline else None
        _print_functions(name, counts[name], before, options.top or 10)
    if failed:
        raise SystemExit(f"\nCalls rose by more than {options.tolerance:g}%: {', '.join(failed)}")


def _check_budgets(counts: dict[str, Count], host: dict[str, list[str]], top: int) -> None:
    calls = {f"calls.{name}": budgets.own_calls(now.functions) for name, now in counts.items()}
    errors = budgets.check(calls | {name: len(items) for name, items in host.items()})
    if top:
        for name, now in counts.items():
            _print_functions(name, now, None, top)
        for name, items in host.items():
            print(f"\n{name}:", *items, sep="\n  ")
    if errors:
        raise SystemExit("\n".join(errors))


def _count_on_virtual_time(path: CountedPath, servers: int) -> Count:
    return loop.run(lambda: count(path, servers))


if __name__ == "__main__":
    main()
