"""Worker.Poll and Worker.Report: hand runs to the nodes of their workers, and record what comes back."""

import asyncio

from nomadpy.feature_state.warm_runs import WORKERS, WorkersReport
from nomadpy.models.calls.base import IndexReply
from nomadpy.models.calls.runs import Assignment, Assignments, WorkerPoll, WorkerReport
from nomadpy.models.jobs.run import RunRequest, StoredRun, WarmRun
from nomadpy.models.jobs.workers import Worker
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import workers
from nomadpy.runtime.errors import NotFoundError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import select
from nomadpy.state.engine.watch import Key
from nomadpy.state.schema import RESTORED, RUNS


class WorkerEndpoints:
    """RPC handlers; both run on the leader."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        services.router.register(workers.POLL, self.poll)
        services.router.register(workers.REPORT, self.report)

    async def report(self, _: CallContext, request: WorkerReport) -> IndexReply:
        """Record a node's updates."""
        known_node(self._core.snapshot(), request.node_id, request.secret_id)
        command = WorkersReport(node_id=request.node_id, updates=request.updates)
        return IndexReply(index=(await self._core.propose(command)).index)

    async def poll(self, _: CallContext, request: WorkerPoll) -> Assignments:
        """Wait until a worker has a new or canceled run, or its session has ended."""
        core = self._core
        if not _is_current(core.snapshot(), request):
            # A new leader may not have applied the entry that began the session.
            await self._queries.consistent()
        snapshot = core.snapshot()
        known_node(snapshot, request.node_id, request.secret_id)
        alloc = snapshot.alloc(request.alloc_id)
        if alloc is None or alloc.node_id != request.node_id:
            raise NotFoundError(f"allocation {request.alloc_id[:36]} is not on this node")
        keys: list[Key] = [("by", RUNS.name, "worker", alloc.id), ("table", WORKERS.name, alloc.id)]
        deadline_s = core.clock.monotonic() + workers.POLL_S
        changed = asyncio.Event()
        while True:
            reply = news(core.snapshot(), request)
            remaining_s = deadline_s - core.clock.monotonic()
            if reply.runs or reply.fault or reply.has_ended or remaining_s <= 0:
                return reply
            changed.clear()
            watch = core.store.watch(keys, lambda _: changed.set())
            try:
                if not await wait_at_most(changed, remaining_s):
                    return news(core.snapshot(), request)
            finally:
                watch.cancel()


def _is_current(snapshot: Snapshot, request: WorkerPoll) -> bool:
    worker = snapshot.rows(WORKERS).get(request.alloc_id)
    return worker is not None and worker.session == request.session and _is_valid(snapshot, worker)


def _is_valid(snapshot: Snapshot, worker: Worker) -> bool:
    """A restore ends every session, because it brings back finished runs."""
    return worker.index >= snapshot.table_index(RESTORED)


def news(snapshot: Snapshot, request: WorkerPoll) -> Assignments:
    """Return what a worker has not been told yet."""
    rows = select(snapshot.rows(RUNS), "worker", request.alloc_id)
    worker = snapshot.rows(WORKERS).get(request.alloc_id)
    if worker is None or not _is_current(snapshot, request):
        can_resume = worker is not None and _is_valid(snapshot, worker)
        session = worker.session if worker and can_resume else ""
        return Assignments(
            index=snapshot.index, has_ended=True, is_busy=bool(rows), session=session
        )
    # An agent that restarts forms its batches again from this order.
    rows.sort(key=lambda row: (row.warm.index if row.warm else 0, row.run.create_index))
    runs = [
        _assignment(snapshot, row, row.warm)
        for row in rows
        if row.warm is not None and row.warm.index > request.after_index
    ]
    return Assignments(
        index=snapshot.index, runs=runs, fault=worker.fault if request.wants_fault else ""
    )


def _assignment(snapshot: Snapshot, row: StoredRun, warm: WarmRun) -> Assignment:
    run = row.run
    job = snapshot.job(run.namespace, run.job_id)
    defaults = {}
    if job is not None and job.meta and job.parameterized_job is not None:
        optional = job.parameterized_job.meta_optional or ()
        defaults = {name: job.meta[name] for name in optional if name in job.meta}
    return Assignment(
        run_id=run.id,
        execution=warm.executions,
        meta=defaults | run.meta,
        payload=(row.request or RunRequest()).payload or b"",
        inputs=run.inputs,
        time_limit_ns=warm.time_limit_ns,
        is_canceled=warm.is_canceled,
    )
