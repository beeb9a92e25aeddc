"""Admit the child of a parameterized job, for both the runs API and Nomad's dispatch route."""

import hashlib

import msgspec
from msgspec.structs import replace

from nomadpy.acl.principal import Principal
from nomadpy.feature_state.warm_runs import WarmRunStart
from nomadpy.fsm import commands
from nomadpy.jobspec.caller_templates import check_untrusted_caller
from nomadpy.jobspec.children import dispatched
from nomadpy.jobspec.interpolate import escape
from nomadpy.jobspec.run_policy import with_overrides
from nomadpy.jobspec.validation.error_list import format_errors
from nomadpy.jobspec.validation.job import count_errors
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.run import RunRequest
from nomadpy.runtime.errors import (
    ConflictError,
    InvalidRequestError,
    TooLargeError,
    ValidationError,
)
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.server.workloads.job_admission.admission import check_registration_enabled
from nomadpy.server.workloads.job_admission.namespace_rules import rule_errors
from nomadpy.state.tables import run_files, run_limits

MAX_META_BYTES = 16 << 10
_QUEUED_RUN_BYTES = 20_000
"""The memory of a queued run's evaluations, summary, health and indexes."""


def check_launch(core: Core, parent: Job) -> None:
    """Raise ValidationError if the operator or the namespace's rules forbid a new child."""
    snapshot = core.snapshot()
    check_registration_enabled(snapshot)
    namespace = snapshot.namespace(parent.namespace)
    restrict = core.settings.restrict_privileged_ports
    if namespace and (broken := rule_errors(parent, namespace, restrict_privileged=restrict)):
        raise ValidationError(format_errors(broken))


def check_caller(who: Principal, parent: Job) -> None:
    """Raise an error if the caller's values could do more in this job than the caller is allowed to."""
    if not who.rights.allows("namespace:submit-job", parent.namespace):
        check_untrusted_caller(parent)


async def admit_run(
    services: Services,
    who: Principal,
    parent: Job,
    request: RunRequest,
    *,
    prefix: str = "",
    token: str = "",
    interpolates: bool = False,
) -> Job:
    """Return the child for a request that is within the job's bounds. Raises NomadError.

    prefix, token: see `dispatched`. interpolates: whether `${...}` in a value is resolved on the node, as for Nomad's
    dispatch route. Otherwise, the task gets each value as it was sent.
    """
    core = services.core
    meta = request.meta or {}
    _check_meta(meta)
    if not interpolates:
        meta = {key: escape(value) for key, value in meta.items()}
    plain = dispatched(
        parent,
        payload=request.payload or b"",
        meta=meta,
        now_ns=core.clock.now_ns(),
        random=core.entropy.uuid()[:8],
        prefix=prefix,
        token=token,
    )
    check_has_work(plain)
    child = with_overrides(plain, request, core.settings.job_max_priority)
    if replace(request, meta=None, payload=None, not_before=None) != RunRequest():
        # Overrides must not get around the rules that the job passed when it was registered.
        if errors := count_errors(child, core.settings.job_max_count):
            raise InvalidRequestError(errors[0])
        changed = replace(parent, priority=child.priority, task_groups=child.task_groups)
        await services.enforcement.check(core.snapshot(), changed, who)
    return child


def start_without_child(core: Core, parent: Job, request: RunRequest) -> WarmRunStart | None:
    """Return the command for a run that a feature takes over, or None if it needs a child job. Raises NomadError."""
    for starter in core.extensions.run_starters:
        if command := starter(parent, request):
            _check_meta(request.meta or {})
            return command
    return None


def fingerprint_of(*parts: object) -> str:
    """Return the digest that tells a repeated request from another use of its idempotency key."""
    return hashlib.sha256(msgspec.json.encode(parts, order="sorted")).hexdigest()[:32]


def check_has_work(child: Job) -> None:
    """Raise ConflictError if the child would run nothing."""
    if not any(group.count for group in child.task_groups or ()):
        raise ConflictError(f'job "{child.parent_id}" is scaled to zero; scale it up first')


def start_command(core: Core, child: Job) -> commands.RunStart:
    """Return the command that starts a run. A full queue is rejected here too, so that a flood writes nothing."""
    size = _QUEUED_RUN_BYTES + 2 * len(msgspec.msgpack.encode(child))
    run_limits.check_queue(core.snapshot(), child, size)
    limit_bytes = core.settings.run_files_limit_mb << 20
    run_files.check_room_for_run(core.snapshot(), (child.namespace, child.parent_id), limit_bytes)
    evaluation = new_evaluations.for_job(
        child, "job-register", entropy=core.entropy, now_ns=core.clock.now_ns()
    )
    return commands.RunStart(job=child, evaluation=evaluation, size=size)


def _check_meta(meta: dict[str, str]) -> None:
    if sum(len(f"{key}{value}".encode()) for key, value in meta.items()) > MAX_META_BYTES:
        raise TooLargeError(f"Meta exceeds {MAX_META_BYTES} bytes; send the data as an input file")
    if any("\0" in value for value in meta.values()):
        raise InvalidRequestError("a Meta value has a null character; send it as an input file")
