"""Validate a canonical job (canonicalize.py), reporting all errors together with Nomad's wording.

Returns error messages, with nested errors already formatted as the API shows them. Rules that depend on cluster
state, such as whether the namespace or node pool exists, are checked elsewhere.
"""

from collections.abc import Iterable
from urllib.parse import quote

from nomadpy.hcl.durations import go_quote
from nomadpy.jobspec.canonical.defaults import DEFAULT_STAGGER
from nomadpy.jobspec.dependencies import dependency_errors
from nomadpy.jobspec.run_policy import run_policy_errors
from nomadpy.jobspec.schedules import cron
from nomadpy.jobspec.validation.error_list import format_errors, nested
from nomadpy.jobspec.validation.group import group_errors, group_warnings
from nomadpy.jobspec.validation.hazards import hazard_warnings
from nomadpy.jobspec.validation.ineffective import ineffective_settings
from nomadpy.jobspec.validation.network_policy import network_policy_errors
from nomadpy.jobspec.validation.placement import (
    affinity_errors,
    constraint_errors,
    neighbor_errors,
    spread_errors,
)
from nomadpy.jobspec.validation.proxy import proxied_job_errors
from nomadpy.jobspec.workers import worker_errors
from nomadpy.models.jobs.job import Job, ParameterizedJobConfig, PeriodicConfig, TaskGroup
from nomadpy.runtime.errors import ValidationError

TYPES = ("service", "batch", "system", "sysbatch")
PAYLOAD_MODES = ("optional", "required", "forbidden")
MAX_ID_IN_URL = 7168
"""The maximum URL-escaped job ID length. Many proxies limit the request line, including path and query, to 8190 bytes."""


def validate(
    job: Job, *, max_priority: int = 100, max_count: int = 0, check_groups: bool = True
) -> list[str]:
    """Return the job's top-level validation errors, or an empty list if it is valid.

    max_priority: the server's job_max_priority. max_count: its job_max_count, or 0 for no limit. check_groups: False if
    a job that differs only in its ID and name was valid.
    """
    problems = _identity(job)
    problems += _placement(job)
    problems += _groups(job) if check_groups else ()
    problems += ineffective_settings(job) if check_groups else ()
    problems += proxied_job_errors(job)
    problems += network_policy_errors(job)
    problems += dependency_errors(job)
    problems += _queues(job)
    problems += run_policy_errors(job, max_priority)
    problems += worker_errors(job, max_count)
    if job.periodic is not None and job.periodic.enabled:
        problems += _periodic(job.periodic, job.type)
    if job.parameterized_job is not None and not job.dispatched:
        problems += _parameterized(job.parameterized_job, job.type)
    if not 1 <= job.priority <= max_priority:
        problems.append(f"job priority must be between [1, {max_priority}]")
    if job.payload and not job.dispatched:
        problems.append("job can't be submitted with a payload, only dispatched")
    return problems + count_errors(job, max_count)


def count_errors(job: Job, max_count: int) -> list[str]:
    """Return an error if the job requests more than `max_count` allocations. 0 means no limit."""
    total = sum(group.count for group in job.task_groups or [])
    if not max_count or total <= max_count:
        return []
    return [f"total count was greater than configured job_max_count: {total} > {max_count}"]


def check(job: Job, *, max_priority: int = 100, max_count: int = 0) -> None:
    """Raise ValidationError (500) with all errors, as job registration does."""
    problems = validate(job, max_priority=max_priority, max_count=max_count)
    if problems:
        raise ValidationError(format_errors(problems))


def warnings(job: Job) -> list[str]:
    """Return warnings about valid but probably unintended settings."""
    notes: list[str] = []
    if job.periodic is not None and job.periodic.spec:
        notes.append("cron is deprecated and may be removed in a future release. Use crons instead")
    updated = [group for group in job.task_groups or [] if group.update is not None]
    promoting = [g for g in updated if g.update is not None and g.update.auto_promote]
    if promoting and len(promoting) != len(updated):
        notes.append("auto_promote must be true for all groups to enable automatic promotion")
    for group in job.task_groups or []:
        group_notes = [*group_warnings(group), *hazard_warnings(job, group)]
        notes += nested(f"Group {go_quote(group.name)} has warnings", group_notes)
    if job.type in ("service", "system") and any(map(_outpaces_stagger, updated)):
        notes.append(
            "stagger has no effect, so this job updates faster than it specifies. "
            "Set min_healthy_time to wait between batches"
        )
    return notes


def _outpaces_stagger(group: TaskGroup) -> bool:
    """Whether a group sets a stagger that its deployment will not wait for."""
    update = group.update
    if update is None or update.max_parallel <= 0 or update.stagger == DEFAULT_STAGGER:
        return False
    return update.stagger > update.min_healthy_time


def _identity(job: Job) -> list[str]:
    problems: list[str] = []
    if not job.region:
        problems.append("Missing job region")
    if not job.id:
        problems.append("Missing job ID")
    elif " " in job.id:
        problems.append("Job ID contains a space")
    elif "\0" in job.id:
        problems.append("Job ID contains a null character")
    elif (length := len(quote(job.id, safe=""))) > MAX_ID_IN_URL:
        problems.append(
            f"Job ID is too long: {length} characters when URL-encoded, but the limit is {MAX_ID_IN_URL}"
        )
    if not job.name:
        problems.append("Missing job name")
    elif "\0" in job.name:
        problems.append("Job Name contains a null character")
    if not job.namespace:
        problems.append("Job must be in a namespace")
    if not job.type:
        problems.append("Missing job type")
    elif job.type not in TYPES:
        problems.append(f"Invalid job type: {go_quote(job.type)}")
    if not job.datacenters and job.multiregion is None:
        problems.append("Missing job datacenters")
    if any(not name for name in job.datacenters or []):
        problems.append("Job datacenter must be non-empty string")
    return problems


