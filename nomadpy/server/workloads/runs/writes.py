"""Run.Submit, Run.Retry, Run.Cancel and Run.Delete."""

import contextlib
from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from nomadpy.feature_state.warm_runs import WarmRunStart
from nomadpy.fsm import commands
from nomadpy.fsm.formats import require_format
from nomadpy.jobspec.canonical.implicit_constraints import INPUT_FILES
from nomadpy.jobspec.children import relaunched
from nomadpy.jobspec.run_policy import check_start_time
from nomadpy.models.calls import Write
from nomadpy.models.calls.runs import RunRetry, RunSubmit
from nomadpy.models.envelope import Answer, WriteOptions
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.run import (
    CANCELED,
    GENERATED_KEY_PREFIX,
    HOLDS_FORMAT,
    QUEUED,
    Run,
    RunRequest,
    StoredRun,
)
from nomadpy.models.jobs.run_files import RunFile
from nomadpy.rpc.authorization import Needs
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import runs as methods
from nomadpy.runtime.errors import (
    ConflictError,
    InvalidRequestError,
    NotFoundError,
    ValidationError,
)
from nomadpy.runtime.units import SECOND
from nomadpy.server.kernel.endpoint_base import Services, appears, commit, written
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.server.workloads.jobs.child_admission import (
    admit_run,
    check_caller,
    check_has_work,
    check_launch,
    fingerprint_of,
    start_command,
    start_without_child,
)
from nomadpy.server.workloads.jobs.writes import single
from nomadpy.server.workloads.runs import access
from nomadpy.server.workloads.runs.cancellation import cancel_runs, is_only_queued
from nomadpy.server.workloads.runs.result_waiters import ResultWaiters
from nomadpy.server.workloads.runs.views import view_of
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import RUNS
from nomadpy.state.tables import runs

MAX_KEY_LENGTH = 255
_WITHOUT_KEY = "-"
"""The fingerprint of a request that cannot be repeated. Having one marks a run as started through this API."""
_CANCEL_WAIT_S = 1.0
_RESULT_WAIT_S = 0.25
"""How long a submission waits for its result. A caller that loses a longer write would not learn the run's ID."""


