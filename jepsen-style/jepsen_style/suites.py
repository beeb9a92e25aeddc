"""Named lists of runs, and the summary table of their verdicts."""

from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from jepsen_style.checkers.recovery import Longest
from jepsen_style.reports.report import Verdicts
from nomadpy.faults.checkers.result import Result
from nomadpy.faults.workloads.base import Reads

VALID, INVALID, UNKNOWN, FAILED = 0, 1, 2, 3
WORDS = {VALID: "valid", INVALID: "INVALID", UNKNOWN: "unknown", FAILED: "FAILED"}


class Plan(msgspec.Struct, frozen=True):
    """One run in a suite.

    nemeses: as for --nemesis. seconds: the time under faults. clients: the number of workers, or 0 for the default.
    mutation, reads: the deliberate bug. found_by: the checker that must detect it, or "" if the run must be valid.
    liveness_s: the minimum length of the liveness phase.
    """

    workload: str
    nemeses: str
    seconds: float = 60.0
    clients: int = 0
    mutation: str = ""
    reads: Reads = "default"
    found_by: str = ""
    liveness_s: float = 0.0

    @property
    def describe(self) -> str:
        """Describe the faults and any deliberate bug."""
        broken = (
            [self.mutation] if self.mutation else ["stale reads"] if self.reads == "stale" else []
        )
        return (
            " + ".join([self.nemeses, *broken])
            if self.nemeses != "none" or not broken
            else broken[0]
        )


# Check the write outage targets, one fault at a time, with 12 clients on 8 keys.
_QUORUM = (
    "kill-leader",
    "pause-leader",
    "kill-majority",
    "kill-all",
    "restart-rolling",
    "restart-all",
    "partition-leader",
    "partition-one",
    "partition-halves",
    "partition-bridge",
    "partition-ring",
    "partition-deaf-leader",
)

LIFECYCLE = ("rotate-ca", "revoke", "address", "upgrade-downgrade")

_SOAK = "kill,kill-agent,stop-agent,restart-rolling,pause,partition"

