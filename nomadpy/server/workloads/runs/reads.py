"""Run.Get and Run.List: read runs, and wait for a result."""

import re

from msgspec.structs import replace

from nomadpy.models.calls import Read
from nomadpy.models.envelope import Answer
from nomadpy.models.jobs.run import STATES, StoredRun
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import runs
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.runtime.event_loop.task_pacing import in_steps
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.workloads.runs.access import (
    READ,
    READ_PARAMETERS,
    find_run,
    has_access,
    require_access,
)
from nomadpy.server.workloads.runs.history import Listing, list_runs, require_history
from nomadpy.server.workloads.runs.views import summary_of, view_of
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.watch import Key
from nomadpy.state.schema import RUN_SEGMENTS, RUNS, JobKey
from nomadpy.state.tables.runs import dispatched_with, with_key

DEFAULT_PAGE = 100
MAX_PAGE = 1000
_TABLES = (RUNS, RUN_SEGMENTS)
_PAGE_TOKEN = re.compile(r"([0-9]{1,20})\.([0-9a-f-]{36})")


class RunReads:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        services.router.register(runs.GET, self.get)
        services.router.register(runs.LIST, self.list)

    async def get(self, context: CallContext, request: Read) -> Answer:
        """Return a run. With a wait time, block until it has finished, or with an index, until it has changed."""
        options = request.options
        rights = context.principal.rights
        run_id = request.id
        until_finished = options.wait_ns > 0 and not options.min_index

        def find(snapshot: Snapshot) -> StoredRun:
            # A job ID is resolved only once, because the job may run again.
            nonlocal run_id
            row = find_run(snapshot, rights, options.namespace, run_id, READ)
            run_id = row.run.id
            return row

        def watched(snapshot: Snapshot) -> list[Key]:
            run = find(snapshot).run
            if snapshot.rows(RUNS).get(run.id) is None:
                return [("by", RUN_SEGMENTS.name, "job", (run.namespace, run.job_id))]
            return [("table", RUNS.name, run.id)]

        def read(snapshot: Snapshot) -> Found:
            row = find(snapshot)
            keeps_waiting = until_finished and not row.run.finished
            return Found(index=0 if keeps_waiting else row.run.modify_index, value=(snapshot, row))

        blocking = replace(options, min_index=1) if until_finished else options
        snapshot, row = (await self._queries.find(blocking, watched, read)).value
        run = view_of(snapshot, row, rights)
        return self._queries.reply(options, Found(index=run.modify_index, value=run))

    async def list(self, context: CallContext, request: Read) -> Answer:
        """Return a page of a job's runs, newest first (flags: state, key)."""
        options = request.options
        job = (options.namespace, request.id)
        require_access(self._core.snapshot(), context.principal.rights, *job, READ)
        state = request.flags.get("state", "")
        if state not in ("", *STATES):
            raise InvalidRequestError(f"state must be one of {', '.join(STATES)}")
        start = _parse_token(options.next_token) if options.next_token else None
        found = await self._queries.find(
            options,
            [("by", table.name, "job", job) for table in _TABLES],
            lambda snapshot: Found(
                index=snapshot.table_index(RUNS.name, RUN_SEGMENTS.name), value=snapshot
            ),
        )
        snapshot: Snapshot = found.value
        require_history(snapshot, job)
        per_page = min(options.per_page or DEFAULT_PAGE, MAX_PAGE)
        if key := request.flags.get("key"):
            row = _with_key(snapshot, job, key)
            rows = [row] if row is not None and state in ("", row.run.state) else []
        else:
            listing = Listing(
                job=job,
                limit=per_page + 1,
                state=state,
                start=start,
                newest_first=not options.reverse,
            )
            rows = await list_runs(snapshot, listing)
        with_parameters = has_access(snapshot, context.principal.rights, *job, READ_PARAMETERS)
        page = [
            summary_of(snapshot, row, with_parameters=with_parameters)
            async for row in in_steps(rows[:per_page])
        ]
        next_token = ""
        if len(rows) > per_page:
            next_token = f"{rows[-1].run.create_index}.{rows[-1].run.id}"
        answer = self._queries.reply(options, Found(index=found.index, value=page))
        return replace(answer, next_token=next_token)


def _with_key(snapshot: Snapshot, job: JobKey, key: str) -> StoredRun | None:
    return with_key(snapshot, job, key, None) or dispatched_with(snapshot, job, key)


def _parse_token(token: str) -> tuple[int, str]:
    match = _PAGE_TOKEN.fullmatch(token)
    if match is None:
        raise InvalidRequestError("next_token must be the X-Nomad-NextToken of the previous page")
    return int(match[1]), match[2]
