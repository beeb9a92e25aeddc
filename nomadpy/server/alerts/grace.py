"""Hold back the problems that an announced restart explains. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from nomadpy.models.cluster.alerts import LOST_HOST, Alert
from nomadpy.server.alerts.problems import Facts, Problem, Unknown
from nomadpy.server.liveness.restarts import restarting_hosts
from nomadpy.state.schema import ALERTS

HELD = (
    "job-unhealthy",
    "ingress-errors",
    "volume-backup-failed",
    "volume-replica-behind",
    "image-backup-failed",
)
"""These wait in each namespace with work on the host, because jobs also fail while their database is away."""


def without_expected(
    results: Sequence[Problem | Unknown], facts: Facts, *, after_outage: bool
) -> Sequence[Problem | Unknown]:
    """Leave out the new problems that are expected. after_outage: every host may still be starting."""
    state = facts.state
    names = restarting_hosts(state, facts.now_ns)
    if not (names or after_outage):
        return results
    namespaces = {
        alloc.namespace
        for node in state.nodes()
        if node.name in names
        for alloc in state.allocs_by_node(node.id)
    }

    def is_expected(alert: Alert) -> bool:
        if state.rows(ALERTS).get(alert.id):
            return False
        if alert.kind in LOST_HOST:
            return after_outage or alert.subject.removeprefix("host/") in names
        return alert.kind in HELD and (after_outage or alert.namespace in namespaces)

    return [r for r in results if isinstance(r, Unknown) or not is_expected(r.alert)]
