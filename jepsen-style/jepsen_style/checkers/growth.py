"""Check that agents do not grow under steady load, and that garbage collection empties the servers' tables.

The first third of a run warms up caches and pools, so the last third is compared with the second. The comparison uses
the lower quartile, because a leak raises the floor while a burst of work or a term as leader does not.
"""

from collections.abc import Mapping, Sequence

from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import History
from nomadpy.faults.reports.statistics import quantile

ALLOWED = {
    "memory_mb": 10,
    "descriptors": 12,
    "threads": 4,
    "disk_mb": 5,
    # The log is deleted in whole segments of 64 MiB.
    "raft_log_mb": 68,
}
"""The tolerated growth between the second and last thirds of a run."""
FEWEST_SAMPLES = 12
LASTING_TABLES = frozenset(
    {
        "agent_certificates",
        "autopilot",
        "cluster",
        "cluster_network",
        "join_history",
        # Each namespace keeps a bounded number, for blocking queries.
        "kv_tombstones",
        "namespaces",
        "node_authority",
        "node_pools",
        "node_subnets",
        "nodes",
        "root_keys",
        "scheduler_config",
        "trust",
    }
)
"""The tables that have rows in a cluster without jobs."""


def check_trend(history: History, daemons: Sequence[str]) -> Result:
    """The value of each `sample` maps an agent to its PID and the metrics in ALLOWED."""
    samples = [call.done.value for call in history.calls("sample") if call.done.type == "ok"]
    lines, grown = [], []
    for daemon in daemons:
        agent_samples = [sample[daemon] for sample in samples if daemon in sample]
        if (
            len(agent_samples) < FEWEST_SAMPLES
            or len({sample["pid"] for sample in agent_samples}) > 1
        ):
            summary = f"{daemon} was restarted, or has fewer than {FEWEST_SAMPLES} samples"
            return Result(checker="trend", valid=None, summary=summary)
        for metric, allowed in ALLOWED.items():
            first, second, last = _floors([sample[metric] for sample in agent_samples])
            if last:
                lines.append(f"{daemon} {metric}: {first:g}, {second:g}, {last:g}")
            if last - second > allowed:
                grown.append(f"{metric} of {daemon} grew by {last - second:g}, more than {allowed}")
    return Result(
        checker="trend",
        valid=not grown,
        summary=f"{'; '.join(grown) or 'no metric grew beyond its limit'}; by thirds of the run:",
        offending=lines,
    )


def _floors(values: Sequence[float]) -> list[float]:
    size = len(values)
    return [quantile(sorted(values[size * n // 3 : size * (n + 1) // 3]), 0.25) for n in range(3)]


def rows_left(counts: Mapping[str, int]) -> list[str]:
    """The tables that should be empty and are not."""
    return [
        f"{table}: {count} rows"
        for table, count in sorted(counts.items())
        if count and table not in LASTING_TABLES
    ]


def check_rows(history: History) -> Result:
    """The value of `rows` has the size of each table after all jobs were purged and collected."""
    counted = [call.done.value for call in history.calls("rows") if call.done.type == "ok"]
    if not counted:
        return Result(checker="rows", valid=None, summary="the tables were not read")
    remaining = rows_left(counted[-1])
    return Result(
        checker="rows",
        valid=not remaining,
        summary=f"{len(remaining)} tables have rows left after garbage collection",
        offending=remaining,
        facts=counted[-1],
    )
