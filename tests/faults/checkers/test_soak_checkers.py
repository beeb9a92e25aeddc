"""Each soak checker accepts a valid run and rejects one with the bug that it targets."""

import logging
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest
from jepsen_style.checkers.convergence import ClusterState, JobState, check_convergence
from jepsen_style.checkers.growth import ALLOWED, check_rows, check_trend
from jepsen_style.checkers.job_writes import check_job_writes
from jepsen_style.checkers.logs import check_logs
from jepsen_style.checkers.stalls import check_stalls
from jepsen_style.cluster import OwnCluster
from jepsen_style.fixtures.network import free_subnet
from jepsen_style.footprint import footprint
from jepsen_style.nemesis.base import NothingToStrikeError, killable

from nomadpy.runtime.logs import TextFormatter
from tests.support.faults.histories import call, history

RUN = {"kind": "rolling", "mark": 1, "count": 1}
OBSERVED = {"mark": 1, "count": 1, "stop": False, "children": []}


@pytest.mark.parametrize(
    ("f", "value", "outcome", "read_s", "seen", "valid"),
    [
        ("run", {**RUN, "mark": 2}, "ok", 5, {"mark": 2}, True),
        ("run", {**RUN, "mark": 2}, "ok", 5, {}, False),
        ("run", {**RUN, "mark": 2}, "info", 5, {}, True),
        ("run", {**RUN, "mark": 2}, "info", 5, {"mark": 2}, True),
        ("run", {**RUN, "mark": 2}, "fail", 5, {"mark": 2}, False),
        ("run", RUN, "ok", 500, None, False),
        ("run", {**RUN, "kind": "batch"}, "ok", 500, None, True),
        ("run", {**RUN, "kind": "batch"}, "ok", 5, None, False),
        ("scale", {"count": 3}, "ok", 5, {"count": 3}, True),
        ("scale", {"count": 3}, "ok", 5, {}, False),
        ("stop", None, "ok", 5, {}, False),
        ("stop", None, "ok", 5, None, False),
        ("stop", None, "ok", 500, None, True),
        ("purge", None, "ok", 5, {}, False),
        ("purge", None, "info", 5, None, True),
        ("dispatch", None, "ok", 5, {"children": ["child"]}, True),
        ("dispatch", None, "ok", 5, {}, False),
        ("dispatch", None, "ok", 500, {}, True),
    ],
)
def test_a_read_must_show_what_was_acknowledged(
    *, f: str, value: Any, outcome: str, read_s: int, seen: dict[str, Any] | None, valid: bool
) -> None:
    observed = None if seen is None else OBSERVED | seen
    ops = history(
        call(1, 0, 1, "run", key="job", value=RUN),
        call(1, 2, 3, f, outcome, key="job", value=value, got="child"),
        call(2, read_s * 1000, read_s * 1000 + 1, "read", key="job", got=observed),
    )
    assert check_job_writes(ops).valid is valid


@pytest.mark.parametrize(
    ("job", "cluster", "message"),
    [
        ({}, {}, ""),
        ({"count": 2}, {}, "should run 2"),
        ({"version": 4}, {}, "version 4"),
        ({"kind": "system"}, {}, "should run 2"),
        ({"kind": "stopped"}, {}, "should run 0"),
        ({"kind": "batch", "running": {}, "completed": 1}, {"tasks": []}, ""),
        ({"kind": "sysbatch", "running": {}, "completed": 1}, {"tasks": []}, "1 of 2"),
        ({}, {"tasks": []}, "has no task"),
        ({}, {"tasks": ["a", "a"]}, "an extra task"),
        ({}, {"unfinished": ["evaluation e is blocked"]}, "blocked"),
    ],
)
def test_convergence_requires_exactly_the_desired_tasks(
    job: dict[str, Any], cluster: dict[str, Any], message: str
) -> None:
    converged = JobState(id="web", kind="service", count=1, version=3, running={"a": 3})
    state = ClusterState(agents=2, jobs=[msgspec.structs.replace(converged, **job)], tasks=["a"])
    value = msgspec.to_builtins(state) | cluster
    result = check_convergence(history(call(0, 0, 1, "settle", got=value)))
    assert result.valid is (not message)
    assert message in "".join(result.offending)


def trend(metric: str, value: Callable[[int], float], samples: int = 60) -> bool | None:
    steady = dict.fromkeys(("pid", *ALLOWED), 1.0)
    calls = [
        call(0, 2 * n, 2 * n + 1, "sample", got={"server": steady | {metric: value(n)}})
        for n in range(samples)
    ]
    return check_trend(history(*calls), ["server"]).valid


@pytest.mark.parametrize("metric", ALLOWED)
def test_steady_growth_is_a_leak_and_warming_up_or_a_burst_is_not(metric: str) -> None:
    assert trend(metric, lambda n: n * ALLOWED[metric] / 15) is False
    assert trend(metric, lambda n: min(n, 20) * 100) is True
    assert trend(metric, lambda n: 1000 if n > 50 else 1) is True


def test_a_restart_or_a_short_run_has_no_trend() -> None:
    assert trend("pid", lambda n: n // 30) is None
    assert trend("threads", lambda _: 1, samples=5) is None


def test_footprint_separates_the_log_from_other_files(tmp_path: Path) -> None:
    (tmp_path / "log").mkdir()
    (tmp_path / "log" / "segment-1.log").write_bytes(bytes(300_000))
    (tmp_path / "other").write_bytes(bytes(100_000))
    usage = footprint(os.getpid(), tmp_path)
    assert set(usage) == {"pid", *ALLOWED}
    assert (usage["raft_log_mb"], usage["disk_mb"]) == (0.3, 0.1)


@pytest.mark.parametrize("leftover", [0, 1])
def test_a_row_that_outlives_its_job_is_a_leak(leftover: int) -> None:
    ops = history(call(0, 0, 1, "rows", got={"nodes": 2, "scaling_events": leftover}))
    assert check_rows(ops).valid is (not leftover)


def test_an_empty_history_proves_nothing() -> None:
    checks = (check_job_writes, check_convergence, check_rows)
    assert [check(history()).valid for check in checks] == [None] * 3


@pytest.mark.parametrize(
    ("cpu_ms", "word", "valid"),
    [(3, "waiting", True), (90, "working", True), (900, "working", False)],
)
def test_stalls_are_grouped_by_cause_and_checked_by_cpu_time(
    *, cpu_ms: int, word: str, valid: bool
) -> None:
    fields = {"stalled_ms": 5000, "cpu_ms": cpu_ms, "task": "", "work": "a.py:1 f", "not_logged": 2}
    record = logging.makeLogRecord({"name": "x", "msg": "event loop stalled", "fields": fields})
    result = check_stalls({"server-1": f"{TextFormatter().format(record)}\n" * 2})
    assert result.valid is valid
    assert result.offending == [
        f"{word}: 2x, {cpu_ms} ms of CPU time in 5000 ms on server-1: a.py:1 f"
    ]


def test_servers_whose_states_differ_make_a_run_invalid() -> None:
    assert check_logs({"server-1": "a server's state has diverged from the others"}).valid is False


def test_a_spared_node_is_not_killed(tmp_path: Path) -> None:
    cluster = OwnCluster(tmp_path, 3, spared=["server-1"])
    assert killable(cluster, cluster.names) == ["server-2", "server-3"]
    with pytest.raises(NothingToStrikeError, match="protects server-1"):
        killable(cluster, ["server-1"])


def test_a_subnet_in_use_is_omitted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "getpid", lambda: 250)
    assert free_subnet("127.0") == "127.0.1"