SUITES: dict[str, tuple[Plan, ...]] = {
    # A quick check that the kit works.
    "smoke": (
        Plan("register", "kill-leader,partition-leader", 20.0),
        Plan("jobs-set", "restart-all", 15.0),
    ),
    # Six minutes of faults, for every change.
    "ci": (
        Plan("register", "kill,pause"),
        Plan("register", "partition"),
        Plan("register", "power,clock"),
        Plan("placement", "kill-agent,partition-agents,partition-leader"),
        Plan("jobs-set", "kill-all"),
        Plan("append", "combined,kill,pause,partition,packet,clock,disk-slow"),
    ),
    "quorum": tuple(Plan("register", name, clients=12) for name in _QUORUM),
    "soak": (Plan("soak", _SOAK, 3600.0, liveness_s=25.0),),
    "pairs": (Plan("stack", "pair", 3600.0, clients=3),),
    # A kit that always says "valid" proves nothing: each of these must be found invalid.
    "proofs": (
        Plan("register", "none", 10.0, reads="stale", found_by="register"),
        Plan("register", "lying-disks", 30.0, found_by="register"),
        Plan("postgres-async", "host-isolate", 180.0, found_by="ledger"),
        Plan("stack", "stale-restore", 10.0, found_by="ledger"),
        *(
            Plan(workload, nemeses, seconds, mutation=mutation, found_by=checker)
            for workload, nemeses, seconds, mutation, checker in (
                ("register", "none", 10.0, "stale-reads", "register"),
                ("register", "none", 10.0, "drop-acknowledged-write", "register"),
                ("register", "none", 10.0, "ignore-check-and-set", "register"),
                ("register", "power-all", 30.0, "skip-fsync", "register"),
                ("lock", "none", 20.0, "double-lock", "lock"),
                ("lock", "none", 20.0, "no-fence", "lock"),
                ("kv-register", "none", 10.0, "kv-ignore-check-and-set", "register"),
                ("kv-lock", "none", 20.0, "kv-double-lock", "lock"),
                ("jobs-set", "none", 10.0, "lose-job", "set"),
                ("blocking", "none", 20.0, "lost-wake", "blocking"),
                ("blocking", "none", 10.0, "index-goes-back", "blocking"),
                ("placement", "none", 20.0, "place-twice", "placement"),
                ("capacity", "none", 20.0, "overcommit", "capacity"),
                ("deployments", "none", 30.0, "bless-deployment", "deploy"),
                ("subnets", "none", 30.0, "reuse-subnet", "subnets"),
                ("addresses", "none", 20.0, "reuse-address", "addresses"),
                ("csi", "partition-agents,kill-agent", 90.0, "csi-skip-detach", "csi"),
                ("csi", "partition-agents", 60.0, "csi-silent-wait", "csi"),
                ("warm-runs", "none", 10.0, "ignore-run-key", "warm-runs"),
                ("warm-runs", "none", 10.0, "swap-response", "warm-runs"),
                ("ledger", "pause-agent", 120.0, "no-watchdog", "one-writer"),
                ("survive", "kill-agent", 30.0, "forget-task", "survive"),
                ("leaks", "none", 20.0, "leak-process", "leaks"),
                ("leaks", "none", 20.0, "leak-dir", "leaks"),
                ("leaks", "none", 20.0, "leak-group", "leaks"),
                ("leaks", "none", 20.0, "leak-namespace", "leaks"),
                ("leaks", "none", 20.0, "leak-interface", "leaks"),
                ("leaks", "none", 20.0, "leak-rule", "leaks"),
                ("leaks", "none", 20.0, "leak-mount", "leaks"),
                ("placement", "none", 20.0, "print-secret", "logs"),
            )
        ),
    ),
    # Pair every nemesis with a workload that it could break. Tests check that none is missing.
    "long": (
        Plan("register", "kill", 120.0),
        Plan("register", "pause", 120.0),
        Plan("register", "partition", 120.0),
        Plan("register", "packet", 240.0),
        Plan("register", "clock", 180.0),
        Plan("register", "cgroup", 180.0),
        Plan("register", "disk", 240.0),
        Plan("register", "power", 120.0),
        Plan("register", "corrupt-log,corrupt-vote,corrupt-snapshot", 120.0),
        Plan("register", "corrupt-log-truncate,corrupt-log-zero"),
        Plan("register", "membership", 180.0),
        Plan("register", "restart", 120.0),
        Plan("register", "combined", 300.0),
        *(
            Plan(workload, nemeses, 45.0, clients=clients)
            for nemeses in LIFECYCLE
            for workload, clients in (("register", 0), ("survive", 4))
        ),
        Plan("counter", "kill-majority,pause-one,power-all", 120.0),
        Plan("counter", "partition-halves,partition-ring"),
        Plan("append", "kill-leader,restart-all,power-majority", 120.0),
        Plan("append", "combined,kill,pause,partition,packet,clock,disk,power", 300.0),
        Plan("append", "membership,corrupt-log", 120.0),
        Plan("jobs-set", "kill-one,pause-leader,restart,disk-enospc", 120.0),
        Plan("jobs-set", "kill-all,partition-bridge,power-all", 120.0),
        Plan("lock", "kill-leader,pause-leader,clock", 120.0),
        Plan("lock", "partition,restart-all", 120.0),
        Plan("kv-register", "kill-leader,pause-leader,partition", 120.0),
        Plan("kv-lock", "kill-leader,pause-leader,partition", 120.0),
        Plan("blocking", "kill,restart-rolling", 120.0),
        Plan("blocking", "partition,packet-slow"),
        Plan("placement", "kill-agent,stop-agent,pause-agent,partition-agents", 120.0),
        Plan("placement", "kill-leader,partition-leader,restart-all", 120.0),
        Plan("placement", "docker", 120.0),
        Plan("capacity", "kill,partition-agents,kill-agent", 120.0),
        Plan(
            "survive",
            "kill-agent,stop-agent,corrupt-agent-state,docker-kill-daemon,docker-stop-daemon",
            120.0,
        ),
        Plan("deployments", "kill-leader,kill-agent,restart-all", 120.0),
        Plan("subnets", "kill-leader,partition-leader,partition-agents,kill-agent", 120.0),
        Plan("addresses", "kill-leader,partition-leader,partition-agents,kill-agent", 120.0),
        Plan("ledger", "host-loss,partition-agents,pause-agent,drain-agent,kill-all", 330.0),
        Plan("postgres", "host,partition-agents,pause-agent,drain-agent,kill-all", 1800.0),
        Plan("stack", "pair", 600.0, clients=3),
        Plan("csi", "kill-leader,partition-leader,partition-agents,kill-agent", 120.0),
        Plan("warm-runs", "kill-leader,kill-agent,worker-kill,partition-agents", 120.0),
        Plan("leaks", "kill-agent,docker-kill-container", 120.0),
        Plan("soak", _SOAK, 300.0, liveness_s=25.0),
    ),
}


