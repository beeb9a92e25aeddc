"""Random histories for the capacity, deployment, leak and common checkers."""

import random
from typing import Any

from jepsen_style.checkers.capacity import check_capacity
from jepsen_style.checkers.deployments import ENDED, check_deployments
from jepsen_style.checkers.leaks import MORE_FILES, Remains, check_leaks
from jepsen_style.checkers.logs import CANARY, SIGNS, check_logs
from jepsen_style.checkers.performance import check_liveness

from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import History
from tests.support.faults.random_histories import Entry, Subject, Timeline, pick

# -- capacity -------------------------------------------------------------------------------------------------------

NODES = {"node-a": {"cpu": 1000, "memory_mb": 800}, "node-b": {"cpu": 500, "memory_mb": 900}}


def capacity_history(source: random.Random) -> list[Entry]:
    """Allocations start and stop on two nodes, within capacity. Every state is read."""
    moments = Timeline(source)
    index = 10
    allocs: list[dict[str, Any]] = []
    entries: list[Entry] = []
    for number in range(source.randint(8, 25)):
        start, end = moments.next()
        if allocs and source.random() < 0.3:
            gone = source.choice(allocs)
            allocs = [a for a in allocs if a is not gone]
            index += 1
        new = {
            "id": f"alloc-{number:04}",
            "name": f"job.group[{number}]",
            "node": source.choice(list(NODES)),
            "cpu": source.randint(20, 400),
            "memory_mb": source.randint(20, 400),
            "ports": [f":{p}" for p in source.sample(range(4), source.randint(0, 2))],
        }
        if _fits(allocs, new):
            allocs = [*allocs, new]
            index += source.randint(1, 3)
        state = {"index": index, "nodes": NODES, "allocs": allocs}
        entries.append(Entry("look", start, end, index, got=state))
    return entries


def _fits(allocs: list[dict[str, Any]], new: dict[str, Any]) -> bool:
    neighbors = [a for a in allocs if a["node"] == new["node"]]
    capacity = NODES[new["node"]]
    taken = {port for a in neighbors for port in a["ports"]}
    return not taken & set(new["ports"]) and all(
        sum(a[resource] for a in neighbors) + new[resource] <= capacity[resource]
        for resource in capacity
    )


def _change_alloc(source: random.Random, entries: list[Entry], change: str) -> str:
    entry = pick(source, entries, lambda e: bool(e.got["allocs"]))
    if entry is None:
        return ""
    allocs = [dict(a) for a in entry.got["allocs"]]
    alloc = source.choice(allocs)
    neighbors = [a for a in allocs if a["node"] == alloc["node"]]
    if change == "ports":
        other = {**alloc, "id": "twin", "cpu": 0, "memory_mb": 0, "ports": [":9"]}
        alloc["ports"] = [*alloc["ports"], ":9"]
        allocs.append(other)
    elif change == "node":
        alloc["node"] = "node-z"
    else:
        remaining = NODES[alloc["node"]][change] - sum(a[change] for a in neighbors)
        alloc[change] += remaining + source.randint(1, 50)
    entry.got = {**entry.got, "allocs": allocs}
    return f"{change} of {alloc['id']} at {entry.start}"


def _two_states(source: random.Random, entries: list[Entry]) -> str:
    """Return different allocations for an index that was already read."""
    choices = [(a, b) for a in entries for b in entries if a is not b and a.got["index"] == b.got["index"] and a.got["allocs"]]  # fmt: skip
    if not choices:
        return ""
    first, _ = source.choice(choices)
    first.got = {**first.got, "allocs": first.got["allocs"][1:]}
    return f"the state at {first.start} lacks an allocation"


def _older_state(source: random.Random, entries: list[Entry]) -> str:
    choices = [(a, b) for a in entries for b in entries if a.end < b.start and a.got["index"] < b.got["index"]]  # fmt: skip
    if not choices:
        return ""
    first, other = source.choice(choices)
    first.got, other.got = other.got, first.got
    return f"the states at {first.start} and {other.start} are exchanged"


# -- deployments ----------------------------------------------------------------------------------------------------


def rollouts(source: random.Random) -> list[Entry]:
    """Generate good and bad job versions whose deployments have the expected outcomes."""
    moments = Timeline(source, step=200)
    rows: dict[str, dict[str, Any]] = {}
    good: dict[str, bool] = {}
    entries: list[Entry] = []
    count = source.randint(10, 30)
    for number in range(count):
        start, end = moments.next()
        if number == 0 or source.random() < 0.4:
            job, version = f"d{source.randint(1, 3)}", 10 + number
            value = {"good": number == 0 or source.random() < 0.7, "mark": number}
            entries.append(
                Entry("run", start, end, key=job, value=value, got=value, version=version)
            )
            for row in rows.values():
                if row["job"] == job and row["status"] == "running":
                    row["status"] = "cancelled"
            name = f"deployment-{number}"
            rows[name] = {"id": name, "job": job, "version": version, "status": "running"}
            good[name] = value["good"]
            continue
        for name, row in rows.items():
            if row["status"] == "running" and source.random() < 0.4:
                row["status"] = "successful" if good[name] else "failed"
        observed = {"rows": [dict(row) for row in rows.values()]}
        entries.append(Entry("look", start, end, got=observed))
    for name, row in rows.items():
        if row["status"] == "running":
            row["status"] = "successful" if good[name] else "failed"
    start, end = moments.next()
    settled = {"rows": [dict(row) for row in rows.values()], "seconds": 3.0}
    entries.append(Entry("settle", start + 50, end + 50, got=settled))
    return entries


