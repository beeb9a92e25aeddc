"""RunFile.ReadLog: read a run's stdout piece by piece, from its node while it runs and from its result afterward.

The cursor holds all state, so any server can continue, and access is checked again for each piece.
"""

import asyncio
import contextlib
import re
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.models.allocations.allocation import Allocation, alloc_index
from nomadpy.models.allocations.terminal_status import client_terminal
from nomadpy.models.calls.runs import (
    LOG_PIECE_BYTES,
    LogPosition,
    LogRead,
    NodeLogRead,
    WorkerOutputRead,
)
from nomadpy.models.jobs.run import QUEUED, SUCCEEDED, Run, RunInstance, RunTask, WarmRun
from nomadpy.models.jobs.run_files import MAX_STDOUT_BYTES
from nomadpy.models.jobs.run_outputs import RunLog
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import run_files, workers
from nomadpy.runtime.backoff import doubled
from nomadpy.runtime.errors import (
    InvalidRequestError,
    NomadError,
    NotFoundError,
    UnreachableError,
)
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.units import SECOND
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.storage.run_files.transfers import read_blob
from nomadpy.server.workloads.runs import access
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import RUNS

MAX_WAIT_S = 30.0
NODE_TIMEOUT_S = 5.0
NODE_WAIT_S = 3.0
"""How long a warm worker's node waits for more output."""
FIRST_POLL_S = 0.1
MAX_POLL_S = 1.0
_RESULT = "result"
_CURSOR = re.compile(rf"({_RESULT}|[0-9a-f-]{{36}})\.([0-9]{{1,9}})\.([0-9]{{1,15}})")
_ROTATED = "log rotation deleted part of it before it was read"
_RESTARTED = (
    "that execution did not finish, so the run is executed again and its output starts over"
)
_SELECT_ONE = "select one by index, group or task"


class _Cursor(NamedTuple):
    """source: an allocation's ID, _RESULT, or "" before the first byte of an attempt.

    For a warm worker, the position's file is the number of the execution.
    """

    source: str = ""
    position: LogPosition = LogPosition(0, 0)

    def __str__(self) -> str:
        return f"{self.source}.{self.position.file}.{self.position.offset}" if self.source else ""


