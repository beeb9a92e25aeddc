"""Eval.Delete: delete selected evaluations while the broker is paused.

This helps servers recover from a backlog that they cannot schedule. Deleted evaluations are
never scheduled. An evaluation is kept if a live job may still need it, because its allocations
are running or awaiting replacement.
"""

from nomadpy.fsm.commands import EvalDelete
from nomadpy.models import calls
from nomadpy.models.envelope import Answer, QueryOptions
from nomadpy.models.jobs.job import find_group
from nomadpy.models.replies import EvalDeleteResponse
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import evals
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError, ValidationError
from nomadpy.scheduler.reconcile.reschedule import policy_of
from nomadpy.server.kernel.endpoint_base import Services, written
from nomadpy.server.kernel.reads.list_pacing import Pace
from nomadpy.server.kernel.reads.listing import Listing
from nomadpy.server.kernel.reads.query import check_uuid
from nomadpy.server.workloads.garbage_collection.collector import IN_ONE_ENTRY
from nomadpy.state.engine.snapshot import Snapshot

MAX_IDS = 7281
"""The maximum number of IDs per request, as in Nomad."""


class EvalDeletion:
    """The handler of Eval.Delete."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._pace = services.queries.pace
        services.router.register(evals.DELETE, self.delete)

    async def delete(self, _: CallContext, request: calls.EvalDeleteWrite) -> Answer:
        """Atomically delete the listed evaluations, or delete the unneeded ones that match the
        filter.
        """
        if request.filter and request.eval_ids:
            raise InvalidRequestError("evals cannot be deleted by both ID and filter")
        if not request.filter and not request.eval_ids:
            raise InvalidRequestError("evals must be deleted by either ID or filter")
        if len(request.eval_ids) > MAX_IDS:
            raise InvalidRequestError(
                f"request includes {len(request.eval_ids)} evaluation IDs, must be {MAX_IDS} or fewer"
            )
        snapshot = self._core.snapshot()
        if not snapshot.scheduler_config().pause_eval_broker:
            raise ValidationError(
                "eval broker is enabled; eval broker must be paused to delete evals"
            )
        if request.filter:
            eval_ids = await _matching(snapshot, request.filter, self._pace)
        else:
            eval_ids = _validate_ids(snapshot, request.eval_ids)
        index = 0
        # One large entry would stall everything else on every server.
        for start in range(0, len(eval_ids), IN_ONE_ENTRY):
            part = eval_ids[start : start + IN_ONE_ENTRY]
            index = (await self._core.propose(EvalDelete(eval_ids=part))).index
        return written(EvalDeleteResponse(count=len(eval_ids), index=index), index)


def _validate_ids(snapshot: Snapshot, eval_ids: list[str]) -> list[str]:
    """Return the IDs without duplicates. Raises NotFoundError, or ValidationError if one is still needed."""
    unique_ids = list(dict.fromkeys(eval_ids))
    for eval_id in unique_ids:
        check_uuid(eval_id, "eval")
        evaluation = snapshot.eval(eval_id)
        if evaluation is None:
            raise NotFoundError("eval not found", status=500)
        if not deletable(snapshot, evaluation):
            raise ValidationError(f"eval {eval_id} is not safe to delete")
    return unique_ids


async def _matching(snapshot: Snapshot, expression: str, pace: Pace) -> list[str]:
    """Return the IDs of deletable matches in all namespaces. Raises InvalidRequestError for an invalid expression."""
    listing = Listing(
        snapshot.evals_by_age(),
        QueryOptions(filter=expression),
        token=lambda e: (e.create_index, e.id),
        row=lambda e: e.id if deletable(snapshot, e) else "",
    )
    await pace.finish(listing.steps())
    return [eval_id for eval_id in listing.rows if eval_id]


def deletable(snapshot: Snapshot, evaluation: Evaluation) -> bool:
    """Whether no live job needs the evaluation for an allocation that is running or awaiting
    replacement.
    """
    job = snapshot.job(evaluation.namespace, evaluation.job_id)
    if job is None or job.stop or job.status == "dead":
        return True
    for alloc in snapshot.allocs_by_eval(evaluation.id):
        if alloc.client_status in ("running", "unknown"):
            return False
        group = find_group(job, alloc.task_group)
        policy = None if group is None else policy_of(job, group)
        replaceable = policy is not None and (policy.unlimited or policy.attempts > 0)
        if alloc.client_status == "failed" and replaceable and not alloc.next_allocation:
            return False
    return True
