"""Reschedule allocations that were placed on a node just as it was lost.

The entry that marks a node as lost carries evaluations for the jobs that the node had when the entry was proposed. It
misses a plan that was in flight, which is likely when several nodes are lost together.
"""

import asyncio

from nomadpy.fsm.commands import EvalUpsert
from nomadpy.models.jobs.job import Job
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.scheduler.reconcile.alloc_sets import is_gone
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.workloads.evaluations.new_evaluations import for_job
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot

log = logs.get(__name__)

SETTLE_S = 5.0
"""Time for the node's own evaluations to finish, so that there is usually nothing left to do."""


class StrandedAllocations(Duty):
    """Checks each lost node once more, after the plans that were in flight."""

    name = "stranded-allocations"
    tables = ("nodes",)

    def __init__(self, core: Core) -> None:
        self._core = core
        self._unchecked: set[str] = set()
        self._wake = asyncio.Event()

    def restore(self, snapshot: Snapshot) -> None:
        """See Duty."""
        self._unchecked = {node.id for node in snapshot.nodes() if is_gone(node)}

    def changed(self, changes: ChangeSet) -> None:
        """See Duty."""
        for change in changes.changes:
            if change.table == "nodes" and is_gone(change.after):
                self._unchecked.add(change.key)
                self._wake.set()

    async def run(self) -> None:
        """See Duty."""
        raft = self._core.raft
        while True:
            while not self._unchecked:
                self._wake.clear()
                await self._wake.wait()
            node_ids, self._unchecked = self._unchecked, set()
            await asyncio.sleep(SETTLE_S)
            try:
                await raft.wait_applied(raft.last_index, timeout_s=SETTLE_S)
                for node_id in sorted(node_ids):
                    await self._evaluate(node_id)
                    await asyncio.sleep(0)
            except NomadError as error:
                log.warning("failed to evaluate the jobs of a lost node", error=error.message)
                self._unchecked |= node_ids

    @counted
    async def _evaluate(self, node_id: str) -> None:
        core = self._core
        evaluations = [
            for_job(
                job,
                "node-update",
                entropy=core.entropy,
                now_ns=core.clock.now_ns(),
                node_id=node_id,
            )
            for job in _stranded_jobs(core.snapshot(), node_id)
        ]
        if evaluations:
            await core.propose(EvalUpsert(evals=evaluations))


def _stranded_jobs(snapshot: Snapshot, node_id: str) -> list[Job]:
    """The node cannot have started an allocation that was placed too late, so it is still pending."""
    if not is_gone(snapshot.node(node_id)):
        return []
    jobs = {
        (alloc.namespace, alloc.job_id): snapshot.job(alloc.namespace, alloc.job_id) or alloc.job
        for alloc in snapshot.allocs_by_node(node_id)
        if alloc.client_status == "pending"
    }
    return [job for job in jobs.values() if job is not None]
