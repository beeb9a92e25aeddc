"""Job.Dispatch and Job.PeriodicForce: launch a child of a parameterized or periodic job."""

from http import HTTPStatus

from msgspec.structs import replace

from nomadpy.fsm import commands
from nomadpy.jobspec.children import MAX_QUEUED, SECOND_NS, check_launchable, dispatched
from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.run import RunRequest
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import jobs
from nomadpy.runtime.errors import ConflictError, DefiniteError, ValidationError
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.endpoint_base import Services, evaluation_of, written
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.server.workloads.jobs.child_admission import (
    admit_run,
    check_caller,
    check_launch,
    fingerprint_of,
    start_command,
    start_without_child,
)
from nomadpy.server.workloads.jobs.periodic import launch
from nomadpy.server.workloads.jobs.writes import single
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.tables import runs

TRIES = 60


class JobChildren:
    """Handlers; both run on the leader."""

    def __init__(self, services: Services) -> None:
        self._services = services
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
        if answer := await self._dispatch_without_child(parent, request):
            return answer
        check_caller(context.principal, parent)
        token = request.idempotency_token
        before = runs.job_with_token(snapshot, (parent.namespace, parent.id), token)
        if before is not None:
            return _response(before, "", 0, snapshot.index)
        if original := runs.with_key(snapshot, (parent.namespace, parent.id), token, None):
            return _run_response(original.run.id, snapshot.index, original.run.run_job_id)
        check_launch(core, parent)
        # If two concurrent requests use the same token, the first one in the log wins.
        dispatch_key = f"dispatch/{parent.namespace}/{parent.id}/{token}" if token else ""
        command = await self._command(context, parent, request)
        for attempt in range(1, TRIES + 1):
            try:
                applied = await core.propose(
                    command, request_id=dispatch_key or request.options.request_id
                )
            except DefiniteError as error:
                if (
                    error.status != HTTPStatus.TOO_MANY_REQUESTS
                    or not dispatch_key
                    or attempt == TRIES
                ):
                    raise
                # The log remembers a rejection too, although the queue may have capacity by now.
                command = await self._command(context, parent, request)
                dispatch_key = f"{dispatch_key}/full"
                continue
            now = core.snapshot()
            stored = _created_at(now, command.job, applied.index)
            if stored or not dispatch_key:
                break
            # The log remembers a dispatch whose job was collected since, or is not in the snapshot that was restored.
            dispatch_key = f"{dispatch_key}/{applied.index}"
        eval_id = evaluation_of(now, command.evaluation, applied.index)
        return _response(stored or command.job, eval_id, applied.index, applied.index)

    async def _dispatch_without_child(
        self, parent: Job, request: calls.JobDispatch
    ) -> Answer | None:
        """Start a run that a feature takes over. Its ID stands in for that of a child job, since the runs API accepts both."""
        core = self._core
        run = _run_request(request)
        token = request.idempotency_token
        original = runs.with_key(core.snapshot(), (parent.namespace, parent.id), token, None)
        if original is not None and not original.run.run_job_id:
            return _run_response(original.run.id, core.snapshot().index)
        if original is not None or not (command := start_without_child(core, parent, run)):
            return None
        check_launch(core, parent)
        command = replace(command, idempotency_key=token, fingerprint=fingerprint_of(run, []))
        applied = await core.propose(command, request_id=request.options.request_id)
        return _run_response(applied.value, applied.index)

    async def _command(
        self, context: CallContext, parent: Job, request: calls.JobDispatch
    ) -> commands.JobRegister | commands.RunStart:
        """Admit a dispatch. A job with a `runs` block has the rules of the runs API, and any other has Nomad's."""
        core = self._core
        if parent.run_policy is None:
            return _registration(core, _plain_child(core, parent, request))
        run = _run_request(request)
        child = await admit_run(
            self._services,
            context.principal,
            parent,
            run,
            prefix=request.id_prefix,
            token=request.idempotency_token,
            interpolates=True,
        )
        if child.periodic is not None:
            # This child is a schedule, and only its launches are runs.
            return _registration(core, child)
        return replace(start_command(core, child), request=run)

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


def _plain_child(core: Core, parent: Job, request: calls.JobDispatch) -> Job:
    if core.snapshot().count_queued_children(parent.namespace, parent.id) >= MAX_QUEUED:
        raise ValidationError(
            f'job "{parent.id}" has reached the limit of {MAX_QUEUED} queued or running '
            "dispatches; try again after some finish, or raise its max_running"
        )
    return dispatched(
        parent,
        payload=request.payload,
        meta=request.meta,
        now_ns=core.clock.now_ns(),
        random=core.entropy.uuid()[:8],
        prefix=request.id_prefix,
        token=request.idempotency_token,
        priority=request.priority,
    )


def _registration(core: Core, child: Job) -> commands.JobRegister:
    evaluation = None
    if new_evaluations.is_schedulable(child):
        evaluation = new_evaluations.for_job(
            child, "job-register", entropy=core.entropy, now_ns=core.clock.now_ns()
        )
    return commands.JobRegister(job=child, evaluation=evaluation, enforce_index=0)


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


def _run_request(request: calls.JobDispatch) -> RunRequest:
    return RunRequest(
        meta=request.meta or None,
        payload=request.payload or None,
        priority=request.priority or None,
    )


def _run_response(run_id: str, index: int, job_id: str = "") -> Answer:
    """job_id: the run's child job, if it had one."""
    body = {
        "DispatchedJobID": job_id or run_id,
        "EvalCreateIndex": 0,
        "EvalID": "",
        "Index": index,
        "JobCreateIndex": index,
        "RunID": run_id,
    }
    return written(body, index)


def _response(child: Job, eval_id: str, eval_index: int, index: int) -> Answer:
    body = {
        "DispatchedJobID": child.id,
        "EvalCreateIndex": eval_index if eval_id else 0,
        "EvalID": eval_id,
        "Index": index,
        "JobCreateIndex": child.create_index or index,
    }
    return written(body, index)
