"""Measure the server's cost for each object kind, at a typical count and at 10x that.

./run bench kinds [--only TEXT]

Each kind gets a new server. One object is written, and copies of its row are loaded like a restored snapshot. Results
are milliseconds of server CPU time; short steps are the median of five.

node sync: what one client fetches after the write, for its proxy, DNS server and cluster network.
search: a prefix search and lists by prefix and namespace, all without matches.
duties: starting the leader duties and one garbage collection pass.

The longest event loop hold covers all steps at the larger size.
"""

from __future__ import annotations

import argparse
import gc
import itertools
import multiprocessing
import statistics
import time
from collections.abc import Callable, Iterator
from typing import Any

from bench import kinds_builtin, kinds_table
from bench.kinds_table import Copy, Kind, prepare
from bench.node_sync import NodeSync
from bench.placement import job
from bench.timed_server import Cost, TimedServer, timed_server
from nomadpy.demo.client import until
from nomadpy.jobspec.validation.limits import MAX_GROUPS
from nomadpy.runtime.event_loop.task_pacing import IN_ONE_STEP
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.store import StateStore
from nomadpy.state.schema import EVALS, JOBS

KINDS = kinds_table.KINDS | kinds_builtin.KINDS
STEPS = ("write", "node sync", "read", "first 100", "whole list", "search", "duties")
REPEATS = 5
IN_ONE_ENTRY = 200
LARGE_JOBS = "large jobs"


def padded_state(state: Snapshot, kind: Kind, copy: Copy, model: Any, size: int) -> Snapshot:
    """Return the state with the table padded to `size` rows by copying one."""
    store = StateStore()
    store.replace(state)
    for first in range(len(state.rows(kind.table)), size, IN_ONE_ENTRY):
        with store.transaction(store.index + 1) as tx:
            for number in range(first, min(size, first + IN_ONE_ENTRY)):
                tx.put(kind.table, *copy(model, number))
    return Snapshot(state.index, store.snapshot().tables, state.table_indexes)


def _await_scheduler(server: TimedServer) -> None:
    def is_idle() -> bool:
        evals = server.state.tables[EVALS.name]
        return set(evals.index_keys("live_job")) == set(evals.index_keys("blocked_job"))

    until(is_idle, seconds=60, what="the scheduler")


def _take_over(server: TimedServer, state: Snapshot) -> None:
    server.call(lambda: server.server.core.store.replace(state))
    time.sleep(0.1)
    until(lambda: server.server.duties.active, seconds=60, what="the duties")
    # Duties load jobs in batches, one per event loop iteration.
    for _ in range(len(state.rows(JOBS)) // IN_ONE_STEP):
        server.call(lambda: None)
    server.wait(server.server.duties.garbage.sweep(force=False))


def _median(costs: list[Cost]) -> Cost:
    return Cost(statistics.median(c.cpu_ms for c in costs), max(c.hold_ms for c in costs))


def costs_at(
    server: TimedServer, kind: Kind, model: Any, size: int, numbers: Iterator[int]
) -> dict[str, Cost]:
    """Fill the server, and measure each of STEPS."""
    while kind.copy is None and len(server.state.rows(kind.table)) < size:
        kind.write(server, next(numbers))
    _await_scheduler(server)
    state = padded_state(server.state, kind, kind.copy, model, size) if kind.copy else server.state
    http, node = server.reconnect(), NodeSync(server, kinds_table.NODE)
    gc.collect()
    costs = {"duties": server.cost(lambda: _take_over(server, state))}
    query = kind.many + ("&" if "?" in kind.many else "?")
    short: dict[str, Callable[[], object]] = {
        "write": lambda: kind.write(server, next(numbers)),
        "node sync": node.fetch,
        "read": lambda: http.get(kind.one.format(model)),
        "first 100": lambda: http.get(f"{query}per_page=100"),
    }
    # Interleaved: without a write between them, the server would send the same page again.
    rounds = [{name: server.cost(step) for name, step in short.items()} for _ in range(REPEATS)]
    costs |= {name: _median([sample[name] for sample in rounds]) for name in short}
    costs["whole list"] = server.cost(lambda: http.get(kind.many))

    def search() -> None:
        http.send("PUT", "/v1/search", {"Prefix": "ffffffff", "Context": "all"})
        if not kind.many.startswith(("/v1/job/", "/v1/kv/")):
            http.get(f"{query}prefix=ffffffff&namespace=*")
            http.get(f"{query}per_page=100&namespace=other")

    return {**costs, "search": server.cost(search)}


def print_kind(name: str) -> None:
    """Print the row of one kind."""
    kind, numbers = KINDS[name], itertools.count()
    with timed_server() as server:
        prepare(server)
        kind.write(server, next(numbers))
        rows = (row for _, row in server.state.tables[kind.table.name].items())
        model = max(rows, key=lambda row: getattr(row, "create_index", 0))
        small, large = (
            costs_at(server, kind, model, kind.default_size * n, numbers) for n in (1, 10)
        )
    cells = " | ".join(f"{_ms(small[step].cpu_ms)} / {_ms(large[step].cpu_ms)}" for step in STEPS)
    hold_ms, step = max((cost.hold_ms, step) for step, cost in large.items())
    print(f"| {name} | {kind.default_size:,} | {cells} | {hold_ms:.0f} ({step}) |", flush=True)


def _ms(value: float) -> str:
    return f"{value:.1f}" if value < 10 else f"{value:,.0f}"


def print_large_job(groups: int) -> None:
    """Print the cost of registering a job with `groups` groups."""
    body = job("large", 0, "service", "mock_driver")
    group = {"Count": 0, "Tasks": [{"Name": "task", "Driver": "mock_driver"}]}
    body["Job"]["TaskGroups"] = [{**group, "Name": f"g{n}"} for n in range(groups)]
    outcome = "registered"

    def register() -> None:
        nonlocal outcome
        try:
            server.http.send("PUT", "/v1/jobs", body)
        except RuntimeError:
            outcome = "refused"

    with timed_server() as server:
        prepare(server)
        cost = server.cost(register)
    print(f"{groups:,} groups, {outcome}: {cost.cpu_ms:.0f} ms, longest hold {cost.hold_ms:.0f} ms")


def _in_own_process(work: Callable[[Any], None], argument: object) -> None:
    process = multiprocessing.get_context("fork").Process(target=work, args=(argument,))
    process.start()
    process.join()
    if process.exitcode:
        raise SystemExit(f"the measurement of {argument} failed")


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--only", default="", help="kinds that contain this text")
    only = parser.parse_args().only
    names = [name for name in KINDS if only in name]
    if not names and only not in LARGE_JOBS:
        parser.error(f"no kind contains {only!r}; there are: {', '.join([*KINDS, LARGE_JOBS])}")
    print(f"| kind | usual number | {' | '.join(STEPS)} | longest hold |")
    print("|---" * (len(STEPS) + 3) + "|", flush=True)
    for name in names:
        _in_own_process(print_kind, name)
    if only in LARGE_JOBS:
        for groups in (MAX_GROUPS, 4 * MAX_GROUPS):
            _in_own_process(print_large_job, groups)


if __name__ == "__main__":
    main()