# Workloads whose reads --reads changes.
_READ_AS_ASKED = ("register", "counter", "append", "jobs-set", "blocking", "kv-register")


def check_reads(reads: Reads, workload: str) -> None:
    """Raise ValueError when a workload would ignore --reads."""
    if reads == "stale" and workload not in _READ_AS_ASKED:
        raise ValueError(
            f"workload {workload} does not support --reads stale; use one of {', '.join(_READ_AS_ASKED)}"
        )


def proof_of(mutation: str) -> Plan:
    """Return the plan that is known to detect a mutation."""
    return next(plan for plan in SUITES["proofs"] if plan.mutation == mutation)


def check_mutation(mutation: str, *, given: bool) -> None:
    """Raise ValueError for an external cluster (`given`), which cannot be mutated."""
    if mutation and given:
        raise ValueError(
            f"--mutation {mutation} requires a cluster that the kit starts; omit --address"
        )


class Outcome(msgspec.Struct, frozen=True):
    """The result of one plan. `folder` is None if it did not run."""

    plan: Plan
    verdict: int
    folder: Path | None

    @property
    def code(self) -> int:
        """The plan's exit code. A deliberate bug that its checker detected counts as valid."""
        if self.plan.found_by and self.verdict in (VALID, INVALID, UNKNOWN):
            return VALID if self._is_found else INVALID
        return self.verdict

    @property
    def word(self) -> str:
        """The verdict, formatted for display."""
        if self.plan.found_by and self.verdict in (VALID, INVALID, UNKNOWN):
            return f"found by {self.plan.found_by}" if self._is_found else "NOT FOUND"
        return WORDS[self.verdict]

    @property
    def _is_found(self) -> bool:
        return any(r.checker == self.plan.found_by and r.valid is False for r in results_of(self))


def table(outcomes: Sequence[Outcome]) -> Iterator[str]:
    """Yield the final summary: each run's verdict, then each fault's longest write outage."""
    rows = [("verdict", "workload", "ok/s", "write outage", "faults")]
    outages: dict[str, list[Longest]] = {}
    for outcome in outcomes:
        rate = silence = ""
        for result in results_of(outcome):
            if result.checker == "perf":
                rate = f"{result.facts.get('ok_per_s', '')}"
                silence = f"{result.facts.get('longest_write_outage_s', '')} s"
            if result.checker == "recovery":
                for name, facts in result.facts.items():
                    outages.setdefault(name, []).append(msgspec.convert(facts, Longest))
        plan = outcome.plan
        rows.append((outcome.word, plan.workload, rate, silence, plan.describe))
    yield from _aligned(rows)
    if outages:
        yield ""
        yield from _aligned(
            [
                ("fault", "count", "write outage", "after restart", "target"),
                *(_outage_row(name, durations) for name, durations in sorted(outages.items())),
            ]
        )


def _outage_row(name: str, durations: Sequence[Longest]) -> tuple[str, ...]:
    longest = max(durations, key=lambda o: o.silence_s)
    after = max((o.after_up_s for o in durations if o.after_up_s is not None), default=None)
    broken = next((o.promised for o in durations if "NOT" in o.promised), longest.promised)
    return (
        name,
        str(sum(o.count for o in durations)),
        f"{longest.silence_s:.2f} s",
        "-" if after is None else f"{after:.2f} s",
        broken,
    )


def results_of(outcome: Outcome) -> list[Result]:
    """Return the checkers' verdicts, or an empty list if the plan did not run."""
    file = None if outcome.folder is None else outcome.folder / "results.json"
    if file is None or not file.exists():
        return []
    return msgspec.json.decode(file.read_bytes(), type=Verdicts).results


def _aligned(rows: Sequence[tuple[str, ...]]) -> Iterator[str]:
    widths = [max(len(row[i]) for row in rows) for i in range(len(rows[0]))]
    for row in rows:
        yield "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
