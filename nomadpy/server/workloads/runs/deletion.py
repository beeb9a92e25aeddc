"""Run.DeleteAll: delete a job's results by age and state."""

import itertools

from nomadpy.fsm.commands import RunsDelete
from nomadpy.hcl.durations import duration_or_none
from nomadpy.models.calls import Write
from nomadpy.models.envelope import Answer
from nomadpy.models.jobs.run import CANCELED, QUEUED, RESUME_KEY_PREFIX, RUNNING, STATES, HistoryKey
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import runs
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.kernel.endpoint_base import Services, written
from nomadpy.server.workloads.jobs.writes import single
from nomadpy.server.workloads.runs import access
from nomadpy.server.workloads.runs.history import Listing, list_runs, require_history
from nomadpy.server.workloads.runs.retention import IN_ONE_ENTRY
from nomadpy.state.archived_runs import history_key
from nomadpy.state.schema import RUN_NOTICES
from nomadpy.state.tables.runs import with_key

MAX_PER_REQUEST = 5000
_PAGE = 1000
_FINAL_STATES = tuple(state for state in STATES if state not in (QUEUED, RUNNING))


class BulkDeletion:
    """The RPC handler."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        services.router.register(runs.DELETE_ALL, self.delete_all)

    async def delete_all(self, context: CallContext, call: Write) -> Answer:
        """Delete the oldest results that match, except those with unsent notices (flags: older_than, state)."""
        core = self._core
        job = (single(call.options), call.id)
        access.require_access(core.snapshot(), context.principal.rights, *job, access.DELETE)
        age_ns = duration_or_none(call.flags.get("older_than", ""))
        if age_ns is None or age_ns < 0:
            raise InvalidRequestError(
                'older_than must be a duration such as "24h", or "0s" for all'
            )
        state = call.flags.get("state", "")
        if state not in ("", *_FINAL_STATES):
            raise InvalidRequestError(f"state must be one of {', '.join(_FINAL_STATES)}")
        await self._queries.consistent()
        snapshot = core.snapshot()
        require_history(snapshot, job)
        latest_ns = core.clock.now_ns() - age_ns
        run_ids: list[str] = []
        start: HistoryKey | None = None
        while len(run_ids) < MAX_PER_REQUEST:
            listing = Listing(
                job=job, limit=_PAGE + 1, state=state, start=start, newest_first=False
            )
            rows = await list_runs(snapshot, listing)
            run_ids += [
                row.run.id
                for row in rows[:_PAGE]
                if row.run.finished and row.run.finish_time <= latest_ns
                if snapshot.rows(RUN_NOTICES).get(row.run.id) is None
                # A resumed `map` finds a later attempt only through the canceled run that has its key.
                if state != CANCELED
                or not with_key(snapshot, job, RESUME_KEY_PREFIX + row.run.id, None)
            ]
            if len(rows) <= _PAGE or rows[-1].run.submit_time > latest_ns:
                break
            start = history_key(rows[-1])
        for batch in itertools.batched(run_ids, IN_ONE_ENTRY, strict=False):
            await core.propose(RunsDelete(run_ids=list(batch)))
        result = {"Deleted": len(run_ids), "HasMore": len(run_ids) >= MAX_PER_REQUEST}
        return written(result, core.snapshot().index)