class RunWrites:
    """Handlers; all run on the leader."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._services = services
        self._results = ResultWaiters(services.core.store)
        register = services.router.register
        register(methods.SUBMIT, self.submit)
        register(methods.RETRY, self.retry)
        register(methods.CANCEL, self.cancel)
        register(methods.DELETE, self.delete)

    async def submit(self, context: CallContext, call: RunSubmit) -> Answer:
        """Start a run of a parameterized job."""
        snapshot = self._core.snapshot()
        job = (single(call.options), call.job_id)
        access.require_access(snapshot, context.principal.rights, *job, access.START)
        if call.will_wait:
            access.require_access(snapshot, context.principal.rights, *job, access.READ)
        _check_key(call.idempotency_key)
        inputs = sorted(call.inputs, key=lambda file: file.name)
        request = replace(
            call.request, meta=call.request.meta or None, payload=call.request.payload or None
        )
        if request.not_before is not None:
            require_format("NotBefore", HOLDS_FORMAT, snapshot.log_format())
            check_start_time(request, self._core.clock.now_ns())
        fingerprint = _WITHOUT_KEY
        if call.idempotency_key:
            # A caller that repeats a request may compute its start time again.
            fingerprint = fingerprint_of(replace(request, not_before=None), inputs)
        # A check can come before the inputs are known.
        expected = None if call.check_only and not inputs else fingerprint
        key = call.idempotency_key
        if key and (
            original := runs.with_key(snapshot, job, key, expected)
            or runs.dispatched_with(snapshot, job, key)
        ):
            return self._answer(context, original.run.id)
        command = replace(
            await self._start(context, self._parent(*job), request, inputs),
            request=request,
            idempotency_key=call.idempotency_key,
            fingerprint=fingerprint,
        )
        if call.check_only:
            return Answer()
        applied = await self._core.propose(command, request_id=call.options.request_id)
        if call.wait_ns > 0 and isinstance(command, WarmRunStart):
            await self._results.wait(applied.value, min(call.wait_ns / SECOND, _RESULT_WAIT_S))
        return self._answer(context, applied.value)

    async def retry(self, context: CallContext, call: RunRetry) -> Answer:
        """Start the next attempt of a run, for the indexes that did not succeed. It uses the job's current version."""
        row = self._find(context, call.id, call.options, access.START)
        run = row.run
        job = (run.namespace, run.job_id)
        _check_key(call.idempotency_key)
        # A server that forwards this call again after an election must get the same run, and not a conflict.
        request_id = call.options.request_id
        key = call.idempotency_key or (request_id and GENERATED_KEY_PREFIX + request_id)
        fingerprint = fingerprint_of(run.id)
        if original := runs.with_key(self._core.snapshot(), job, key, fingerprint):
            return self._answer(context, original.run.id)
        runs.retryable(self._core.snapshot(), run.id)
        if run.job_id == run.run_job_id:
            raise InvalidRequestError(
                f'job "{run.job_id}" is neither parameterized nor periodic; retry its failed '
                "allocations with `nomadpy job eval -force-reschedule`, or submit a new version"
            )
        parent = self._parent(*job)
        request = None if parent.periodic else row.request
        command = replace(
            await self._start(context, parent, request, run.inputs, previous=row),
            request=row.request,
            retry_of=run.id,
            idempotency_key=key,
            fingerprint=fingerprint,
        )
        applied = await self._core.propose(command, request_id=call.options.request_id)
        return self._answer(context, applied.value)

    async def cancel(self, context: CallContext, call: Write) -> Answer:
        """Stop a run. It is canceled once its tasks have exited, unless they finish their work first (flags: state)."""
        core = self._core
        run = self._find(context, call.id, call.options, access.CANCEL).run
        only_queued = is_only_queued(call)
        if run.finished and run.state != CANCELED:
            raise ConflictError(f'run {run.id} has already finished with the state "{run.state}"')
        job = core.snapshot().job(run.namespace, run.run_job_id)
        if not run.finished and (only_queued or not run.run_job_id):
            await cancel_runs(core, [run], only_queued=only_queued)
        elif job is not None and not run.finished:
            evaluation = new_evaluations.for_job(
                job, "job-deregister", entropy=core.entropy, now_ns=core.clock.now_ns()
            )
            command = commands.RunCancel(run_id=run.id, evaluation=evaluation)
            await core.propose(command, request_id=call.options.request_id)
        if job is not None and not run.finished:
            # A queued run only has to wait for that evaluation, so its caller gets the final state.
            with contextlib.suppress(TimeoutError):
                await appears(
                    core,
                    RUNS.name,
                    lambda state: _has_left_queue(state, run.id),
                    timeout_s=_CANCEL_WAIT_S,
                )
        return self._answer(context, run.id)

    async def delete(self, context: CallContext, call: Write) -> Answer:
        """Delete a finished run, which releases its files and its idempotency key."""
        run = self._find(context, call.id, call.options, access.DELETE).run
        if not run.finished:
            raise ConflictError(f"run {run.id} is still {run.state}; cancel it first")
        return await commit(self._core, commands.RunsDelete(run_ids=[run.id]), call.options)

    def _find(
        self, context: CallContext, run_id: str, options: WriteOptions, needs: Needs
    ) -> StoredRun:
        rights = context.principal.rights
        return access.find_run(self._core.snapshot(), rights, options.namespace, run_id, needs)

    def _parent(self, namespace: str, job_id: str) -> Job:
        job = self._core.snapshot().job(namespace, job_id)
        if job is None:
            raise NotFoundError(f'job "{job_id[:200]}" not found in namespace "{namespace[:128]}"')
        if job.stop:
            raise ConflictError(f'job "{job_id}" is stopped; start it with `nomadpy job start`')
        return job

    async def _start(
        self,
        context: CallContext,
        parent: Job,
        request: RunRequest | None,
        inputs: Sequence[RunFile],
        *,
        previous: StoredRun | None = None,
    ) -> commands.RunStart | WarmRunStart:
        """Admit a run. request: None to repeat a periodic launch. previous: the run that it retries."""
        core = self._core
        try:
            check_launch(core, parent)
            if request is not None and (command := start_without_child(core, parent, request)):
                return _with_warm_inputs(command, inputs)
            interpolates = previous is not None and previous.interpolates
            child = await self._child(context, parent, request, interpolates=interpolates)
        except ValidationError as error:
            # Nomad's routes report these with status 500.
            raise InvalidRequestError(error.message) from error
        if previous is not None:
            child = replace(child, done_indexes=_done_indexes(previous.run, child))
        return start_command(core, _with_inputs(child, inputs))

    async def _child(
        self, context: CallContext, parent: Job, request: RunRequest | None, *, interpolates: bool
    ) -> Job:
        core = self._core
        check_caller(context.principal, parent)
        if request is None:
            child = relaunched(parent, core.clock.now_ns(), core.entropy.uuid()[:8])
            check_has_work(child)
            return child
        _check_accepts_runs(parent)
        return await admit_run(
            self._services, context.principal, parent, request, interpolates=interpolates
        )

    def _answer(self, context: CallContext, run_id: str) -> Answer:
        snapshot = self._core.snapshot()
        row = snapshot.run(run_id)
        if row is None:
            raise NotFoundError(f"run {run_id} has finished, and its result has been deleted")
        return written(view_of(snapshot, row, context.principal.rights), row.run.modify_index)


def _has_left_queue(snapshot: Snapshot, run_id: str) -> bool:
    row = snapshot.rows(RUNS).get(run_id)
    return row is None or row.run.state != QUEUED


def _check_key(key: str) -> None:
    if len(key) > MAX_KEY_LENGTH:
        raise InvalidRequestError(f"Idempotency-Key must be at most {MAX_KEY_LENGTH} characters")


def _check_accepts_runs(parent: Job) -> None:
    if parent.periodic is not None:
        raise InvalidRequestError(
            f'job "{parent.id}" runs on a schedule; start it now with `nomadpy job periodic force`'
        )
    if parent.parameterized_job is None or parent.dispatched:
        raise InvalidRequestError(
            f'job "{parent.id}" does not accept runs; add a parameterized block to a batch job'
        )


def _with_inputs(child: Job, inputs: Sequence[RunFile]) -> Job:
    """An older client would start the tasks without their inputs."""
    if not inputs:
        return child
    return replace(
        child, run_inputs=list(inputs), constraints=[*(child.constraints or ()), INPUT_FILES]
    )


def _with_warm_inputs(command: WarmRunStart, inputs: Sequence[RunFile]) -> WarmRunStart:
    if not inputs:
        return command
    size = command.size + 2 * len(msgspec.msgpack.encode(inputs))
    return replace(command, inputs=tuple(inputs), size=size)


def _done_indexes(run: Run, child: Job) -> dict[str, list[int]] | None:
    """Return the indexes that a retry skips. If the counts have changed, the work is divided differently, so all run."""
    counts = {group.name: group.count for group in child.task_groups or ()}
    if child.type == "sysbatch" or counts != run.counts:
        return None
    done = {
        group: sorted(set(range(count)).difference(run.failed_indexes.get(group, ())))
        for group, count in counts.items()
    }
    return done if any(done.values()) else None
