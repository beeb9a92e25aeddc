"""Which waiting work gets freed capacity before a batch job does.

Services of every namespace come first. Batch jobs are compared only within their namespace, so that one team's priorities
cannot starve another team.
"""

from nomadpy.models.scheduling.evaluation import Evaluation

KEPT_ROOM = "capacity kept for a waiting service or a higher priority"
"""Why a batch job cannot use a node that has capacity for it."""
KEPT_TURN = "capacity kept for a run whose turn comes first"
FAILED_HERE = "its earlier failure on the node"
FAILING_NODE = "the job's repeated failures on the node"
"""More such reasons. Like KEPT_ROOM, they are stored and compared, so they must not change."""
AWAITS_RUNS = "waiting for running batch work to finish and free capacity"
"""The description of a stack's blocked evaluation, and the reason for its health, if that is all it needs."""
PATIENCE_S = 900
"""After this long, a waiting job stops counting on the allocations that were there first, because they may never end."""
SERVICES = ""
"""The scope of the waiting services. Every other scope is a namespace."""
_REPLACEMENT_TRIGGERS = ("alloc-failure", "alloc-reschedule")

Rank = tuple[int, bool]
"""The lowest goes first."""


def rank_of(evaluation: Evaluation) -> Rank:
    """Order by priority. On a tie, dispatched runs go last, so that a queue cannot hold up a migration or a schedule."""
    return -evaluation.priority, "/dispatch-" in evaluation.job_id


def waiting_place(evaluation: Evaluation) -> tuple[str, Rank, int, str] | None:
    """Return the scope and order of an evaluation that waits for capacity or will replace a failed service, or None."""
    is_service = evaluation.type in ("service", "system")
    if evaluation.status == "blocked":
        metrics = (evaluation.failed_tg_allocs or {}).values()
        is_waiting = any(metric.nodes_exhausted for metric in metrics) or has_yielded(evaluation)
    else:
        is_replacement = is_service and evaluation.triggered_by in _REPLACEMENT_TRIGGERS
        is_waiting = is_replacement and evaluation.status == "pending"
    if not is_waiting:
        return None
    scope = SERVICES if is_service else evaluation.namespace
    return scope, rank_of(evaluation), evaluation.create_index, evaluation.id


def has_yielded(evaluation: Evaluation) -> bool:
    """Whether the evaluation left a node's free capacity to work that goes first."""
    return _was_excluded(evaluation, KEPT_ROOM, KEPT_TURN)


def avoids_nodes(evaluation: Evaluation) -> bool:
    """Whether the evaluation passed over a node because of earlier failures there."""
    return _was_excluded(evaluation, FAILED_HERE, FAILING_NODE)


def awaits_retry(evaluation: Evaluation) -> bool:
    """Whether the evaluation waits to retry a failed allocation on another node."""
    return _was_excluded(evaluation, FAILED_HERE)


def queue_name(evaluation: Evaluation) -> str:
    """Return the parameterized job that a run was dispatched from, or "" for any other job."""
    parent_id, separator, _ = evaluation.job_id.partition("/dispatch-")
    return parent_id if separator else ""


def place_in_queue(evaluation: Evaluation) -> tuple[str, Rank, str, bool, int, str] | None:
    """Return the namespace, rank, queue and order of a batch evaluation that waits for capacity, or None."""
    if evaluation.status != "blocked" or evaluation.type != "batch":
        return None
    if waiting_place(evaluation) is None:
        return None
    queue = (evaluation.namespace, rank_of(evaluation), queue_name(evaluation))
    return *queue, not awaits_retry(evaluation), evaluation.create_index, evaluation.id


def _was_excluded(evaluation: Evaluation, *reasons: str) -> bool:
    for metric in (evaluation.failed_tg_allocs or {}).values():
        if metric.constraint_filtered and not metric.constraint_filtered.keys().isdisjoint(reasons):
            return True
    return False