class RunFollowing:
    """The RPC handler."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        self._router = services.router
        services.router.register(run_files.READ_LOG, self.read)

    async def read(self, context: CallContext, request: LogRead) -> RunLog:
        """Return the piece that follows the cursor. With a wait time, block until there is one."""
        cursor = _parse_cursor(request.cursor)
        await self._queries.consistent()
        loop = asyncio.get_running_loop()
        deadline = loop.time() + min(request.options.wait_ns / SECOND, MAX_WAIT_S)
        rights = context.principal.rights
        namespace = request.options.namespace
        run_id = request.run_id
        idle_polls = 0
        while True:
            row = access.find_run(
                self._core.snapshot(), rights, namespace, run_id, access.READ_LOGS
            )
            run = row.run
            run_id = run.id
            if run.finished:
                return await self._from_finished(run, request, cursor)
            changed = asyncio.Event()
            watch = self._core.store.watch(
                [("table", RUNS.name, run.id)],
                lambda _, changed=changed: changed.set(),  # type: ignore[misc]
            )
            try:
                if row.warm is not None:
                    wait_s = min(max(deadline - loop.time(), 0), NODE_WAIT_S)
                    log = await self._from_worker(run, row.warm, cursor, wait_s, changed)
                else:
                    log = await self._from_unfinished(run, request, cursor)
                pause_s = deadline - loop.time()
                if log.data or log.problem or pause_s <= 0:
                    return log
                cursor = _parse_cursor(log.cursor)
                if run.run_job_id and run.state != QUEUED:
                    pause_s = min(pause_s, doubled(FIRST_POLL_S, MAX_POLL_S, idle_polls))
                    idle_polls += 1
                elif row.warm is not None and row.warm.worker:
                    pause_s = min(pause_s, FIRST_POLL_S)
                await wait_at_most(changed, pause_s)
            finally:
                watch.cancel()

    async def _from_worker(
        self, run: Run, warm: WarmRun, cursor: _Cursor, wait_s: float, changed: asyncio.Event
    ) -> RunLog:
        """Return what a worker has sent since the cursor. The result has all of it, so a silent node only delays it."""
        if cursor.source and (not warm.worker or cursor.position.file != warm.executions):
            return _restarted(run)
        nothing = RunLog(run_id=run.id, cursor=str(cursor))
        if not warm.worker:
            return nothing
        request = WorkerOutputRead(
            alloc_id=warm.worker,
            run_id=run.id,
            execution=warm.executions,
            offset=cursor.position.offset,
            wait_s=wait_s,
        )

        async def read() -> RunLog:
            try:
                piece = await self._router.call(
                    workers.READ_OUTPUT, request, timeout_s=NODE_TIMEOUT_S
                )
            except NomadError:
                await asyncio.sleep(min(wait_s, MAX_POLL_S))
                return nothing
            end = _Cursor(warm.worker, piece.end) if piece.data else cursor
            return RunLog(run_id=run.id, data=piece.data, cursor=str(end), has_more=piece.has_more)

        async with asyncio.TaskGroup() as group:
            reading = group.create_task(read(), name="read worker output")
            waiting = group.create_task(changed.wait(), name="wait for run")
            await asyncio.wait((reading, waiting), return_when=asyncio.FIRST_COMPLETED)
            reading.cancel()
            waiting.cancel()
        return nothing if reading.cancelled() else reading.result()

    async def _from_unfinished(self, run: Run, request: LogRead, cursor: _Cursor) -> RunLog:
        attempts, task = _attempts(self._core.snapshot(), run, request)
        newest = attempts[-1].id if attempts else ""
        if cursor.source not in ("", newest):
            if rest := await self._rest_of(run, attempts, task, cursor):
                return rest
            cursor = _Cursor()
        if newest:
            try:
                return await self._from_node(run, newest, task, cursor)
            except NomadError as error:
                # A caller that waits gets the output when the node returns, or else from the result.
                if not request.options.wait_ns:
                    raise _unavailable(error) from error
        return RunLog(run_id=run.id, cursor=str(cursor))

    async def _from_finished(self, run: Run, request: LogRead, cursor: _Cursor) -> RunLog:
        if not run.run_job_id and cursor.source not in ("", _RESULT):
            if run.state != SUCCEEDED:
                problem = f'it is incomplete, because the run ended with the state "{run.state}"'
                return RunLog(run_id=run.id, finished=True, problem=problem)
            if cursor.position.file != run.instances[0].attempts:
                return _restarted(run)
            cursor = _Cursor(_RESULT, LogPosition(0, cursor.position.offset))
        recorded = _recorded(run, request)
        if recorded is None:
            return RunLog(run_id=run.id, finished=True)
        instance, task = recorded
        offset = cursor.position.offset
        size = task.stdout_file.size if task.stdout_file else len(task.stdout.encode())
        if cursor.source and cursor.source == instance.alloc_id:
            is_same_as_log = not (task.restarts or task.stdout_problem or cursor.position.file)
            if not is_same_as_log or offset > size:
                return await self._last_from_node(run, task, cursor)
        elif cursor.source != _RESULT:
            if cursor.source:
                allocs = _allocs_of(self._core.snapshot(), run, instance.group, instance.index)
                # The job's ID may belong to another job by now.
                allocs = [alloc for alloc in allocs if alloc.create_index <= run.modify_index]
                if rest := await self._rest_of(run, allocs, task.task, cursor):
                    return rest
            offset = 0
        if offset > size:
            raise InvalidRequestError("the cursor belongs to another task or run")
        end = min(size, offset + LOG_PIECE_BYTES)
        data = task.stdout.encode()[offset:end]
        if task.stdout_file and offset < end:
            chunks = read_blob(
                self._core, self._router, run.namespace, task.stdout_file, offset, end
            )
            async with contextlib.aclosing(chunks):
                data = b"".join([chunk async for chunk in chunks])
        return RunLog(
            run_id=run.id,
            data=data,
            cursor=str(_Cursor(_RESULT, LogPosition(0, end))),
            has_more=end < size,
            finished=end == size,
            problem=task.stdout_problem if end == size else "",
        )

    async def _last_from_node(self, run: Run, task: RunTask, cursor: _Cursor) -> RunLog:
        """Continue a finished task's log, because the cursor has no equivalent in the result."""
        try:
            log = await self._from_node(run, cursor.source, task.task, cursor)
        except NomadError as error:
            problem = f"its end may be missing, so read the run's result: {error.message}"
            return RunLog(run_id=run.id, cursor=str(cursor), finished=True, problem=problem)
        if log.has_more:
            return log
        # The log is not cut to the size of a result, but shares the result's other problems.
        size = task.stdout_file.size if task.stdout_file else 0
        shared = "" if size == MAX_STDOUT_BYTES else task.stdout_problem
        return replace(log, finished=True, problem=log.problem or shared)

    async def _rest_of(
        self, run: Run, allocs: list[Allocation], task: str, cursor: _Cursor
    ) -> RunLog | None:
        """Return the next piece of an allocation that has been replaced, or None if it has no more."""
        cause = "its allocation has been deleted"
        # The cursor comes from the caller, so it must not select an allocation of another run.
        if any(alloc.id == cursor.source for alloc in allocs):
            try:
                log = await self._from_node(run, cursor.source, task, cursor)
            except NomadError as error:
                cause = error.message
            else:
                return replace(log, has_more=True) if log.data else None
        problem = f"the end of an earlier attempt may be missing: {cause}"
        return RunLog(run_id=run.id, has_more=True, problem=problem)

    async def _from_node(self, run: Run, alloc_id: str, task: str, cursor: _Cursor) -> RunLog:
        position = cursor.position if cursor.source else None
        request = NodeLogRead(alloc_id=alloc_id, task=task, position=position)
        piece = await self._router.call(run_files.READ_NODE_LOG, request, timeout_s=NODE_TIMEOUT_S)
        return RunLog(
            run_id=run.id,
            data=piece.data,
            cursor=str(_Cursor(alloc_id, piece.end) if piece.data else cursor),
            has_more=piece.has_more,
            problem=_ROTATED if piece.is_cut else "",
        )


