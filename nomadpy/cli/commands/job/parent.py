"""The `job status` output for periodic and parameterized jobs: the next launch time and the child jobs."""

from typing import Any

from nomadpy.api_client.client import Client
from nomadpy.cli.commands.job.rows import status_of, with_health
from nomadpy.cli.core.id_lookup import in_namespace
from nomadpy.cli.core.output import now_ns, pairs, section, stamp, table, until

Row = dict[str, Any]
_STATUSES = ("Pending", "Running", "Dead")


def is_template(job: Row) -> bool:
    """Return whether a job is a parameterized parent. Dispatched children have the same block."""
    return bool(job.get("ParameterizedJob")) and not job.get("Dispatched")


def is_parent(job: Row) -> bool:
    """Return whether a job launches child jobs instead of having its own allocations."""
    return bool(job.get("Periodic")) or is_template(job)


def next_launch(job: Row) -> str:
    """Return a periodic job's next launch time by the local clock, or the reason it has none."""
    from nomadpy.jobspec.schedules.cron import (  # imported only for periodic jobs
        CronError,
        next_launch,
    )

    periodic: Row = job["Periodic"]
    if job.get("Stop"):
        return "none (job stopped)"
    if not periodic["Enabled"]:
        return "none (schedule disabled)"
    if is_template(job):
        return "none (the schedule applies to each dispatched job)"
    now = now_ns()
    specs = periodic.get("Specs") or [periodic["Spec"]]
    try:
        candidates = [next_launch(spec, now, periodic.get("TimeZone") or "UTC") for spec in specs]
    except CronError as problem:
        return f"unknown: {problem}"
    launches = [launch for launch in candidates if launch is not None]
    return (
        f"{stamp(min(launches))} ({until(min(launches))})"
        if launches
        else "none (no future launches)"
    )


def _limits(rules: Row) -> list[tuple[str, object]]:
    """Return the dispatch concurrency limit, if there is one."""
    if not rules.get("MaxRunning"):
        return []
    key = rules.get("ConcurrencyKey")
    return [("Max Concurrent", f"{rules['MaxRunning']}" + (f' for each "{key}"' if key else ""))]


def queue_places(client: Client, job: Row) -> dict[str, int]:
    """Return the queue positions of waiting child jobs, given the parent or one of the children."""
    query = {**in_namespace(job), "job": job["ID"]}
    graph = client.get("/v1/jobs/graph", query, doing="querying the queue")
    return {row["JobID"]: row["Place"] for row in graph["Queue"] if row["Place"]}


def show_children(client: Client, job: Row, summary: Row) -> None:
    """Show the dispatch requirements, the child job summary, and the child jobs, newest first."""
    template = is_template(job)
    if template:
        rules = job["ParameterizedJob"]
        section(
            "Parameterized Job",
            pairs(
                [
                    ("Payload", rules.get("Payload") or "optional"),
                    ("Required Metadata", ", ".join(rules.get("MetaRequired") or [])),
                    ("Optional Metadata", ", ".join(rules.get("MetaOptional") or [])),
                    *_limits(rules),
                ]
            ),
        )
    counts = summary.get("Children") or {}
    title = "Parameterized Job Summary" if template else "Children Job Summary"
    section(title, table("|".join(_STATUSES), [[counts.get(name, 0) for name in _STATUSES]]))
    query = {**in_namespace(job), "prefix": f"{job['ID']}/"}
    rows: list[Row] = client.get("/v1/jobs", query, doing="querying launched jobs")
    children = sorted(
        (row for row in rows if row["ParentID"] == job["ID"]),
        key=lambda row: -int(row["CreateIndex"]),
    )
    title = "Dispatched Jobs" if template else "Previously Launched Jobs"
    limited = (job.get("ParameterizedJob") or {}).get("MaxRunning") or (
        job.get("Periodic") or {}
    ).get("MaxRunning")
    positions = queue_places(client, job) if limited else {}
    cells = [
        [
            row["ID"],
            status_of(row)
            + (f" (position {positions[row['ID']]})" if positions.get(row["ID"]) else ""),
            stamp(row["SubmitTime"]),
        ]
        for row in children
    ]
    none = f"No instances of {'parameterized' if template else 'periodic'} job found"
    section(title, with_health("ID|Status|Submit Date", cells, children) if cells else none)
