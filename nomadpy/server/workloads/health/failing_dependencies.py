"""Find how the failing dependencies of nodes affect a job. Pure."""

from collections.abc import Iterator, Sequence

from nomadpy.feature_state.alerts import ALERTS
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.outcome import Cause
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.cluster.alerts import Alert
from nomadpy.models.jobs.job import Job
from nomadpy.models.nodes.dependencies import FAILING as FAILING_STAGE
from nomadpy.models.nodes.dependencies import NETWORKS, DependencyFailure, current_failures
from nomadpy.models.nodes.node import Node, is_drained
from nomadpy.state.engine.changes import Change
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import select
from nomadpy.state.schema import NODES, JobKey

NodeFailure = tuple[Node, DependencyFailure]

BROKEN_TUNNEL = DependencyFailure(
    name="tunnel",
    stage=FAILING_STAGE,
    summary="the cluster network's tunnel is not passing traffic",
    scopes=(NETWORKS,),
)
"""Only the leader knows which peers a node should reach, so this comes from its alert and not from the node."""


def node_failures(snapshot: Snapshot) -> list[NodeFailure]:
    """Return the cluster's current failures. The cost is proportional to their number."""
    failures = [
        (node, failure)
        for node in select(snapshot.rows(NODES), "failing_dependency", True)
        for failure in current_failures(node)
    ]
    for alert in select(snapshot.rows(ALERTS), "broken_tunnel", True):
        failures += [(node, BROKEN_TUNNEL) for node in _nodes_of(snapshot, alert)]
    return failures


def unknown_state(failures: Sequence[NodeFailure], alloc: Allocation) -> Cause | None:
    """Return why an allocation's last report may no longer be true."""
    for node, failure in failures:
        if node.id == alloc.node_id and failure.hides(alloc):
            text = f"{failure.on(node)}, so the state of its tasks there is unknown"
            return Cause(text, alloc.modify_time, alloc.id)
    return None


def impairment(failures: Sequence[NodeFailure], job: Job, allocs: Sequence[Allocation]) -> str:
    """Return the first failure that can keep a job's tasks from working or from being reached, or ""."""
    for node, failure in failures:
        local = (alloc for alloc in allocs if alloc.node_id == node.id and not terminal(alloc))
        # Load balancers avoid a drained node.
        takes_requests = failure.impairs_job(job) and not is_drained(node)
        if takes_requests or any(map(failure.impairs_alloc, local)):
            return failure.on(node)
    return ""


def failed_driver(failures: Sequence[NodeFailure], allocs: Sequence[Allocation]) -> str:
    """Return a failure that explains why an allocation has ended and has no replacement yet, or ""."""
    ended = [alloc for alloc in allocs if alloc.client_status in ("failed", "lost")]
    for node, failure in failures:
        if any(a.node_id == node.id and not a.next_allocation and failure.hides(a) for a in ended):
            return failure.on(node)
    return ""


def jobs_affected_by(change: Change, snapshot: Snapshot) -> Iterator[JobKey]:
    """Yield the jobs for which a change to a node or an alert may change the results above."""
    nodes: list[Node] = []
    if change.table == ALERTS.name:
        alert = change.after or change.before
        nodes = _nodes_of(snapshot, alert) if alert.kind == "tunnel-broken" else []
    elif current_failures(change.before) or current_failures(change.after):
        nodes = [change.after or change.before]
        for job in (*snapshot.proxied_jobs(), *snapshot.tagged_jobs()):
            yield job.namespace, job.id
    for node in nodes:
        for alloc in snapshot.allocs_by_node(node.id):
            yield alloc.namespace, alloc.job_id


def _nodes_of(snapshot: Snapshot, alert: Alert) -> list[Node]:
    return select(snapshot.rows(NODES), "name", alert.subject.removeprefix("host/").lower())