def _placement(job: Job) -> list[str]:
    problems = neighbor_errors(job)
    if not job.task_groups:
        problems.append("Missing job task groups")
    for number, constraint in enumerate(job.constraints or [], 1):
        problems += nested(f"Constraint {number} validation failed", constraint_errors(constraint))
    if job.type == "system":
        if job.affinities:
            problems.append("System jobs may not have an affinity block")
        if job.spreads:
            problems.append("System jobs may not have a spread block")
        return problems
    for number, affinity in enumerate(job.affinities or [], 1):
        problems += nested(f"Affinity {number} validation failed", affinity_errors(affinity))
    for number, spread in enumerate(job.spreads or [], 1):
        problems += nested(f"Spread {number} validation failed", spread_errors(spread))
    return problems


def _groups(job: Job) -> list[str]:
    problems: list[str] = []
    seen: dict[str, int] = {}
    groups = job.task_groups or []
    for number, group in enumerate(groups, 1):
        if not group.name:
            problems.append(f"Job task group {number} missing name")
        elif group.name in seen:
            problems.append(
                f"Job task group {number} redefines '{group.name}' from group {seen[group.name]}"
            )
        else:
            seen[group.name] = number
        problems += _delays(group.shutdown_delay, group.stop_after_client_disconnect, job.type)
        problems += _max_run(group.max_run_duration, job.type)
        if job.type == "system" and group.count > 1:
            problems.append(
                f"Job task group {group.name} has count {group.count}. "
                "Count cannot exceed 1 with system scheduler"
            )
    for group in groups:
        problems += nested(f"Task group {group.name} validation failed", group_errors(group, job))
    return problems


def _delays(shutdown: int | None, stop_after: int | None, job_type: str) -> Iterable[str]:
    if shutdown is not None and shutdown < 0:
        yield "ShutdownDelay must be a positive value"
    if stop_after is not None and stop_after < 0:
        yield "stop_after_client_disconnect must be a positive value"
    elif stop_after and job_type not in ("batch", "service"):
        yield "stop_after_client_disconnect can only be set in batch and service jobs"


def _max_run(duration: int | None, job_type: str) -> Iterable[str]:
    if duration is not None and duration < 0:
        yield "max_run_duration must be a positive value"
    elif duration and job_type not in ("batch", "sysbatch"):
        yield "max_run_duration can only be set in batch and sysbatch jobs"


def _queues(job: Job) -> Iterable[str]:
    """Validate the max_running extension, which limits concurrent child jobs."""
    launches, dispatches = job.periodic, job.parameterized_job
    if launches is not None and launches.max_running < 0:
        yield f"periodic max_running must be at least 1, or 0 for no limit; got {launches.max_running}"
    if launches is not None and launches.max_running and launches.prohibit_overlap:
        yield "periodic max_running (queue launches) and prohibit_overlap (skip launches) cannot be used together"
    if dispatches is None:
        return
    if dispatches.max_running < 0:
        yield (
            f"parameterized max_running must be at least 1, or 0 for no limit; got {dispatches.max_running}"
        )
    key = dispatches.concurrency_key
    if key and not dispatches.max_running:
        yield "parameterized concurrency_key requires max_running, which sets the concurrency limit for each value"
    known = {
        *(job.meta or {}),
        *(dispatches.meta_required or ()),
        *(dispatches.meta_optional or ()),
    }
    if key and key not in known:
        yield (
            f"parameterized concurrency_key {go_quote(key)} is not one of the "
            "job's metadata keys; add it to meta_required or meta_optional"
        )


def _periodic(periodic: PeriodicConfig, job_type: str) -> list[str]:
    problems: list[str] = []
    if job_type not in ("batch", "sysbatch"):
        problems.append('Periodic can only be used with "batch" or "sysbatch" scheduler')
    inner: list[str] = []
    if not periodic.spec and not any(periodic.specs or ()):
        inner.append("Must specify a spec")
    if periodic.spec and periodic.specs:
        inner.append("Only cron or crons may be used")
    if not cron.known_zone(periodic.time_zone or "UTC"):
        inner.append(
            f"Invalid time zone {go_quote(periodic.time_zone)}: unknown time zone {periodic.time_zone}"
        )
    if periodic.spec_type != "cron":
        inner.append(f"Unknown periodic specification type {go_quote(periodic.spec_type)}")
    else:
        for spec in [periodic.spec, *(periodic.specs or [])]:
            problem = cron.error_of(spec) if spec else ""
            if problem:
                inner.append(f"Invalid cron spec {go_quote(spec)}: {problem}")
    if inner:
        problems.append(format_errors(inner))
    return problems


def _parameterized(config: ParameterizedJobConfig, job_type: str) -> list[str]:
    problems: list[str] = []
    if job_type not in ("batch", "sysbatch"):
        problems.append('Parameterized job can only be used with "batch" or "sysbatch" scheduler')
    inner: list[str] = []
    if config.payload not in PAYLOAD_MODES:
        inner.append(f"Unknown payload requirement: {go_quote(config.payload)}")
    overlap = sorted(set(config.meta_optional or []) & set(config.meta_required or []))
    if overlap:
        inner.append(
            f"Required and optional meta keys should be disjoint. Following keys exist in both: [{' '.join(overlap)}]"
        )
    if inner:
        problems.append(format_errors(inner))
    return problems