def _parse_cursor(text: str) -> _Cursor:
    if not text:
        return _Cursor()
    if (match := _CURSOR.fullmatch(text)) is None:
        raise InvalidRequestError("cursor must be the Cursor of the previous response")
    return _Cursor(match[1], LogPosition(int(match[2]), int(match[3])))


def _restarted(run: Run) -> RunLog:
    return RunLog(run_id=run.id, has_more=True, problem=_RESTARTED, restarted=True)


def _unavailable(error: NomadError) -> NomadError:
    return UnreachableError(f"the run's stdout is unavailable for now: {error.message}", status=503)


def _attempts(snapshot: Snapshot, run: Run, request: LogRead) -> tuple[list[Allocation], str]:
    """Return the allocations of the selected instance, oldest first, and the name of the task.

    There are none for a run without a job of its own, or for a sysbatch job, whose indexes are assigned with its result.
    """
    job = snapshot.job(run.namespace, run.run_job_id) if run.run_job_id else None
    if job is None or job.type == "sysbatch":
        return [], ""
    index = request.index or 0
    matches = [
        (group.name, task.name)
        for group in job.task_groups or ()
        if request.group in ("", group.name) and 0 <= index < run.counts.get(group.name, 0)
        for task in group.tasks or ()
        if request.task in ("", task.name)
    ]
    if not matches:
        if _has_selectors(request):
            raise NotFoundError(f"run {run.id} has no such task")
        return [], ""
    group_name, task_name = matches[0]
    if len(matches) > 1 or (request.index is None and run.counts[group_name] > 1):
        raise InvalidRequestError(f"run {run.id} has several tasks; {_SELECT_ONE}")
    return _allocs_of(snapshot, run, group_name, index), task_name


def _allocs_of(snapshot: Snapshot, run: Run, group: str, index: int) -> list[Allocation]:
    """Return an instance's allocations, oldest first. A plain batch job also has those of its earlier runs."""
    allocs = [
        alloc
        for alloc in snapshot.allocs_by_job(run.namespace, run.run_job_id)
        if alloc.task_group == group and alloc_index(alloc) == index
        if alloc.create_index >= run.create_index
        or (alloc.desired_status == "run" and not client_terminal(alloc))
    ]
    return sorted(allocs, key=lambda alloc: alloc.create_index)


def _recorded(run: Run, request: LogRead) -> tuple[RunInstance, RunTask] | None:
    """Return the selected task of a finished run, or None if no task started."""
    matches = [
        (instance, task)
        for instance in run.instances
        if request.group in ("", instance.group) and request.index in (None, instance.index)
        for task in instance.tasks
        if request.task in ("", task.task)
    ]
    if len(matches) > 1:
        raise InvalidRequestError(f"run {run.id} has several tasks; {_SELECT_ONE}")
    if not matches and any(instance.tasks for instance in run.instances):
        raise NotFoundError(f"run {run.id} has no result for such a task; see its Instances")
    return matches[0] if matches else None


def _has_selectors(request: LogRead) -> bool:
    return bool(request.group or request.task) or request.index is not None
