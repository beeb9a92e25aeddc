"""What `job status` shows of a periodic or parameterized job: when it is launched, and the jobs that were launched from it."""

from __future__ import annotations

from typing import Any

from nomadpy.cli.client import Client
from nomadpy.cli.job.rows import status_of
from nomadpy.cli.lookup import in_namespace
from nomadpy.cli.output import now_ns, pairs, section, stamp, table, until

Row = dict[str, Any]
_STATUSES = ("Pending", "Running", "Dead")


def is_template(job: Row) -> bool:
    """Whether a job is parameterized and waits for dispatches. A dispatched one has the same block."""
    return bool(job.get("ParameterizedJob")) and not job.get("Dispatched")


def is_parent(job: Row) -> bool:
    """Whether other jobs run for this one, which has no allocations of its own."""
    return bool(job.get("Periodic")) or is_template(job)


def next_launch(job: Row) -> str:
    """When a periodic job is launched next, by this machine's clock; or why it is not."""
    from nomadpy.jobspec.cron import CronError, next_launch  # only periodic jobs pay for it

    periodic: Row = job["Periodic"]
    if job.get("Stop"):
        return "none: the job is stopped"
    if not periodic["Enabled"]:
        return "none: the schedule is not enabled"
    if is_template(job):
        return "none: each dispatched job has the schedule"
    now = now_ns()
    specs = periodic.get("Specs") or [periodic["Spec"]]
    try:
        found = [next_launch(one, now, periodic.get("TimeZone") or "UTC") for one in specs]
    except CronError as fault:
        return f"unknown: {fault}"
    launches = [one for one in found if one is not None]
    return f"{stamp(min(launches))} ({until(min(launches))})" if launches else "none is left"


def _limits(rules: Row) -> list[tuple[str, object]]:
    """How many dispatches run at once, where that is limited."""
    if not rules.get("MaxRunning"):
        return []
    key = rules.get("ConcurrencyKey")
    return [("Run At Once", f"{rules['MaxRunning']}" + (f' for each "{key}"' if key else ""))]


def queue_places(client: Client, job: Row) -> dict[str, int]:
    """The places of launched jobs that wait for their turn; of a parent or of one such job."""
    query = {**in_namespace(job), "job": job["ID"]}
    found = client.get("/v1/jobs/graph", query, doing="querying the queue")
    return {row["JobID"]: row["Place"] for row in found["Queue"] if row["Place"]}


def show_children(client: Client, job: Row, summary: Row) -> None:
    """What a dispatch may and must have, how many jobs were launched, and each of them, newest first."""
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
    places = queue_places(client, job) if limited else {}
    shown = [
        [
            row["ID"],
            status_of(row) + (f" (place {places[row['ID']]})" if places.get(row["ID"]) else ""),
            stamp(row["SubmitTime"]),
        ]
        for row in children
    ]
    none = f"No instances of {'parameterized' if template else 'periodic'} job found"
    section(title, table("ID|Status|Submit Date", shown) if shown else none)
