"""Convert the services that run on a schedule or on request."""

import math
import re

from msgspec.structs import replace

from nomadpy.importers.compose.storage import size_bytes
from nomadpy.importers.model import (
    MHZ_PER_CORE,
    Dispatch,
    Restart,
    Schedule,
    Workload,
    reference,
    slug,
)
from nomadpy.importers.source import Field
from nomadpy.jobspec.run_policy import MAX_RETRIES
from nomadpy.jobspec.schedules.cron import error_of, next_launch
from nomadpy.models.allocations import interruptions
from nomadpy.models.jobs.run import RunPolicy, Workers
from nomadpy.runtime.units import SECOND

SCHEDULE = "x-nomadpy-schedule"
DISPATCH = "x-nomadpy-dispatch"
_SHARED_SETTINGS = ("time_limit", "retries", "retention", "notify")
_SCHEDULE_SETTINGS = ("cron", "time_zone", *_SHARED_SETTINGS)
_DISPATCH_SETTINGS = (
    "parameters",
    "callers",
    "max_running",
    "max_queued",
    "max_rate",
    "max_count",
    "max_time_limit",
    "max_retries",
    "max_priority",
    "max_cpus",
    "max_memory",
    "workers",
    *_SHARED_SETTINGS,
)
_WORKER_SETTINGS = (
    "min",
    "max",
    "concurrency",
    "port",
    "path",
    "idle_timeout",
    "start_timeout",
    "batch_size",
    "batch_wait",
    "max_runs",
)
_WORKER_RETRIES = 3
"""A worker can fail for reasons that have nothing to do with a run, such as a database switchover."""
_PARAMETER = re.compile(r"(?!nomadpy_)[A-Za-z_][A-Za-z0-9_]*")


def add_schedule(workload: Workload, *, is_needed: bool, is_preview: bool) -> None:
    """Turn a service with a schedule into a periodic job. is_needed: another service depends on it. Raises InvalidRequestError."""
    if not (field := workload.origin[SCHEDULE]):
        return
    _make_batch(workload, field, is_needed=is_needed)
    if is_preview:
        field.differs("a preview does not run scheduled tasks")
    cron = field if field.is_text else field["cron"]
    zone = ""
    if not field.is_text:
        _read_settings(workload, field, _SCHEDULE_SETTINGS, is_preview=is_preview)
        zone = field["time_zone"].text()
    if len(text := cron.required()) > 256 or not (error_of(text) or next_launch(text, 0)):
        raise cron.error(
            "must be a cron expression of at most 256 characters, for a date that exists"
        )
    _check_six_fields(cron)
    workload.schedule = Schedule(text, zone, overlap=False, enabled=not is_preview)


def _check_six_fields(cron: Field) -> None:
    """Other schedulers for containers read the first of six fields as the second."""
    fields = cron.text().split()
    if len(fields) != 6:
        return
    seconds_first = " ".join(fields[1:] if fields[0] == "0" else [*fields, "*"])
    if error_of(seconds_first):
        return
    advice = (
        "six fields are minute, hour, day of month, month, day of week and year; "
        f'if the first is meant as seconds, write "{seconds_first}"'
    )
    if error_of(cron.text()):
        raise cron.error(f"is invalid, because {advice}")
    cron.blocks(advice)


def add_dispatch(
    workload: Workload, workloads: list[Workload], *, is_needed: bool, is_preview: bool
) -> None:
    """Turn a service that runs on request into a parameterized job. Raises InvalidRequestError."""
    field = workload.origin[DISPATCH]
    if not field or (field.is_text and not field.flag()):
        return
    if workload.schedule:
        raise field.error(f"cannot be combined with {SCHEDULE}; use two services")
    _make_batch(workload, field, is_needed=is_needed)
    if field.is_text:
        workload.dispatch = Dispatch([], {})
        return
    _read_settings(workload, field, _DISPATCH_SETTINGS, is_preview=is_preview)
    parameters = field["parameters"].entries()
    for name, entry in parameters.items():
        if not _PARAMETER.fullmatch(name):
            raise entry.error(
                "must be a valid environment variable name without the prefix nomadpy_"
            )
    defaults = {name: entry.text() for name, entry in parameters.items() if entry}
    required = [name for name in parameters if name not in defaults]
    workload.dispatch = Dispatch(required, defaults, field["max_running"].integer())
    callers = {_add_caller(entry, workload, workloads) for entry in field["callers"].each()}
    workload.run_policy = replace(
        workload.run_policy,
        max_count=field["max_count"].integer(),
        max_time_limit=_duration_ns(field["max_time_limit"]),
        max_retries=field["max_retries"].integer(),
        max_priority=field["max_priority"].integer(),
        max_cpu=round(field["max_cpus"].number() * MHZ_PER_CORE),
        max_memory_mb=math.ceil(size_bytes(field["max_memory"]) / (1 << 20)),
        max_queued=field["max_queued"].integer(),
        max_rate=field["max_rate"].number(),
        callers=sorted(callers) or None,
        workers=_workers(field["workers"]),
    )
    group = workload.groups[0]
    if workload.run_policy.workers and not field["retries"] and group.restart.attempts == 0:
        group.reschedules = _WORKER_RETRIES


