"""Random task histories: the desired and actual state at each observation."""

import copy
import dataclasses
import itertools
import random
from typing import Any

from jepsen_style.checkers.placement import STOP_S, check_placement
from jepsen_style.checkers.task_survival import LAST, check_survive

from tests.support.faults.random_histories import Entry, Subject, pick

NODES = ("node-a", "node-b", "node-c")
POLL_MS = 500


@dataclasses.dataclass
class Alloc:
    """An allocation and its process. pid: 0 if there is none. exits_at: the observations until the process exits."""

    id: str
    name: str
    job: str
    node: str
    desired: str = "run"
    client: str = "pending"
    pid: int = 0
    exits_at: int = 0

    def row(self) -> dict[str, Any]:
        """The servers' view."""
        return {k: getattr(self, k) for k in ("id", "name", "job", "node", "desired", "client")}

    def live(self) -> dict[str, Any]:
        """The host's view."""
        return {
            "alloc": self.id,
            "name": self.name,
            "job": self.job,
            "task": "task",
            "pid": self.pid,
            "started": self.pid * 7,
        }


class _Cluster:
    """Places, starts and stops tasks. A down node keeps running its tasks until it returns."""

    def __init__(self, source: random.Random) -> None:
        self.source = source
        self.down = ""
        self.allocs: list[Alloc] = []
        self.counts: dict[str, int] = {}
        self._created = 0

    def want(self, job: str, count: int) -> None:
        self.counts[job] = count
        self.reconcile()

    def reconcile(self) -> None:
        """Give every job one allocation per name on a ready node."""
        for job, count in self.counts.items():
            names = [f"{job}.group[{n}]" for n in range(count)]
            desired = [a for a in self.allocs if a.job == job and a.desired == "run"]
            for alloc in desired:
                if alloc.name not in names or alloc.node == self.down:
                    alloc.desired = "stop"
                    alloc.client = "lost" if alloc.node == self.down else alloc.client
                    alloc.exits_at = self.source.randint(1, 4)
            running_names = {a.name for a in desired if a.desired == "run"}
            ready = [n for n in NODES if n != self.down]
            for name in names:
                if name not in running_names:
                    self._created += 1
                    self.allocs.append(Alloc(f"alloc-{self._created:04}", name, job, self.source.choice(ready)))  # fmt: skip

    def step(self) -> None:
        for alloc in self.allocs:
            if alloc.node == self.down:
                continue
            if alloc.desired == "run" and not alloc.pid and self.source.random() < 0.7:
                self._created += 1
                alloc.pid, alloc.client = 1000 + self._created, "running"
            elif alloc.desired != "run" and alloc.pid:
                alloc.exits_at -= 1
                if alloc.exits_at <= 0:
                    alloc.pid, alloc.client = 0, "complete"

    def settled(self) -> bool:
        return not self.down and all(bool(a.pid) is (a.desired == "run") for a in self.allocs)

    def observe(self) -> dict[str, Any]:
        visible = [a for a in self.allocs if a.desired == "run" or a.pid]
        return {
            "nodes": {n: "down" if n == self.down else "ready" for n in NODES},
            "allocs": [a.row() for a in visible],
            "live": [a.live() for a in visible if a.pid],
        }


def placements(source: random.Random) -> list[Entry]:
    """Jobs are added, updated and removed, while one node may be down temporarily."""
    cluster = _Cluster(source)
    now = 100
    entries: list[Entry] = []

    def observe(f: str = "look", **kwargs: Any) -> None:
        nonlocal now
        now += POLL_MS
        cluster.step()
        entries.append(Entry(f, now, now + 20, key="", got={**cluster.observe(), **kwargs}))

    fails = source.random() < 0.4
    for number in range(source.choice((8, 20, 60))):
        if number == 0 or source.random() < 0.3:
            key = f"j{source.randint(1, 3)}"
            count = source.randint(0, 3) if number else 2
            f = "run" if count else "purge"
            entry = Entry(f, now + 30, now + 60, key=key, value={"count": count} if count else None)
            if source.random() < 0.1 and number:
                entry.outcome = "info"
            if entry.outcome == "ok" or source.random() < 0.5:
                cluster.want(f"job-{key}", count)
            entries.append(entry)
        if fails and source.random() < 0.15:
            cluster.down = "" if cluster.down else source.choice(NODES)
            cluster.reconcile()
        observe()
    cluster.down = ""
    while not cluster.settled():
        observe()
    counts = {job: count for job, count in cluster.counts.items() if count}
    observe("settle", counts=counts, seconds=1.0)
    return entries


def _observations(entries: list[Entry]) -> list[Entry]:
    return [e for e in entries if e.f in ("look", "settle")]


def _running_rows(entry: Entry) -> list[dict[str, Any]]:
    """Rows that run on ready nodes."""
    return [
        row for row in entry.got["allocs"] if row["desired"] == "run" and entry.got["nodes"][row["node"]] == "ready"
    ]  # fmt: skip


def _placed_twice(source: random.Random, entries: list[Entry]) -> str:
    entry = pick(source, _observations(entries), lambda e: bool(_running_rows(e)))
    if entry is None:
        return ""
    row = source.choice(_running_rows(entry))
    entry.got["allocs"].append({**row, "id": "twin"})
    return f"{row['name']} is placed twice at {entry.start}"


