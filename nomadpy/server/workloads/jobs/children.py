"""Job.Dispatch and Job.PeriodicForce: launch a child of a parameterized or periodic job."""

from __future__ import annotations

from nomadpy.fsm import commands
from nomadpy.jobspec.caller_templates import check_untrusted_caller
from nomadpy.jobspec.children import MAX_QUEUED, SECOND_NS, check_launchable, dispatched
from nomadpy.jobspec.validation.error_list import format_errors
from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.models.jobs.job import Job
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import jobs
from nomadpy.runtime.errors import ConflictError, ValidationError
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.endpoint_base import Services, evaluation_of, written
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.server.workloads.job_admission.admission import check_registration_enabled
from nomadpy.server.workloads.job_admission.namespace_rules import rule_errors
from nomadpy.server.workloads.jobs.periodic import launch
from nomadpy.server.workloads.jobs.writes import single
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import select
from nomadpy.state.schema import JOBS

TRIES = 60


class JobChildren:
    """Handlers; both run on the leader."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        register = services.router.register
        register(jobs.DISPATCH, self.dispatch)
        register(jobs.PERIODIC_FORCE, self.force)

    async def dispatch(self, context: CallContext, request: calls.JobDispatch) -> Answer:
        """Run a parameterized job with a payload and metadata."""
        core = self._core
        snapshot = core.snapshot()
        parent = snapshot.job(single(request.options), request.job_id)
        if parent is None:
            raise ValidationError("parameterized job not found")
        if not context.principal.rights.allows("namespace:submit-job", parent.namespace):
            check_untrusted_caller(parent)
        token = request.idempotency_token
        before = _dispatched_by(snapshot, parent, token)
        if before is not None:
            return _response(before, "", 0, snapshot.index)
        check_launch(core, parent)
        if snapshot.count_queued_children(parent.namespace, parent.id) >= MAX_QUEUED:
            raise ValidationError(
                f'job "{parent.id}" has reached the limit of {MAX_QUEUED} queued or running '
                "dispatches; try again after some finish, or raise its max_running"
            )
        now_ns = core.clock.now_ns()
        child = dispatched(
            parent,
            payload=request.payload,
            meta=request.meta,
            now_ns=now_ns,
            random=core.entropy.uuid()[:8],
            prefix=request.id_prefix,
            token=token,
            priority=request.priority,
        )
        evaluation = None
        if new_evaluations.is_schedulable(child):
            evaluation = new_evaluations.for_job(
                child, "job-register", entropy=core.entropy, now_ns=now_ns
            )
        # If two concurrent requests use the same token, the first one in the log wins.
        dispatch_key = f"dispatch/{parent.namespace}/{parent.id}/{token}" if token else ""
        command = commands.JobRegister(job=child, evaluation=evaluation, enforce_index=0)
        for _attempt in range(TRIES):
            applied = await core.propose(
                command, request_id=dispatch_key or request.options.request_id
            )
            now = core.snapshot()
            stored = _created_at(now, child, applied.index)
            if stored or not dispatch_key:
                break
            # The log remembers a dispatch whose job was collected since, or is not in the snapshot that was restored.
            dispatch_key = f"{dispatch_key}/{applied.index}"
        launched = stored or child
        return _response(
            launched, evaluation_of(now, evaluation, applied.index), applied.index, applied.index
        )

    async def force(self, _: CallContext, request: calls.Write) -> Answer:
        """Launch a periodic job now, regardless of its schedule and running children."""
        core = self._core
        snapshot = core.snapshot()
        job = snapshot.job(single(request.options), request.id)
        if job is None:
            raise ValidationError("job not found")
        check_launchable(job)
        check_launch(core, job)
        launch_ns = core.clock.now_ns()
        for _attempt in range(TRIES):
            try:
                applied, eval_id = await launch(core, job, launch_ns)
            except ConflictError:
                # Another launch already uses this second's name.
                launch_ns += SECOND_NS
            else:
                body = {"EvalCreateIndex": applied.index, "EvalID": eval_id, "Index": applied.index}
                return written(body, applied.index)
        raise ValidationError(
            f'job "{job.id}" was launched {TRIES} times within a minute; try again later'
        )


def check_launch(core: Core, parent: Job) -> None:
    """Raise ValidationError if the operator or the namespace's rules forbid a new child."""
    snapshot = core.snapshot()
    check_registration_enabled(snapshot)
    namespace = snapshot.namespace(parent.namespace)
    restrict = core.settings.restrict_privileged_ports
    if namespace and (broken := rule_errors(parent, namespace, restrict_privileged=restrict)):
        raise ValidationError(format_errors(broken))


def _created_at(snapshot: Snapshot, proposed: Job, index: int) -> Job | None:
    """Return the child that the entry at `index` created. For a retried request, this is the
    original.
    """
    stored = snapshot.job(proposed.namespace, proposed.id)
    if stored is not None:
        return stored
    changed_since = snapshot.jobs_by_change().rows((index, ""))
    expected = (index, proposed.parent_id)
    return next(
        (job for job in changed_since if (job.create_index, job.parent_id) == expected), None
    )


def _dispatched_by(snapshot: Snapshot, parent: Job, token: str) -> Job | None:
    matches = select(snapshot.rows(JOBS), "dispatch_token", (parent.namespace, parent.id, token))
    return matches[0] if matches else None


def _response(child: Job, eval_id: str, eval_index: int, index: int) -> Answer:
    body = {
        "DispatchedJobID": child.id,
        "EvalCreateIndex": eval_index if eval_id else 0,
        "EvalID": eval_id,
        "Index": index,
        "JobCreateIndex": child.create_index or index,
    }
    return written(body, index)