def _some_row(source: random.Random, entries: list[Entry], *statuses: str) -> tuple[Entry, dict[str, Any]] | None:  # fmt: skip
    candidates = [
        (e, row) for e in entries if e.f in ("look", "settle") for row in e.got["rows"] if row["status"] in statuses
    ]  # fmt: skip
    return source.choice(candidates) if candidates else None


def _wrong_outcome(source: random.Random, entries: list[Entry]) -> str:
    actual_row = _some_row(source, entries, "failed")
    if actual_row is None:
        return ""
    entry, row = actual_row
    row["status"] = "successful"
    return f"{row['id']} is successful at {entry.start}"


def _never_finished(source: random.Random, entries: list[Entry]) -> str:
    settled = [e for e in entries if e.f == "settle"]
    row = source.choice(settled[0].got["rows"])
    row["status"] = source.choice(("running", "paused", "pending"))
    return f"{row['id']} is {row['status']} in the end"


def _finished_twice(source: random.Random, entries: list[Entry]) -> str:
    actual_row = _some_row(source, entries, *ENDED)
    if actual_row is None:
        return ""
    entry, row = actual_row
    later = [e for e in entries if e.f == "look" and e.start > entry.end]
    if not later:
        return ""
    other = source.choice(later)
    for other_row in other.got["rows"]:
        if other_row["id"] == row["id"]:
            other_row["status"] = source.choice(
                [s for s in ("running", *ENDED) if s != row["status"]]
            )
    return f"{row['id']} changes at {other.start} after its end at {entry.start}"


# -- leaks ----------------------------------------------------------------------------------------------------------


def leftovers(source: random.Random) -> list[Entry]:
    """Generate jobs between two measurements, the second of which is clean."""
    files = {f"agent-{n}": source.randint(20, 60) for n in (1, 2)}
    after = {agent: count + source.randint(-5, MORE_FILES) for agent, count in files.items()}
    busy = {"files": files, "processes": ["1: agent"] if source.random() < 0.5 else []}
    moments = Timeline(source)
    start, end = moments.next()
    entries = [Entry("measure", start, end, got=busy)]
    for number in range(source.randint(1, 6)):
        start, end = moments.next()
        entries.append(Entry("run", start + 60, end + 60, key=f"j{number}", value={}, got={}))
    entries.append(Entry("drain", moments.now + 200, moments.now + 300, got={"files": after, "seconds": 2.0}))  # fmt: skip
    return entries


def _leftovers(source: random.Random, entries: list[Entry]) -> str:
    kind = source.choice([f for f in Remains.__struct_fields__ if f not in ("files", "seconds")])
    entries[-1].got = {**entries[-1].got, kind: ["something"]}
    return f"{kind} are left"


def _more_files(source: random.Random, entries: list[Entry]) -> str:
    agent = source.choice(("agent-1", "agent-2"))
    before = entries[0].got["files"][agent]
    files = {**entries[-1].got["files"], agent: before + MORE_FILES + source.randint(1, 9)}
    entries[-1].got = {**entries[-1].got, "files": files}
    return f"{agent} has {files[agent]} files open"


# -- common checkers -------------------------------------------------------------------------------


def recovery_history(source: random.Random) -> list[Entry]:
    """Generate writes through three nodes after all faults. Some are legitimately rejected."""
    moments = Timeline(source)
    entries: list[Entry] = []
    for number in range(source.randint(8, 30)):
        start, end = moments.next()
        node = f"n{number % 3 + 1}"
        outcome = "ok" if number < 3 else source.choice(("ok", "fail", "info"))
        entries.append(Entry("cas", start, end, node=node, value=number, outcome=outcome))
    return entries


def _silent(source: random.Random, entries: list[Entry]) -> str:
    node = source.choice(("n1", "n2", "n3"))
    for entry in entries:
        if entry.node == node:
            entry.outcome, entry.version = source.choice(("fail", "info")), None
    return f"{node} accepts nothing"


def _check_liveness(history: History) -> Result:
    ops = [type(op)(**{**{f: getattr(op, f) for f in op.__struct_fields__}, "phase": "liveness"}) for op in history.ops]  # fmt: skip
    return check_liveness(History(ops), ["n1", "n2", "n3"])


def lines(source: random.Random) -> list[Entry]:
    """Generate one log line per entry, keyed by node name."""
    words = ("[INFO] started", "[WARN] slow", "leadership lost: term=3", "Traceback of nothing")
    return [
        Entry("line", n, n, key=f"server-{n % 3}", got=f"{n} {source.choice(words)}")
        for n in range(source.randint(3, 30))
    ]


def _bad_line(source: random.Random, entries: list[Entry]) -> str:
    entry = source.choice(entries)
    entry.got = f"{entry.got} {source.choice((*SIGNS, f'secret={CANARY}'))}"
    return f"{entry.key} says {entry.got}"


def _check_logs(history: History) -> Result:
    texts: dict[str, str] = {}
    for op in history.ops:
        if op.type == "ok":
            texts[op.key] = f"{texts.get(op.key, '')}{op.value}\n"
    return check_logs(texts)


STATES = {
    "capacity": Subject(
        check_capacity,
        capacity_history,
        (
            lambda source, entries: _change_alloc(source, entries, "cpu"),
            lambda source, entries: _change_alloc(source, entries, "memory_mb"),
            lambda source, entries: _change_alloc(source, entries, "ports"),
            lambda source, entries: _change_alloc(source, entries, "node"),
            _two_states,
            _older_state,
        ),
    ),
    "deployments": Subject(
        check_deployments, rollouts, (_wrong_outcome, _never_finished, _finished_twice)
    ),
    "leaks": Subject(check_leaks, leftovers, (_leftovers, _more_files)),
    "liveness": Subject(_check_liveness, recovery_history, (_silent,)),
    "logs": Subject(_check_logs, lines, (_bad_line,)),
}
