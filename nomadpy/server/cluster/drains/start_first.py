"""Decide how long a group's only instance waits on a draining node for the replacement that starts before it stops. Pure.

The scheduler places the replacement as soon as it is evaluated. Marking the old allocation for migration then stops it.
"""

from typing import NamedTuple

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.handover import is_replaced_first
from nomadpy.models.allocations.serving import not_serving
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.gotime import to_ns
from nomadpy.models.jobs.job import Job, MigrateStrategy, find_group
from nomadpy.models.nodes.node import Node
from nomadpy.runtime.units import SECOND
from nomadpy.scheduler.availability import is_up, up_since_ns
from nomadpy.state.engine.snapshot import Snapshot

_POLL_NS = 2 * SECOND
"""The drainer does not follow evaluations."""


class Overlap(NamedTuple):
    """Why an allocation stays for now. `needs_evaluation` means that nothing has asked for its replacement yet."""

    text: str
    look_again_ns: int
    needs_evaluation: bool = False


def overlap_of(snapshot: Snapshot, node: Node, alloc: Allocation, now_ns: int) -> Overlap | None:
    """Return None once the replacement serves, or if it cannot be placed or has not become healthy in time."""
    job = snapshot.job(alloc.namespace, alloc.job_id)
    group = find_group(job, alloc.task_group)
    if not (job and group and node.drain_strategy and is_replaced_first(alloc, job, group, node)):
        return None
    migrate = group.migrate or MigrateStrategy()
    started_ns = to_ns(node.drain_strategy.started_at)
    limit_ns = started_ns + migrate.healthy_deadline
    if now_ns >= limit_ns:
        return None
    replacements = (
        other
        for other in snapshot.allocs_by_job(job.namespace, job.id)
        if other.name == alloc.name and other.create_index > alloc.create_index
        if not terminal(other)
    )
    if replacement := next(replacements, None):
        text = f"waiting for its replacement {replacement.id[:8]} to become healthy"
        if not _serves_like(snapshot, replacement, alloc):
            return Overlap(text, limit_ns)
        healthy_ns = up_since_ns(replacement) + migrate.min_healthy_time
        return Overlap(text, healthy_ns) if now_ns < healthy_ns else None
    requests = [
        evaluation
        for evaluation in snapshot.evals_by_job(job.namespace, job.id)
        if (evaluation.triggered_by, evaluation.node_id) == ("node-drain", node.id)
        if evaluation.create_time >= started_ns
    ]
    if requests and all(evaluation.status != "pending" for evaluation in requests):
        return None
    text = "waiting for its replacement to be placed"
    return Overlap(text, now_ns + _POLL_NS, needs_evaluation=not requests)


def overlapping_jobs(snapshot: Snapshot, node: Node) -> list[Job]:
    """Return the jobs that have an allocation on a draining node which waits for its replacement."""
    jobs = []
    for alloc in snapshot.allocs_by_node(node.id):
        job = None if terminal(alloc) else snapshot.job(alloc.namespace, alloc.job_id)
        group = find_group(job, alloc.task_group)
        if job and group and job not in jobs and is_replaced_first(alloc, job, group, node):
            jobs.append(job)
    return jobs


def _serves_like(snapshot: Snapshot, replacement: Allocation, old: Allocation) -> bool:
    """A replacement has no failing checks until it has registered its services."""
    services = snapshot.services_by_alloc(replacement.id)
    is_registered = bool(services) or not snapshot.services_by_alloc(old.id)
    return is_up(replacement) and is_registered and not not_serving([replacement], services)
