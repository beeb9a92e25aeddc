"""Start runs, wait for them with blocking requests, and read their results."""

import contextlib
import os
from collections import deque
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from functools import partial
from typing import NamedTuple, TypedDict

from msgspec.structs import replace

from nomadpy.api_client.routes import runs
from nomadpy.api_client.run_files import downloads, following
from nomadpy.api_client.run_files.uploads import Input, Source, default_name, find_inputs
from nomadpy.models.jobs.run import (
    CANCELED,
    GENERATED_KEY_PREFIX,
    QUEUED,
    RESUME_KEY_PREFIX,
    SUCCEEDED,
    Run,
    RunInstance,
    RunRequest,
    RunTask,
)
from nomadpy.models.jobs.run_files import INLINE_BYTES, MAX_STDOUT_BYTES, is_stdout_cut
from nomadpy.models.jobs.run_outputs import RunLog, RunOutput
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.errors import (
    ConflictError,
    DefiniteError,
    IndefiniteError,
    NomadError,
    NotFoundError,
    UnreachableError,
    ValidationError,
)
from nomadpy.runtime.printable import printable
from nomadpy.runtime.units import SECOND
from nomadpy.sdk._cancellation import CURRENT, CancelScope, Deadline
from nomadpy.sdk._constructors import nanoseconds
from nomadpy.sdk._errors import RunFailedError, WaitTimeoutError, warn
from nomadpy.sdk._results import Output
from nomadpy.sdk._task_output import read_log
from nomadpy.sdk._transport import Transport

BLOCK_S = 50.0
"""The longest wait of one request. Many proxies give up after a minute."""
STORE_S = 600.0
"""How long the cluster can take to sync and copy the largest inputs."""
_UPLOAD_WAIT_S = 0.001
"""An upload is not followed by a long wait, because a cut connection would repeat both. Any wait makes the cluster check
that the caller can read the result.
"""
_CANCEL_ALL_S = 120.0
_MAX_CHARACTER_BYTES = 4


class RunOptions(TypedDict, total=False):
    """What a run gets. inputs: paths, or a mapping from names to paths or bytes. The job's `runs` block bounds the overrides.

    inputs_from: finished runs or their IDs, whose outputs become inputs, or a RunOutput to select and rename them.
    not_before: the earliest start, as a time or a delay.
    """

    meta: Mapping[str, str]
    inputs: Sequence[str | os.PathLike[str]] | Mapping[str, Source]
    inputs_from: Sequence[Run | str | RunOutput]
    payload: bytes | str
    count: int
    time_limit: timedelta
    start_within: timedelta
    not_before: datetime | timedelta
    retries: int
    priority: int
    cpu: int
    memory_mb: int
    idempotency_key: str


def id_of(run: Run | str) -> str:
    """Return a run's ID. Raises ValidationError."""
    if isinstance(run, Run):
        return run.id
    if not isinstance(run, str) or not run:
        raise ValidationError("Pass a Run, or its ID as a nonempty string.")
    return run


def submit(transport: Transport, job_id: str, options: RunOptions, wait_s: float = 0) -> Run:
    """Start a run, and wait up to `wait_s` in the same request."""
    if not isinstance(options, Mapping) or options.keys() - RunOptions.__annotations__.keys():
        raise ValidationError(f"The options of a run are: {', '.join(RunOptions.__annotations__)}.")
    payload = options.get("payload")
    time_limit = options.get("time_limit")
    start_within = options.get("start_within")
    request = RunRequest(
        meta=dict(options.get("meta") or {}),
        payload=payload.encode() if isinstance(payload, str) else payload,
        count=options.get("count"),
        time_limit=None if time_limit is None else nanoseconds(time_limit, "time_limit"),
        start_within=None if start_within is None else nanoseconds(start_within, "start_within"),
        not_before=_start_time_ns(options.get("not_before")),
        retries=options.get("retries"),
        priority=options.get("priority"),
        cpu=options.get("cpu"),
        memory_mb=options.get("memory_mb"),
    )
    with transport.converting_errors():
        inputs = _inputs(options)
    key = options.get("idempotency_key") or GENERATED_KEY_PREFIX + SystemEntropy().uuid()
    if inputs:
        wait_s = min(wait_s, _UPLOAD_WAIT_S)
    route = partial(
        runs.submit_run,
        job_id=job_id,
        request=request,
        inputs=inputs,
        key=key,
        wait_s=wait_s,
        inputs_from=_inputs_from(options),
    )
    return transport.call(route, is_write=True, wait_s=wait_s + (STORE_S if inputs else 0))


def _start_time_ns(start: object) -> int | None:
    if start is None:
        return None
    if isinstance(start, timedelta):
        return SystemClock().now_ns() + round(start.total_seconds() * SECOND)
    if not isinstance(start, datetime):
        raise ValidationError("not_before must be a datetime or a timedelta.")
    return round(start.timestamp() * SECOND)