def _workers(field: Field) -> Workers | None:
    if not field or (field.is_text and not field.flag()):
        return None
    if field.is_text:
        return Workers(max=1)
    for key, entry in field.entries().items():
        if key not in _WORKER_SETTINGS:
            raise entry.error(f"is not a setting; use {', '.join(_WORKER_SETTINGS)}")
    minimum = field["min"].integer()
    return Workers(
        min=minimum,
        max=field["max"].integer() or max(minimum, 1),
        concurrency=field["concurrency"].integer(),
        port=field["port"].integer(),
        path=field["path"].text(),
        idle_timeout=_duration_ns(field["idle_timeout"]),
        start_timeout=_duration_ns(field["start_timeout"]),
        batch_size=field["batch_size"].integer(),
        batch_wait=round(field["batch_wait"].seconds() * SECOND),
        max_runs=field["max_runs"].integer(),
    )


def _make_batch(workload: Workload, field: Field, *, is_needed: bool) -> None:
    service = workload.origin
    group = workload.groups[0]
    if is_needed or service["ports"] or service["x-nomadpy-expose"] or len(group.containers) > 1:
        raise field.error(
            "is for a task that exits, so it cannot be on a service that has ports or that others depend on. "
            "Give the task a service of its own"
        )
    if service["restart"].value in ("always", "unless-stopped"):
        service["restart"].differs("the task is not restarted until its next run")
    if group.on_interruption == interruptions.RECOVER:
        # That is for a service that may be a worker, and never end.
        group.on_interruption = ""
    if workload.type in ("service", "system"):
        workload.type = "batch" if workload.type == "service" else "sysbatch"
        group.restart = Restart(0)
        group.update = None


def _read_settings(
    workload: Workload, field: Field, known: tuple[str, ...], *, is_preview: bool
) -> None:
    """Apply the settings that both keys have, and reject those that are not `known`."""
    for key, entry in field.entries().items():
        if key not in known:
            raise entry.error(f"is not a setting; use {', '.join(known)}")
    group = workload.groups[0]
    group.longest_s = _duration_ns(field["time_limit"]) / SECOND
    if retries := field["retries"]:
        if workload.type == "sysbatch":
            raise retries.error("cannot be set for a global service")
        group.restart = Restart(0)
        group.reschedules = retries.integer(most=MAX_RETRIES)
    channel = field["notify"].text()
    if channel and is_preview:
        field["notify"].differs("a preview sends no notices")
        channel = ""
    workload.run_policy = RunPolicy(retention=_duration_ns(field["retention"]), notify=channel)


def _duration_ns(field: Field) -> int:
    if field and field.seconds() < 1:
        raise field.invalid("a duration of at least 1s")
    return round(field.seconds() * SECOND)


def _add_caller(entry: Field, target: Workload, workloads: list[Workload]) -> str:
    """Give the named service a token and the URL of the target's runs, and return its job's ID."""
    variable = "NOMAD_RUNS_" + target.groups[0].name.upper().replace("-", "_")
    url = f"http://localhost/v1/job/{target.id}/runs?namespace={reference('NOMAD_NAMESPACE')}"
    for workload in workloads:
        for container in workload.groups[0].containers:
            if container.name == slug(entry.required()):
                container.has_token = True
                container.env[variable] = url
                return workload.id
    raise entry.error("is not an active service of this project")
