"""Limit how many of a parent's child jobs run concurrently, and queue the rest.

Slots are assigned in the log, so the limit is exact and survives leader changes. A child leaves the queue once it is finished
and its tasks have exited, and the same entry gives its slot to the next. The scheduler places nothing for a child without a
slot (scheduler/waiting_groups.py). A child whose run is held (run_holds.py) waits in a queue without slots.
"""

import itertools
from collections.abc import Iterable

import msgspec

from nomadpy.jobspec.dependencies import DEPENDENCIES_FORMAT
from nomadpy.jobspec.exclusive_runs import EXCLUSIVE_RUNS_FORMAT, queues_forced_runs
from nomadpy.models.allocations.terminal_status import client_terminal
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.queued_child import DEFAULT_PRIORITY, QueuedChild
from nomadpy.models.jobs.run import RUNS_FORMAT
from nomadpy.state import schema
from nomadpy.state.engine.table import select
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.schema import QUEUED_CHILDREN, JobKey, QueueKey, queue_of

NO_LIMIT = 1 << 62
_HELD = "\0held"
"""The key of the queue without slots. No parameter can have this value."""


def follow(tx: Transaction) -> None:
    """Update the queues for children that started or finished in this transaction. Job statuses must be up to date."""
    children: dict[JobKey, None] = {}
    parents: dict[JobKey, None] = {}
    queued = len(tx.rows(QUEUED_CHILDREN)) > 0
    for change in tx.changes():
        if change.table == schema.JOBS.name:
            row: Job = change.before if change.after is None else change.after
            if row.parent_id:
                children[change.key] = None
            elif queued and (row.periodic is not None or row.parameterized_job is not None):
                parents[change.key] = None
        elif queued and change.table == schema.ALLOCS.name:
            row_of = change.before if change.after is None else change.after
            children[(row_of.namespace, row_of.job_id)] = None
    queues: dict[QueueKey, _Changed] = {}
    for key in children:
        _note_child(tx, key, queues)
    for key in parents:
        for child in tx.queued_children(*key):
            queues.setdefault(queue_of(child), _Changed())
    _write(tx, queues)


def release(tx: Transaction, children: Iterable[JobKey]) -> None:
    """Move children whose runs are no longer held to their own queues, if they have any."""
    queues: dict[QueueKey, _Changed] = {}
    for key in children:
        tx.delete(QUEUED_CHILDREN, key)
        _note_child(tx, key, queues)
    _write(tx, queues)


def _write(tx: Transaction, queues: dict[QueueKey, _Changed]) -> None:
    # Read everything before writing, because ordered reads of a modified table are slower.
    written = [put for queue, changed in queues.items() for put in _advance(tx, queue, changed)]
    for changed in queues.values():
        for child in changed.left:
            tx.delete(QUEUED_CHILDREN, (child.namespace, child.job_id))
    for child in written:
        tx.put(QUEUED_CHILDREN, (child.namespace, child.job_id), child)


class _Changed(msgspec.Struct):
    """The children that join and leave a queue."""

    joined: list[QueuedChild] = []
    left: list[QueuedChild] = []


def limit_of(child: Job, parent: Job | None) -> tuple[int, str]:
    """Return the concurrency limit of the child's queue (0 is unlimited), and the queue's key.

    If the parent is gone, its dispatched jobs keep the limit that they inherited.
    """
    if child.dispatched:
        source = parent if parent is not None and parent.parameterized_job is not None else child
        rules = source.parameterized_job
        if rules is None or rules.max_running <= 0:
            return 0, ""
        name = rules.concurrency_key
        return rules.max_running, (child.meta or {}).get(name, "") if name else ""
    launches = parent.periodic if parent is not None else None
    return (launches.max_running, "") if launches is not None else (0, "")


def _limit_in(tx: Transaction, child: Job, parent: Job | None) -> tuple[int, str]:
    if tx.log_format() >= EXCLUSIVE_RUNS_FORMAT and queues_forced_runs(child, parent):
        return 1, ""
    return limit_of(child, parent)


def _note_child(tx: Transaction, key: JobKey, queues: dict[QueueKey, _Changed]) -> None:
    """Note a child that joins or leaves."""
    row = tx.queued_child(*key)
    job = tx.job(*key)
    if row is None:
        if job is None or not job.parent_id or job.status == "dead":
            return
        limit, name = _limit_in(tx, job, tx.job(job.namespace, job.parent_id))
        if any(run.hold for run in select(tx.rows(schema.RUNS), "unfinished", key)):
            name = _HELD
        elif not limit or tx.log_format() < DEPENDENCIES_FORMAT:
            return
        row = QueuedChild(
            namespace=job.namespace,
            job_id=job.id,
            parent_id=job.parent_id,
            key=name,
            number=tx.index,
            most=limit,
            priority=job.priority if tx.log_format() >= RUNS_FORMAT else DEFAULT_PRIORITY,
        )
        queues.setdefault(queue_of(row), _Changed()).joined.append(row)
        return
    if job is not None and job.status != "dead":
        return
    # A stopped child keeps its slot until its tasks have exited.
    if all(client_terminal(alloc) for alloc in tx.allocs_by_job(*key)):
        queues.setdefault(queue_of(row), _Changed()).left.append(row)


def _advance(tx: Transaction, queue: QueueKey, changed: _Changed) -> list[QueuedChild]:
    """Return the rows to write, in order: children that join the queue, and waiting children that get a slot."""
    if queue[-1] == _HELD:
        return changed.joined
    rows = tx.rows(QUEUED_CHILDREN)
    waiting = rows.count("waiting", queue)
    if not waiting and not changed.joined:
        return []
    left_ids = {row.job_id for row in changed.left}
    first = next(iter(tx.waiting_children(queue))) if waiting else changed.joined[0]
    limit = _current_limit(tx, first)
    free = limit - rows.count("running", queue) + sum(row.running for row in changed.left)
    placed: list[QueuedChild] = []
    if waiting and free > 0:
        line = itertools.islice(tx.waiting_children(queue), free + len(left_ids))
        placed = [row for row in line if row.job_id not in left_ids][:free]
    joined = [
        msgspec.structs.replace(row, running=number < free - len(placed))
        for number, row in enumerate(changed.joined)
    ]
    return [msgspec.structs.replace(row, running=True) for row in placed] + joined


def _current_limit(tx: Transaction, row: QueuedChild) -> int:
    """Return the parent's current limit, or the last known one if the parent has been deleted."""
    child, parent = tx.job(row.namespace, row.job_id), tx.job(row.namespace, row.parent_id)
    if child is None or (parent is None and not child.dispatched):
        return row.most
    return _limit_in(tx, child, parent)[0] or NO_LIMIT
