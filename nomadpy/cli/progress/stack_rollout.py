"""Follow a stack's jobs as they come up in dependency order, and as they stop."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.hints import proposed
from nomadpy.cli.core.output import each_line, now_ns, say, warn
from nomadpy.cli.progress.follow import INTERRUPTED, Follower
from nomadpy.cli.progress.placement import waits
from nomadpy.cli.progress.retrying_reads import SteadyReader
from nomadpy.importers.jobs.stack import JobText
from nomadpy.models.statuses import EVAL_TERMINAL
from nomadpy.runtime.printable import one_line

Row = dict[str, Any]
STOP_TIMEOUT_S = 60
SETTLE_S = 3
"""How long a new task without a deployment is watched, so that one that crashes on startup is reported."""
_MAX_QUERIED = 5
_MAX_RESTARTS = 5
_REPORT_TIMEOUT_S = 30
"""How long the servers get to learn about an exit that the task's node already knows about."""


def follow_stack(call: Call, registered: list[tuple[JobText, Row]]) -> int:
    """Return the exit code of `job run` for the first job that does not come up, because later ones may wait for it."""
    awaited = {
        dependency.get("Job")
        for job, _ in registered
        for holder in (job.job, *job.job["TaskGroups"])
        for dependency in holder.get("DependsOn") or ()
        if dependency.get("Condition") == "complete"
    }
    try:
        for job, response in registered:
            if response.get("EvalID") and (
                status := _follow(call, job, response, job.id in awaited)
            ):
                return status
    except KeyboardInterrupt as cause:
        raise CliError("Stopped monitoring. The rollout continues.", status=INTERRUPTED) from cause
    return 0


def stop_jobs(call: Call, jobs: list[Row]) -> None:
    """Stop listed jobs, and wait up to STOP_TIMEOUT_S for their tasks to exit."""
    for job in jobs:
        scope = {"namespace": job["Namespace"]}
        call.client.delete(f"/v1/job/{escaped(job['ID'])}", scope, doing="stopping job")
    deadline_ns = now_ns() + STOP_TIMEOUT_S * 10**9
    for job in jobs:
        for rows in _watch(call, job["Namespace"], job["ID"], "allocations"):
            if not any(alloc["ClientStatus"] in ("pending", "running") for alloc in rows):
                break
            if now_ns() > deadline_ns:
                warn(one_line(f'The tasks of job "{job["ID"]}" are still stopping.'))
                break


def _follow(call: Call, job: JobText, response: Row, awaited: bool) -> int:
    follower = Follower.of(call)
    if status := follower.evaluation(_deciding_evaluation(call, job, response)):
        return status
    return 0 if follower.saw_deployment else _started(call, job, response, to_end=awaited)


def _watch(call: Call, namespace: str, job_id: str, part: str) -> Iterator[list[Row]]:
    reader, index = SteadyReader(call.client, warn), 0
    while True:
        query = {"namespace": namespace, "index": index, "wait": "1s"}
        rows, index = reader.get_indexed(
            f"/v1/job/{escaped(job_id)}/{part}", query, doing=f"listing {part}"
        )
        yield rows or []


def _deciding_evaluation(call: Call, job: JobText, response: Row) -> str:
    """Return the first evaluation since the registration that did not just wait for dependencies."""
    last_printed: list[str] = []
    for rows in _watch(call, job.namespace, job.id, "evaluations"):
        for evaluation in sorted(rows, key=lambda row: row["CreateIndex"]):
            if (
                evaluation["CreateIndex"] < response["EvalCreateIndex"]
                and evaluation["ID"] != response["EvalID"]
            ):
                continue
            if evaluation["Status"] not in EVAL_TERMINAL or evaluation["Status"] == "canceled":
                continue
            if not evaluation.get("WaitsFor"):
                return str(evaluation["ID"])
            if not last_printed:
                last_printed = [f"{job.id} is waiting for:", *waits(evaluation["WaitsFor"], "  ")]
                say(each_line(last_printed))
    raise AssertionError


def _started(call: Call, job: JobText, response: Row, *, to_end: bool) -> int:
    """Wait for a job without a new deployment to start or, with `to_end`, to finish."""
    unfinished = ("pending", "running") if to_end else ("pending",)
    settled_ns, restart_counts = 0, set[int]()
    for rows in _watch(call, job.namespace, job.id, "allocations"):
        current = [
            alloc
            for alloc in rows
            if alloc["DesiredStatus"] == "run" and not alloc.get("NextAllocation")
        ]
        newest = max((alloc["JobVersion"] for alloc in current), default=0)
        current = [alloc for alloc in current if alloc["JobVersion"] == newest]
        restarts = max(
            (task["Restarts"] for a in current for task in _tasks(a).values()), default=0
        )
        if restarts not in restart_counts:
            restart_counts.add(restarts)
            settled_ns = 0
        is_crash_looping = not to_end and len(restart_counts) > _MAX_RESTARTS
        if is_crash_looping or any(_has_failed(alloc) or _is_unhealthy(alloc) for alloc in current):
            hint = proposed(call.client.settings, "job status", [job.id], namespace=job.namespace)
            warn(one_line(f'Job "{job.id}" has failed or is unhealthy. For details, run: {hint}'))
            return 1
        if any(alloc["ClientStatus"] in unfinished for alloc in current):
            settled_ns = 0
            continue
        settled_ns = settled_ns or now_ns() + SETTLE_S * 10**9
        new = [a for a in current if a["ClientStatus"] == "running" and _is_new(a, response)]
        if not new or now_ns() >= settled_ns + _REPORT_TIMEOUT_S * 10**9:
            break
        if now_ns() >= settled_ns and not any(_is_outdated(call, a) for a in new[:_MAX_QUERIED]):
            break
    return 0


def _is_new(alloc: Row, response: Row) -> bool:
    """Whether this command started the allocation, or perhaps an interrupted one just before it."""
    is_recent = alloc["ModifyTime"] > now_ns() - _REPORT_TIMEOUT_S * 10**9
    is_healthy = (alloc.get("DeploymentStatus") or {}).get("Healthy")
    return bool(
        alloc["CreateIndex"] >= response["EvalCreateIndex"] or (is_recent and not is_healthy)
    )


def _is_outdated(call: Call, alloc: Row) -> bool:
    """Whether a task that the servers list as running has exited. A busy node reports that seconds later."""
    try:
        with contextlib.closing(Client(call.client.settings, answer_s=_REPORT_TIMEOUT_S)) as client:
            path = f"/v1/client/allocation/{alloc['ID']}/stats"
            running = client.get(path, {"namespace": alloc["Namespace"]})["Tasks"] or {}
    except CliError:
        return False
    states = _tasks(alloc).items()
    return any(state["State"] == "running" and name not in running for name, state in states)


def _tasks(alloc: Row) -> Row:
    return alloc.get("TaskStates") or {}


def _has_failed(alloc: Row) -> bool:
    states = _tasks(alloc).values()
    return alloc["ClientStatus"] == "failed" or any(state["Failed"] for state in states)


def _is_unhealthy(alloc: Row) -> bool:
    return (alloc.get("DeploymentStatus") or {}).get("Healthy") is False