def _two_processes(source: random.Random, entries: list[Entry]) -> str:
    """Run one task as two processes in two consecutive observations."""
    observations = _observations(entries)
    choices = [(a, b, live) for a, b in itertools.pairwise(observations) for live in a.got["live"] if live in b.got["live"]]  # fmt: skip
    if not choices:
        return ""
    first, other, live = source.choice(choices)
    twin = {**live, "pid": 9, "started": 9}
    first.got["live"].append(twin)
    other.got["live"].append(twin)
    return f"{live['name']} has two processes at {first.start}"


def _keeps_running(source: random.Random, entries: list[Entry]) -> str:
    """Keep an unwanted process running."""
    observations = _observations(entries)
    baseline = [e for e in observations if "down" not in e.got["nodes"].values()]
    if len(baseline) < len(observations):
        return ""
    first = source.randrange(len(observations))
    if observations[-1].start - observations[first].end <= (STOP_S + 0.5) * 1e3:
        return ""
    ghost = Alloc("ghost", "job-gone.group[0]", "job-gone", "node-a", pid=77)
    for entry in observations[first:]:
        entry.got["live"].append(ghost.live())
    return f"a process of a job that is gone runs from {observations[first].start} on"


def _not_running(source: random.Random, entries: list[Entry]) -> str:
    live = entries[-1].got["live"]
    if not live:
        return ""
    gone = live.pop(source.randrange(len(live)))
    return f"{gone['name']} does not run in the end"


def _wrong_count(source: random.Random, entries: list[Entry]) -> str:
    counts = entries[-1].got["counts"]
    if not counts:
        return ""
    job = source.choice(sorted(counts))
    counts[job] += 7
    return f"{job} has a count of {counts[job]}"


def _resurrected(source: random.Random, entries: list[Entry]) -> str:
    observations = _observations(entries)
    choices = [
        (first, row, other)
        for position, first in enumerate(observations)
        for row in first.got["allocs"]
        if row["desired"] == "run"
        for other in observations[:position]
        if any(r["id"] == row["id"] for r in other.got["allocs"])
    ]
    if not choices:
        return ""
    _, row, other = source.choice(choices)
    for alloc in other.got["allocs"]:
        if alloc["id"] == row["id"]:
            alloc["desired"] = "stop"
    return f"{row['id']} was stopped at {other.start} and is wanted again"


# -- tasks that outlive their agents ------------------------------------------------------------------------------------


def task_history(source: random.Random) -> list[Entry]:
    """Tasks tick forever or exit with a code. They are observed periodically and queried at the end."""
    entries: list[Entry] = []
    tasks: list[tuple[Alloc, int, int, int]] = []
    for number in range(source.randint(2, 6)):
        ticks = (
            0 if number == 0 else source.randint(3, 12) if number == 1 else source.choice((0, 5))
        )
        code = source.choice((0, 1, 42)) if ticks else 0
        alloc = Alloc(f"alloc-{number}", f"j{number}.group[0]", f"j{number}", source.choice(NODES), "run", "running", 100 + number)  # fmt: skip
        started = 100 * number + 10
        tasks.append((alloc, ticks, code, started))
        value = {"ticks": ticks, "code": code}
        entries.append(Entry("run", started, started + 20, key=alloc.job, value=value, got=value))
    for now in range(200, 5_000, POLL_MS):
        running = [a for a, ticks, _, started in tasks if started + 30 < now and (not ticks or now < started + 200 * ticks)]  # fmt: skip
        got = {"nodes": dict.fromkeys(NODES, "ready"), "allocs": [a.row() for a in running], "live": [a.live() for a in running]}  # fmt: skip
        entries.append(Entry("look", now, now + 20, key="", got=got))
    for alloc, ticks, code, _ in tasks:
        output = [str(n) for n in range(1, (ticks or source.randint(5, 20)) + 1)]
        end = {
            "alloc": alloc.id,
            "allocs": 1,
            "client": ("failed" if code else "complete") if ticks else "running",
            "exit_code": code if ticks else None,
            "restarts": 0,
            "lines": [*output, LAST] if ticks else output,
        }
        entries.append(Entry("end", 6_000, 6_050, key=alloc.job, got=end))
    return entries


def _new_process(source: random.Random, entries: list[Entry]) -> str:
    observations = [e for e in entries if e.f == "look" and e.got["live"]]
    first, other = sorted(source.sample(observations, 2), key=lambda e: e.start)
    same = [x for x in other.got["live"] if x in first.got["live"]]
    if not same:
        return ""
    live = source.choice(same)
    live["pid"], live["started"] = 9, 9
    return f"{live['name']} has another process at {other.start}"


def _wrong_end(source: random.Random, entries: list[Entry]) -> str:
    entry = source.choice([e for e in entries if e.f == "end"])
    end = entry.got
    change = source.choice(("exit_code", "restarts", "allocs", "client", "hole", "twice"))
    if change in ("hole", "twice"):
        position = source.randrange(len(end["lines"]) - 1)
        line = end["lines"].pop(position)
        if change == "twice":
            end["lines"][position:position] = [line, line]
    elif change == "client":
        end["client"] = "lost"
    else:
        end[change] = (end[change] or 0) + 5
    return f"{change} of {entry.key} is wrong"


def _unshared(subject: Subject) -> Subject:
    """Copy shared values, so that changing one entry does not affect another."""
    make = subject.make
    return dataclasses.replace(subject, make=lambda source: copy.deepcopy(make(source)))


TASKS = {
    "placement": _unshared(
        Subject(
            check_placement,
            placements,
            (
                _placed_twice,
                _two_processes,
                _keeps_running,
                _not_running,
                _wrong_count,
                _resurrected,
            ),
        )
    ),
    "survive": _unshared(Subject(check_survive, task_history, (_new_process, _wrong_end))),
}