def _inputs(options: RunOptions) -> list[Input]:
    inputs = options.get("inputs", ())
    if isinstance(inputs, Mapping):
        return find_inputs(inputs.items())
    if isinstance(inputs, str | bytes | os.PathLike):
        raise ValidationError(
            "inputs must be a list of paths, or a mapping from names to paths or bytes."
        )
    return find_inputs((default_name(path), path) for path in inputs)


def _inputs_from(options: RunOptions) -> list[RunOutput]:
    sources = options.get("inputs_from", ())
    if isinstance(sources, str) or not isinstance(sources, Iterable):
        raise ValidationError("inputs_from must be a list of runs, their IDs, or RunOutput values.")
    return [
        replace(source, run=id_of(source.run))
        if isinstance(source, RunOutput)
        else RunOutput(run=id_of(source))
        for source in sources
    ]


def block_s(deadline: Deadline) -> float:
    """Return how long the next request can block."""
    return min(BLOCK_S, deadline.remaining_s)


def read(transport: Transport, run: Run | str, wait_s: float = 0) -> Run:
    """Return a run's current state. A finished run never changes, but those in a list lack their instances."""
    if isinstance(run, Run) and run.finished and run.instances:
        return run
    return transport.call(partial(runs.read_run, run_id=id_of(run), wait_s=wait_s), wait_s=wait_s)


def find(transport: Transport, job_id: str, wait_s: float = 0) -> Run | None:
    """Return a batch job's newest run, if the cluster has a record of it."""
    return transport.call(partial(runs.find_run, job_id=job_id, wait_s=wait_s), wait_s=wait_s)


def wait(transport: Transport, run: Run | str, deadline: Deadline, *, check: bool) -> Run:
    """Return the finished run. Raises WaitTimeoutError and, with `check`, RunFailedError."""
    while not (run := read(transport, run, block_s(deadline))).finished:
        if not deadline.remaining_s:
            status = f"{run.state}: {run.reason}" if run.reason else run.state
            raise WaitTimeoutError(
                f"Timed out after {deadline.timeout} waiting for run {run.id}, which is {status}",
                run_id=run.id,
            )
    if check and run.state != SUCCEEDED:
        raise failure_of(run)
    if check and run.reason:
        warn(printable(f"Run {run.id} succeeded with a warning: {run.reason}."))
    return run


def wait_after_submit(transport: Transport, run: Run, deadline: Deadline, *, check: bool) -> Run:
    """Like `wait`, for an operation that started the run. A DefiniteError would tell its caller to start another."""
    try:
        return wait(transport, run, deadline, check=check)
    except DefiniteError as error:
        raise IndefiniteError(
            f"Run {run.id} was started, but its result is unknown, so check before you repeat it. {error}",
            status=error.status,
            run_id=run.id,
        ) from error


def failure_of(run: Run) -> RunFailedError:
    """Return the error for a run that did not succeed."""
    outcome = {"timed_out": "timed out", "failed": "failed"}.get(run.state, f"was {run.state}")
    reason = f": {run.reason}" if run.reason else "."
    subject = f'Job "{run.run_job_id}"' if run.run_job_id else f'Run {run.id} of job "{run.job_id}"'
    error = RunFailedError(printable(f"{subject} {outcome}{reason}"))
    error.run = run
    return error


class _Pending(NamedTuple):
    """A run that `map` has not yielded yet. is_resumable: it has the caller's key, so a later `map` finds it."""

    run: Run
    is_resumable: bool


def map_runs(
    transport: Transport,
    job_id: str,
    items: Iterable[RunOptions],
    *,
    max_pending: int,
    check: bool,
    timeout: timedelta | None,
) -> Generator[Run]:
    """See Client.map."""
    if max_pending < 1:
        raise ValidationError("max_pending must be at least 1.")
    pending: deque[_Pending] = deque()

    def oldest() -> Run:
        run = wait_after_submit(transport, pending[0].run, Deadline(timeout), check=check)
        pending.popleft()
        return run

    try:
        for options in items:
            deadline = Deadline(timeout)
            while (run := _start_if_room(transport, job_id, options, deadline)) is None:
                # The caller may make room, such as by deleting each result that it has used.
                if pending:
                    yield oldest()
                    deadline = Deadline(timeout)
            pending.append(_Pending(run, is_resumable=bool(options.get("idempotency_key"))))
            if len(pending) == max_pending:
                yield oldest()
        while pending:
            yield oldest()
    finally:
        _cancel_all(transport, pending)


def _start_if_room(
    transport: Transport, job_id: str, options: RunOptions, deadline: Deadline
) -> Run | None:
    """Return an item's run, or None after a pause if the job is at capacity. A canceled run is followed by its next attempt."""
    try:
        run = submit(transport, job_id, options)
        while run.state == CANCELED:
            run = _next_attempt(transport, run)
    except UnreachableError as error:
        if error.status != 429 or not deadline.back_off():
            raise
        return None
    return run


