"""Report the failing dependencies of nodes, and name them in the alerts that they explain. Pure."""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from nomadpy.jobspec.dependencies import BATCH_TYPES
from nomadpy.models.cluster.alerts import DEPENDENCY_FAILED, Alert
from nomadpy.models.nodes.dependencies import DependencyFailure, parse_failures, reported_failures
from nomadpy.models.nodes.node import Node
from nomadpy.server.alerts.host_checks import hosts_with_lost_pings, responds
from nomadpy.server.kernel.problems import Condition, Facts, Problem, Results, Unknown
from nomadpy.server.workloads.health.failing_dependencies import (
    BROKEN_TUNNEL,
    NodeFailure,
    node_failures,
)
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import select
from nomadpy.state.schema import NODES

WAIT_S = 15
"""The node has already waited for about as long."""
_EXPLAINED = ("job-unhealthy", "ingress-errors", "ingress-slow")


def dependencies(facts: Facts) -> Results:
    """Report each dependency that a node reports."""
    for node, failure in _reports(facts):
        condition = Condition(DEPENDENCY_FAILED, f"host/{node.name}", object_id=failure.name)
        if not failure.is_current:
            cause = f"{_sentence(failure.summary)} within the last 10 minutes"
            yield condition.problem("warning", cause, failure.fix)
            continue
        cause = ": ".join(filter(None, (_sentence(failure.summary), failure.detail)))
        problem = condition.problem("critical", cause, failure.fix, wait_s=WAIT_S)
        yield problem._replace(affects=_namespaces(facts.state, node, failure))


def _reports(facts: Facts) -> Iterator[NodeFailure]:
    """A client in a server's process is lost once that server's disk is stuck, but the server still tells its peers why."""
    nodes = facts.state.rows(NODES)
    for node in select(nodes, "failing_dependency", True):
        yield from ((node, failure) for failure in reported_failures(node))
    for name, report in facts.dependency_reports.items():
        namesakes = select(nodes, "name", name.lower())
        if namesakes and not any(map(responds, namesakes)):
            yield from ((namesakes[0], failure) for failure in parse_failures(report))


def host_causes(facts: Facts) -> dict[str, str]:
    """Return a clause about the first current failure for each namespace that has affected work."""
    state = facts.state
    failures = node_failures(state)
    # Failing requests raise their alert sooner than lost pings do.
    for name in hosts_with_lost_pings(facts):
        namesakes = select(state.rows(NODES), "name", name.lower())
        failures += [(node, BROKEN_TUNNEL) for node in namesakes]
    return {
        namespace: failure.on(node)
        for node, failure in reversed(failures)
        for namespace in _namespaces(state, node, failure)
    }


def with_host_causes(
    results: Sequence[Problem | Unknown], facts: Facts
) -> Sequence[Problem | Unknown]:
    """Name a failing dependency in the alerts of the same namespace, because jobs also fail when their database does."""
    if not (causes := host_causes(facts)):
        return results

    def explained(problem: Problem) -> Problem:
        alert, cause = problem.alert, causes.get(problem.alert.namespace, "")
        if alert.kind not in _EXPLAINED or cause in alert.cause or _is_result(facts.state, alert):
            return problem
        text = f"{_sentence(cause)}, which may explain this: {alert.cause}"
        return problem._replace(alert=replace(alert, cause=text))

    return [result if isinstance(result, Unknown) else explained(result) for result in results]


def _is_result(state: Snapshot, alert: Alert) -> bool:
    """Whether an alert reports how a batch job ended, which may have been long before the failure."""
    job = state.job(alert.namespace, alert.subject.removeprefix("job/"))
    return alert.kind == "job-unhealthy" and job is not None and job.type in BATCH_TYPES


def _namespaces(state: Snapshot, node: Node, failure: DependencyFailure) -> frozenset[str]:
    # The symptoms of an allocation that the failure has ended outlast it.
    allocs = (alloc for alloc in state.allocs_by_node(node.id) if alloc.client_status != "complete")
    local = {
        alloc.namespace for alloc in allocs if failure.hides(alloc) or failure.impairs_alloc(alloc)
    }
    reached = (*state.proxied_jobs(), *state.tagged_jobs())
    return frozenset(local | {job.namespace for job in reached if failure.impairs_job(job)})


def _sentence(clause: str) -> str:
    """Capitalize a clause, unless it starts with the name of a program."""
    return clause[0].upper() + clause[1:] if clause.startswith(("the ", "a ")) else clause
