"""Keep the job settings that older servers cannot store out of the log until the upgrade is finalized."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec

from nomadpy.fsm.formats import needs_finalization
from nomadpy.models.jobs.job import Job, proxied_services_of
from nomadpy.models.jobs.stack_meta import STACK_KEY

_SINCE_FORMAT = 11
_ON_INTERRUPTION_FORMAT = 12
_SETTINGS = {
    "Strict": "strict",
    "StartPeriod": "start_period",
    "InitialDelay": "initial_delay",
    "FailDeployment": "fail_deployment",
}


def has_newer_routes(job: Job) -> bool:
    """Whether an `ingress` block has settings that log format 10 lacks."""
    services = proxied_services_of(msgspec.structs.replace(job, stop=False))
    return any(
        route.middleware is not None or route.exact_paths is not None or route.protocol == "https"
        for service in services
        if (route := service.ingress)
    )


def verifies_backends(job: Job) -> bool:
    """Whether an `ingress` block has a `backend_ca`."""
    services = proxied_services_of(msgspec.structs.replace(job, stop=False))
    return any(service.ingress and service.ingress.backend_ca for service in services)


def shares_several_devices(job: Job) -> bool:
    """Whether a `device` block has a share and a count above 1."""
    return any(
        device.share and (device.count or 1) > 1
        for group in job.task_groups or ()
        for task in group.tasks or ()
        if task.resources
        for device in task.resources.devices or ()
    )


def sets_resize(job: Job) -> bool:
    """Whether a `resources` block has `resize`."""
    return any(
        task.resources is not None and task.resources.resize is not None
        for group in job.task_groups or ()
        for task in group.tasks or ()
    )


def without_newer_routes(job: Job, log_format: int) -> tuple[Job, list[str]]:
    """Block a Compose service's routes, with a warning, if its labels need a newer log format.

    All of them are blocked, because a route for `/` would otherwise serve a protected `/admin`.
    """
    if (
        log_format >= _SINCE_FORMAT
        or STACK_KEY not in (job.meta or {})
        or not has_newer_routes(job)
    ):
        return job, []
    raw = msgspec.to_builtins(job)
    for service in _services(raw):
        service.pop("Ingress", None)
    reason = needs_finalization("one of their settings", _SINCE_FORMAT, log_format)
    return msgspec.convert(raw, Job), [f"the routes are blocked: {reason} and deploy again"]


def without_interruption_policy(job: Job, log_format: int) -> tuple[Job, list[str]]:
    """Drop `on_interruption`, with a warning, if this log format cannot store it."""
    groups = job.task_groups or []
    if log_format >= _ON_INTERRUPTION_FORMAT or not any(g.on_interruption for g in groups):
        return job, []
    groups = [msgspec.structs.replace(group, on_interruption=None) for group in groups]
    reason = needs_finalization(
        "on_interruption is ignored: it", _ON_INTERRUPTION_FORMAT, log_format
    )
    return msgspec.structs.replace(job, task_groups=groups), [f"{reason} and deploy the job again"]


def _services(job: dict[str, Any]) -> Iterator[dict[str, Any]]:
    for group in job["TaskGroups"] or ():
        for owner in (group, *(group["Tasks"] or ())):
            yield from owner["Services"] or ()


def without_newer_settings(job: Job, log_format: int) -> tuple[Job, list[str]]:
    """Return the job as this log format can store it, and a warning for each dropped setting.

    Importers add these settings, so rejecting them would block `nomadpy up` during an upgrade.
    """
    if log_format >= _SINCE_FORMAT:
        return job, []
    raw = msgspec.to_builtins(job)
    checks = [check for service in _services(raw) for check in service["Checks"] or ()]
    dropped = {
        f"check setting {name}"
        for check in checks
        for key, name in _SETTINGS.items()
        if check.pop(key, None) is not None
    }
    dropped |= {
        "secret setting change_mode"
        for group in raw["TaskGroups"] or ()
        for task in group["Tasks"] or ()
        for secret in task.get("Secrets") or ()
        if secret.pop("ChangeMode", None) is not None
    }
    if not dropped:
        return job, []
    return msgspec.convert(raw, Job), [
        needs_finalization(f"the {name} is ignored: it", _SINCE_FORMAT, log_format)
        + " and deploy the job again"
        for name in sorted(dropped)
    ]