def _next_attempt(transport: Transport, run: Run) -> Run:
    # With this key, a map that is interrupted again finds the same attempt.
    route = partial(runs.retry_run, run_id=run.id, key=RESUME_KEY_PREFIX + run.id)
    try:
        return transport.call(route, is_write=True)
    except ConflictError:
        # Someone else may have retried it.
        for later in transport.pages(list[Run], runs.runs_path(run.job_id)):
            if later.retry_of == run.id:
                return later
            if later.create_index < run.create_index:
                break
        raise


def _cancel_all(transport: Transport, pending: deque[_Pending]) -> None:
    # This also runs after the operation itself was canceled.
    token = CURRENT.set(CancelScope())
    try:
        while pending:
            # The newest goes first, or each cancellation would start the next in the queue.
            run, is_resumable = pending[-1]
            with contextlib.suppress(ConflictError, NotFoundError):
                state = QUEUED if is_resumable else ""
                transport.call(partial(runs.cancel_run, run_id=run.id, state=state))
            pending.pop()
    except NomadError as error:
        warn(f"Up to {len(pending)} runs continue, because canceling them failed: {error}")
    finally:
        CURRENT.reset(token)


def cancel_runs(transport: Transport, job_id: str, state: str) -> int:
    """See Client.cancel_runs. It is not repeated once it may have happened, because it would also stop newer runs."""

    def attempt() -> int:
        with transport.connection(_CANCEL_ALL_S, reuse=True) as connection:
            return runs.cancel_runs(connection, job_id, state=state)

    return transport.retry(attempt, is_write=True, is_idempotent=False)


def delete_runs(transport: Transport, job_id: str, older_than: timedelta, state: str) -> int:
    """See Client.delete_runs."""
    age_ns = nanoseconds(older_than, "older_than")
    route = partial(runs.delete_runs, job_id=job_id, age_ns=age_ns, state=state)
    return transport.call(route, is_write=True, wait_s=_CANCEL_ALL_S)


def stdout_of(
    transport: Transport, run: Run, instance: RunInstance, task: RunTask, *, check: bool = True
) -> bytes:
    """Return a task's recorded stdout, with a warning unless it is exact. check: raise RunFailedError if part of it was lost."""
    if check:
        _check_whole(run, task.stdout_problem)
    if task.stdout_problem:
        warn(f"The stdout of run {run.id} is not exact: {task.stdout_problem}.")
    return downloads.read_stdout(transport.call, run, instance, task)


def _check_whole(run: Run, stdout_problem: str) -> None:
    if is_stdout_cut(stdout_problem):
        error = RunFailedError(
            f"Part of the stdout of run {run.id} was lost: {stdout_problem}. To read the rest, pass check=False."
        )
        error.run = run
        raise error


def follow_stdout(
    transport: Transport,
    run: Run | str,
    *,
    index: int | None,
    group: str,
    task: str,
    on_retry: Callable[[], object] | None,
) -> Generator[bytes]:
    """See Client.follow_stdout."""
    run_id = id_of(run)

    def report(log: RunLog) -> None:
        if log.restarted and on_retry is not None:
            on_retry()
        else:
            warn(f"The stdout of run {run_id} is not exact: {log.problem}.")

    return following.follow_stdout(
        partial(transport.call, wait_s=following.WAIT_S),
        run_id,
        report,
        index=index,
        group=group,
        task=task,
    )


def recorded_output(
    transport: Transport, run: Run, name: str, *, check: bool = True
) -> Output | None:
    """Return a task's output, or None unless the record has exactly one such task that exited.

    What does not fit in the record comes from the node, as long as that has the logs.
    """
    matches = [
        (row, task) for row in run.instances for task in row.tasks if name in ("", task.task)
    ]
    if len(matches) != 1 or "Stdout" in run.withheld:
        return None
    instance, task = matches[0]
    if task.exit_code is None:
        return None
    if check:
        _check_whole(run, task.stdout_problem)
    stdout = None
    recorded_bytes = task.stdout_file.size if task.stdout_file else len(task.stdout)
    if task.stdout_problem and recorded_bytes in (0, MAX_STDOUT_BYTES):
        with contextlib.suppress(NomadError):
            stdout = read_log(transport, instance.alloc_id, task.task, "stdout")
            warn(f"The stdout of run {run.id} comes from its node's log, which may be incomplete.")
    if stdout is None:
        stdout = stdout_of(transport, run, instance, task, check=False)
    stderr = task.stderr_tail.encode()
    if (
        len(stderr) > INLINE_BYTES - _MAX_CHARACTER_BYTES
        or "\N{REPLACEMENT CHARACTER}" in task.stderr_tail
    ):
        try:
            stderr = read_log(transport, instance.alloc_id, task.task, "stderr")
        except NomadError:
            warn(f"Only the end of the stderr of run {run.id} is available.")
    return Output(128 + task.signal if task.signal else task.exit_code, stdout, stderr)
