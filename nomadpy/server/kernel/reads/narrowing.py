"""Use a secondary index for a list whose filter names a job, a node, a parent or an owner.

Each function returns rows in the list's own order, and at least those that match. The listing still applies the whole filter.
"""

from typing import Any

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.jobs.job import DATABASE_META, Job
from nomadpy.models.jobs.stack_meta import STACK_KEY
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.server.kernel.reads import filter_expression
from nomadpy.server.kernel.reads.filter_expression import Requirements
from nomadpy.state.engine.ordered import SortedKeys, Span
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import IndexKey, TableSpec, selected
from nomadpy.state.schema import ALLOCS, EVALS, JOBS

MAX_SORTED = 2_000
"""An index's members are sorted without a pause. If there are more, the list scans its table in steps."""


def requirements_of(options: QueryOptions) -> Requirements:
    """Return what the request's filter demands of every row. Raises InvalidRequestError."""
    return filter_expression.parse(options.filter).requirements if options.filter else {}


def indexed_jobs(
    snapshot: Snapshot, namespace: str | None, required: Requirements
) -> Span[Job] | None:
    """Return the candidate jobs by namespace and ID, or None if no index helps. They can be in any namespace."""
    lookups: list[tuple[str, IndexKey]] = []
    if namespace is not None and (parent_id := required.get(("ParentID",))):
        lookups.append(("parent", (namespace, parent_id)))
    for key in (STACK_KEY, DATABASE_META):
        if ("Meta", key) in required:
            name = required["Meta", key]
            lookups.append(("owner", key if name is None else (key, name)))
    rows = snapshot.rows(JOBS)
    usable = (lookup for lookup in lookups if rows.count(*lookup) <= MAX_SORTED)
    return next((selected(rows, *lookup) for lookup in usable), None)


def allocs_by_age(
    snapshot: Snapshot, namespace: str | None, required: Requirements
) -> Span[Allocation]:
    """Return the candidate allocations, oldest first."""
    candidates = None
    if namespace is not None and (job_id := required.get(("JobID",))):
        candidates = _by_age(snapshot, ALLOCS, "job", (namespace, job_id))
    elif node_id := required.get(("NodeID",)):
        candidates = _by_age(snapshot, ALLOCS, "node", node_id)
    return snapshot.allocs_by_age() if candidates is None else candidates


def evals_by_age(snapshot: Snapshot, namespace: str | None, job_id: str | None) -> Span[Evaluation]:
    """Return the candidate evaluations, oldest first."""
    candidates = None
    if namespace is not None and job_id:
        candidates = _by_age(snapshot, EVALS, "job", (namespace, job_id))
    return snapshot.evals_by_age() if candidates is None else candidates


def _by_age[T: (Allocation, Evaluation)](
    snapshot: Snapshot, table: TableSpec[str, T], index: str, key: IndexKey
) -> Span[T] | None:
    rows = snapshot.rows(table)
    if rows.count(index, key) > MAX_SORTED:
        return None
    by_place: dict[Any, T] = {(row.create_index, row.id): row for row in selected(rows, index, key)}
    return Span(SortedKeys.of(by_place), by_place.__getitem__)
