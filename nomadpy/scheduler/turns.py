"""Decide whose turn it is among the waiting batch jobs of one namespace and rank. Pure.

The job with the fewest live allocations goes first, so that long runs cannot collect all the capacity. Among equals, it is
the one whose last finished allocation was placed earliest. A parameterized job counts as one job with all of its runs.
"""

import itertools

from nomadpy.models.allocations.history import Phase, history_key, owner_of
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.precedence import (
    awaits_retry,
    queue_name,
    rank_of,
)
from nomadpy.scheduler.snapshot import Snapshot

MAX_JOBS = 32
"""How many other jobs a pass compares with its own, which bounds its cost."""
_MAX_CANDIDATES = 3
"""A queue's first run may be one that can never fit, which must not cost the queue its turn."""

Turn = tuple[int, int, str]
"""The live allocations, the index at which the last finished one was placed, and the job's ID. The lowest goes first."""


def turns_ahead(evaluation: Evaluation, snapshot: Snapshot) -> list[list[Evaluation]]:
    """Return the first few waiting evaluations of each job that goes before this evaluation, in order."""
    namespace, rank = evaluation.namespace, rank_of(evaluation)
    names = snapshot.waiting_queues(namespace, rank, queue_name(evaluation), MAX_JOBS + 1)
    if not names:
        return []
    own_name = queue_name(evaluation)
    allocs = list(snapshot.allocs_by_job(namespace, evaluation.job_id))
    own: list[Evaluation] = []
    if own_name:
        queues = {
            name: list(
                itertools.islice(snapshot.waiting_in(namespace, rank, name), _MAX_CANDIDATES)
            )
            for name in names
        }
        own = queues.pop(own_name, [])
        others = list(queues.values())
    elif allocs:
        waiting = itertools.islice(snapshot.waiting_in(namespace, rank, ""), MAX_JOBS)
        others = [[other] for other in waiting if other.job_id != evaluation.job_id]
    else:
        # Plain jobs that have not started share a line in order of age, and only its front is ever evaluated.
        return []
    ahead: list[list[Evaluation]] = []
    if others:
        own_turn = turn_of(own[0] if own else evaluation, snapshot)
        turns = [(turn_of(queue[0], snapshot), queue) for queue in others]
        turns.sort(key=lambda pair: pair[0])
        ahead = [queue for turn, queue in turns if turn < own_turn]
    # A run that waits for its retry was submitted before the runs that have not started.
    if not allocs and (retries := list(filter(awaits_retry, own))):
        ahead.append(retries)
    return ahead


def turn_of(first: Evaluation, snapshot: Snapshot) -> Turn:
    """Return a job's turn, given its first waiting evaluation. Until an allocation has finished, the start of its wait counts instead."""
    job = snapshot.job(first.namespace, first.job_id)
    if job is None:
        return 0, first.create_index, first.job_id
    latest = (
        next(iter(snapshot.alloc_history(history_key(job, group.name), phase)), None)
        for group in job.task_groups or ()
        for phase in Phase
    )
    placed_at = max((alloc.create_index for alloc in latest if alloc), default=first.create_index)
    owner = owner_of(job)
    return snapshot.count_live_allocs_of(job.namespace, owner), placed_at, owner
