"""Line up the blocked evaluations of batch jobs that need the same thing, so that freed capacity wakes only a few. Pure.

If the first job in a line does not fit, neither do the rest. Only the front of each line is therefore in blocked_evals.py
or the broker. Each evaluation that leaves the front releases two more, so a large gain in capacity is used quickly.

Each parameterized job has its own lines, so that the scheduler sees the next run of every job and lets them take turns.
The fronts of such lines have the same `shape` if they need the same thing, and blocked_evals.py wakes those a few at a time.
"""

import bisect
import hashlib

import msgspec

from nomadpy.models.jobs.job import Job
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.neighbors import name_in_rules
from nomadpy.models.scheduling.precedence import Rank, avoids_nodes, queue_name, rank_of
from nomadpy.scheduler.placement.feasibility import requirements
from nomadpy.scheduler.placement.volumes import claims_volumes
from nomadpy.scheduler.reconcile.reschedule import penalty_nodes
from nomadpy.scheduler.reconcile.slots import unplaced_retries
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import ALLOCS

_RELEASED_AT_ONCE = 2

_Turn = tuple[Rank, int, str]
"""A rank, the job's create index and the evaluation's ID. The lowest goes first."""


class _Line(msgspec.Struct):
    """Both lists are sorted, and `front` is never empty."""

    front: list[_Turn] = []
    rest: list[_Turn] = []


class WaitingLines:
    """The leader's lines. `parked` has the evaluations that are not at a front, by ID."""

    def __init__(self) -> None:
        self.parked: dict[str, Evaluation] = {}
        self._lines: dict[bytes, _Line] = {}
        self._members: dict[str, tuple[bytes, _Turn]] = {}
        self.shapes: dict[str, bytes] = {}
        """By the ID of each run's evaluation that would fit wherever another with its shape does."""

    def clear(self) -> None:
        """Drop all evaluations."""
        self.parked.clear()
        self._lines.clear()
        self._members.clear()
        self.shapes.clear()

    def note(self, evaluation: Evaluation, snapshot: Snapshot) -> list[Evaluation]:
        """Record an evaluation's new state, which may park it. Returns the evaluations to schedule as a result."""
        job = _comparable_job(evaluation, snapshot)
        failed_on = None if job is None else _failed_on(evaluation, job, snapshot)
        if job is None or failed_on is None:
            return self.leave(evaluation.id)
        shape = _needs_of(job, failed_on)
        name = name_in_rules(job)
        has_own_rules = avoids_nodes(evaluation) or snapshot.jobs_constraining(job.namespace, name)
        owner = queue_name(evaluation) or (name if has_own_rules else "")
        needs = shape + owner.encode()
        turn = (rank_of(evaluation), job.create_index, evaluation.id)
        released = []
        if self._members.get(evaluation.id) == (needs, turn):
            self._remove(evaluation.id)
        else:
            released = self.leave(evaluation.id)
        self._members[evaluation.id] = (needs, turn)
        if queue_name(evaluation) and not has_own_rules:
            self.shapes[evaluation.id] = shape + str(job.priority).encode()
        line = self._lines.setdefault(needs, _Line())
        if line.front and line.front[0] < turn:
            bisect.insort(line.rest, turn)
            self.parked[evaluation.id] = evaluation
        else:
            line.front.insert(0, turn)
        return released

    def leave(self, eval_id: str) -> list[Evaluation]:
        """Drop an evaluation that no longer waits, and return those that move to the front."""
        if eval_id not in self._members:
            return []
        was_parked = eval_id in self.parked
        needs = self._remove(eval_id)
        if was_parked:
            return []
        line = self._lines[needs]
        turns = line.rest[:_RELEASED_AT_ONCE]
        del line.rest[:_RELEASED_AT_ONCE]
        for turn in turns:
            bisect.insort(line.front, turn)
        if not line.front:
            del self._lines[needs]
        return [self.parked.pop(released_id) for *_, released_id in turns]

    def _remove(self, eval_id: str) -> bytes:
        needs, turn = self._members.pop(eval_id)
        self.shapes.pop(eval_id, None)
        line = self._lines[needs]
        turns = line.rest if self.parked.pop(eval_id, None) else line.front
        del turns[bisect.bisect_left(turns, turn)]
        return needs


def _comparable_job(evaluation: Evaluation, snapshot: Snapshot) -> Job | None:
    """Return the job if it waits for capacity, and has no volume claims or priority of its own."""
    if evaluation.status != "blocked" or evaluation.type != "batch":
        return None
    if evaluation.waits_for or not evaluation.failed_tg_allocs:
        return None
    key = (evaluation.namespace, evaluation.job_id)
    job = snapshot.job(*key)
    if job is None or job.stop:
        return None
    groups = job.task_groups or []
    has_claims = any(claims_volumes(snapshot, job, group) for group in groups)
    is_special = job.priority != evaluation.priority or has_claims
    return None if is_special else job


def _failed_on(evaluation: Evaluation, job: Job, snapshot: Snapshot) -> list[str] | None:
    """Return the nodes that a waiting retry has failed on, or None if the job's allocations matter in another way."""
    key = (job.namespace, job.id)
    if not snapshot.rows(ALLOCS).count("job", key):
        return []
    if not queue_name(evaluation) or sum(group.count for group in job.task_groups or ()) != 1:
        return None
    for failed in unplaced_retries(job, snapshot.allocs_by_job(*key)).values():
        return sorted(penalty_nodes(failed))
    return None


def _needs_of(job: Job, failed_on: list[str]) -> bytes:
    """Return a digest of everything that decides whether any of the job's allocations can be placed."""
    groups = [
        (
            requirements(job, group),
            group.constraints,
            group.count if job.all_at_once or group.volumes else bool(group.count),
            group.networks,
            group.volumes,
            group.ephemeral_disk,
            [(task.lifecycle, task.resources, task.constraints) for task in group.tasks or ()],
        )
        for group in job.task_groups or ()
    ]
    location = (job.namespace, job.node_pool, job.datacenters, job.constraints, failed_on)
    encoded = msgspec.msgpack.encode((location, job.all_at_once, job.done_indexes, groups))
    return hashlib.blake2b(encoded, digest_size=16).digest()
