"""Create child jobs: one for each launch of a periodic job and each dispatch of a parameterized job."""

from collections.abc import Mapping

import msgspec

from nomadpy.jobspec.interpolate import escape, interpolate
from nomadpy.models.allocations.history import owner_of
from nomadpy.models.jobs.job import Job, ParameterizedJobConfig
from nomadpy.runtime.errors import InvalidRequestError, ValidationError
from nomadpy.runtime.units import SECOND

SECOND_NS = SECOND
MAX_PAYLOAD = 16 * 1024
MAX_QUEUED = 10_000
"""The maximum number of queued or running children for a job that limits its concurrency."""
PERIODIC = "/periodic-"
DISPATCH = "/dispatch-"
RETRY = "/retry-"


def is_parent(job: Job) -> bool:
    """Whether a job only launches children."""
    return job.periodic is not None or (job.parameterized_job is not None and not job.dispatched)


def run_owner(job: Job) -> str:
    """Return the ID of the job that lists this job's runs, and whose callers can read them.

    A one-off command has a parent too, but its output is not for that parent's callers.
    """
    return owner_of(job) if job.parent_id else job.id


def launched(parent: Job, launch_ns: int, now_ns: int) -> Job:
    """Return the child job for one launch. Its ID includes the launch time in seconds."""
    job_id = f"{parent.id}{PERIODIC}{launch_ns // SECOND_NS}"
    return _launch(parent, job_id, now_ns)


def check_launchable(job: Job) -> None:
    """Raise ValidationError unless the job is periodic and has its parameters."""
    if job.periodic is None:
        raise ValidationError("can't force launch non-periodic job")
    rules = job.parameterized_job
    if rules and not job.dispatched and (rules.meta_required or rules.payload == "required"):
        raise ValidationError(
            f'job "{job.id}" has required parameters; dispatch it with `nomadpy job dispatch`, '
            "then force the dispatched job",
            status=400,
        )


def relaunched(parent: Job, now_ns: int, random: str) -> Job:
    """Return the child job that retries a periodic launch. It leaves the schedule as it is. Raises ValidationError."""
    check_launchable(parent)
    return _launch(parent, f"{parent.id}{RETRY}{now_ns // SECOND_NS}-{random}", now_ns)


def is_launch(child: Job) -> bool:
    """Whether a job is a launch of a schedule, or the retry of one."""
    return child.id.startswith((child.parent_id + PERIODIC, child.parent_id + RETRY))


def updated_launch(parent: Job, child: Job, now_ns: int) -> Job:
    """Return a launch as its parent's current version defines it. A retry still skips the indexes that are done."""
    return msgspec.structs.replace(
        _launch(parent, child.id, now_ns), done_indexes=child.done_indexes
    )


def _launch(parent: Job, job_id: str, now_ns: int) -> Job:
    # A child that was not dispatched would look like another parameterized job, and never finish.
    rules = parent.parameterized_job if parent.dispatched else None
    child = _child(parent, job_id, now_ns)
    return msgspec.structs.replace(child, periodic=None, parameterized_job=rules)


def launch_of(child: Job) -> int | None:
    """Return a periodic child's launch time in Unix nanoseconds, or None for any other job."""
    prefix = f"{child.parent_id}{PERIODIC}"
    seconds = child.id.removeprefix(prefix)
    if not child.parent_id or not child.id.startswith(prefix) or not seconds.isdecimal():
        return None
    return int(seconds) * SECOND_NS


def check_dispatch(rules: ParameterizedJobConfig, payload: bytes, meta: Mapping[str, str]) -> None:
    """Raise ValidationError unless a job accepts this payload and these parameters."""
    if len(payload) > MAX_PAYLOAD:
        raise ValidationError(f"Payload exceeds maximum size; {len(payload)} > {MAX_PAYLOAD}")
    if rules.payload == "required" and not payload:
        raise ValidationError("Payload is not provided but required by parameterized job")
    if rules.payload == "forbidden" and payload:
        raise ValidationError("Payload provided but forbidden by parameterized job")
    required, optional = rules.meta_required or [], rules.meta_optional or []
    unpermitted = sorted(set(meta) - {*required, *optional})
    if unpermitted:
        listed = " ".join(unpermitted)
        raise ValidationError(f"Dispatch request included unpermitted metadata keys: [{listed}]")
    missing = sorted(set(required) - set(meta))
    if missing:
        raise ValidationError(f"Dispatch did not provide required meta keys: [{' '.join(missing)}]")


def dispatched(
    parent: Job,
    *,
    payload: bytes,
    meta: Mapping[str, str],
    now_ns: int,
    random: str,
    prefix: str = "",
    token: str = "",
    priority: int = 0,
) -> Job:
    """Return the child job for one dispatch.

    random: makes its ID unique. prefix: precedes the timestamp in the ID. token: the idempotency token. Raises
    ValidationError or InvalidRequestError if the parent does not allow the dispatch.
    """
    rules = parent.parameterized_job
    if rules is None or parent.dispatched:
        raise ValidationError(f'Specified job "{parent.id}" is not a parameterized job')
    if parent.stop:
        raise ValidationError(f'Specified job "{parent.id}" is stopped')
    if priority and not 1 <= priority <= 100:
        raise InvalidRequestError("job priority must be between [1, 100]", status=500)
    check_dispatch(rules, payload, meta)
    name = "-".join(part for part in (prefix, str(now_ns // SECOND_NS), random) if part)
    return msgspec.structs.replace(
        _child(parent, f"{parent.id}{DISPATCH}{name}", now_ns),
        dispatched=True,
        parameterized_job=_without_used_defaults(rules, parent.meta or {}, meta),
        payload=payload or None,
        meta={**(parent.meta or {}), **meta} or None,
        priority=priority or parent.priority,
        dispatch_idempotency_token=token,
    )


def protected_meta(job: Job, placement: Mapping[str, str]) -> dict[str, str]:
    """Return the job's metadata, such that interpolating it once cannot put a secret into a dispatched value.

    Whoever dispatches a job may have no right to edit it. Their values are resolved here, only with the names that describe
    the allocation's `placement`, and then escaped. Node metadata is excluded, because operators can store anything in it.
    """
    rules = job.parameterized_job
    if rules is None or not job.dispatched:
        return job.meta or {}
    sent = {*(rules.meta_required or ()), *(rules.meta_optional or ())}
    public = {name: value for name, value in placement.items() if not name.startswith("meta.")}
    return {
        key: escape(interpolate(value, public)) if key in sent else value
        for key, value in (job.meta or {}).items()
    }


def _without_used_defaults(
    rules: ParameterizedJobConfig, defaults: Mapping[str, str], meta: Mapping[str, str]
) -> ParameterizedJobConfig:
    """The job's author wrote the defaults, so `protected_meta` must leave their references alone."""
    used = {key for key, value in defaults.items() if key not in meta and "${" in value}
    if used.isdisjoint(rules.meta_optional or ()):
        return rules
    optional = [key for key in rules.meta_optional or () if key not in used]
    return msgspec.structs.replace(rules, meta_optional=optional or None)


def _child(parent: Job, job_id: str, now_ns: int) -> Job:
    return msgspec.structs.replace(
        parent,
        id=job_id,
        name=job_id,
        parent_id=parent.id,
        status="pending",
        status_description="",
        stable=False,
        version=0,
        version_tag=None,
        submit_time=now_ns,
        create_index=0,
        modify_index=0,
        job_modify_index=0,
    )
