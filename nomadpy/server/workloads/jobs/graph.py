"""Build the job dependency graph, limited to jobs that the caller can read. Pure.

Dependency status comes from scheduler/dependencies.py, so it always agrees with the scheduler.
"""

from collections.abc import Callable, Iterable

from nomadpy.jobspec.dependencies import FAIL, all_dependencies, target_of, targets
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.job_graph import GraphEdge, GraphNode, JobGraph, QueuePlace
from nomadpy.scheduler.dependencies import Dependencies, condition_of
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import JobKey, queue_of

MAX_JOBS = 2_000
"""Jobs beyond this limit are only counted."""

Sees = Callable[[str], bool]
"""Whether the caller may read the jobs of a namespace."""


def graph_of_job(snapshot: Snapshot, key: JobKey, sees: Sees) -> JobGraph:
    """Return a job's transitive dependencies and dependents, and its dispatch queue or queue position."""
    dependents: dict[JobKey, list[JobKey]] = {}
    for job in snapshot.jobs_with_dependencies():
        for target in targets(job) if sees(job.namespace) else ():
            dependents.setdefault(target, []).append((job.namespace, job.id))

    def needs(job_key: JobKey) -> list[JobKey]:
        job = snapshot.job(*job_key) if sees(job_key[0]) else None
        return targets(job) if job is not None else []

    reachable = _reached(key, needs)
    reachable.update(_reached(key, lambda job_key: dependents.get(job_key, [])))
    return _graph(snapshot, reachable, sees, queue=_queue(snapshot, key))


def graph_of_jobs(snapshot: Snapshot, namespace: str | None, sees: Sees) -> JobGraph:
    """Return the dependent jobs in a namespace (None for all), and their dependencies."""
    keys: dict[JobKey, None] = {}
    for job in snapshot.jobs_with_dependencies():
        if namespace in (None, job.namespace) and sees(job.namespace):
            keys[(job.namespace, job.id)] = None
            keys.update(dict.fromkeys(targets(job)))
    return _graph(snapshot, keys, sees, queue=[])


def _reached(start: JobKey, following: Callable[[JobKey], Iterable[JobKey]]) -> dict[JobKey, None]:
    visited = {start: None}
    pending = [start]
    while pending:
        for neighbor in following(pending.pop()):
            if neighbor not in visited:
                visited[neighbor] = None
                pending.append(neighbor)
    return visited


def _graph(
    snapshot: Snapshot, keys: dict[JobKey, None], sees: Sees, *, queue: list[QueuePlace]
) -> JobGraph:
    known = Dependencies(snapshot)
    included = dict.fromkeys(list(keys)[:MAX_JOBS])
    nodes: list[GraphNode] = []
    edges: list[GraphEdge] = []
    for namespace, job_id in sorted(included):
        job = snapshot.job(namespace, job_id)
        if not sees(namespace):
            nodes.append(GraphNode(namespace=namespace, job_id=job_id))
            continue
        nodes.append(
            GraphNode(
                namespace=namespace,
                job_id=job_id,
                type=job.type if job is not None else "",
                state=_state(snapshot, job, known),
            )
        )
        if job is not None:
            edges += [edge for edge in _edges(snapshot, job, known) if _target(edge) in included]
    return JobGraph(
        nodes=tuple(nodes),
        edges=tuple(edges),
        left_out=len(keys) - len(included),
        queue=tuple(queue),
    )


def _target(edge: GraphEdge) -> JobKey:
    return edge.on_namespace, edge.depends_on


def _state(snapshot: Snapshot, job: Job | None, known: Dependencies) -> str:
    if job is None:
        return "absent"
    if job.status == "dead":
        finished = known.ended(job)
        return "stopped" if job.stop and finished != "complete" else finished
    evaluations = snapshot.evals_by_job(job.namespace, job.id)
    if job.status == "pending" and any(e.status == "blocked" and e.waits_for for e in evaluations):
        return "waiting"
    return job.status


def _edges(snapshot: Snapshot, job: Job, known: Dependencies) -> Iterable[GraphEdge]:
    for group, dependency in all_dependencies(job):
        namespace, job_id = target_of(job, dependency)
        standing = known.standing(job, dependency)
        yield GraphEdge(
            namespace=job.namespace,
            job_id=job.id,
            group=group,
            on_namespace=namespace,
            depends_on=job_id,
            on_group=dependency.group,
            condition=condition_of(dependency, snapshot.job(namespace, job_id)),
            on_failure=dependency.on_failure or FAIL,
            state=standing.state,
            text=standing.text,
        )


def _queue(snapshot: Snapshot, key: JobKey) -> list[QueuePlace]:
    """Return a child's queue position, or a parent's whole queue."""
    queued = snapshot.queued_child(*key)
    rows = snapshot.queued_children(*key) if queued is None else [queued]
    rows.sort(key=lambda row: (row.key, not row.running, row.number, row.job_id))
    positions: dict[JobKey, int] = {}
    for queue in dict.fromkeys(queue_of(row) for row in rows if not row.running):
        for position, row in enumerate(snapshot.waiting_children(queue), 1):
            positions[(row.namespace, row.job_id)] = position
    return [
        QueuePlace(
            namespace=row.namespace,
            job_id=row.job_id,
            parent_id=row.parent_id,
            key=row.key,
            place=positions.get((row.namespace, row.job_id), 0),
        )
        for row in rows
    ]
