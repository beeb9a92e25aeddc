"""Announced restarts: the periods in which a host is expected to be away. Pure.

An announcement is stored as a silence of the kind "restart". No alert has that kind, so servers of earlier releases keep it
without acting on it, and a restart can be announced in the middle of an upgrade. A fault on a node is announced in the same
way, with the kind "fault".
"""

from nomadpy.feature_state.alerts import ALERT_SILENCES
from nomadpy.models.cluster.alerts import AGENT_RESTART, FAULT, RESTART
from nomadpy.models.envelope import ALL_NAMESPACES
from nomadpy.state.engine.table import select
from nomadpy.state.reads import Reads


def restarting_hosts(state: Reads, now_ns: int, *, agent_only: bool = False) -> frozenset[str]:
    """Return the names of the hosts whose grace period has not ended. agent_only: omit those whose tasks stop."""
    return frozenset(
        silence.subject.removeprefix("host/")
        for silence in select(state.rows(ALERT_SILENCES), "namespace", ALL_NAMESPACES)
        if silence.kind in (RESTART, FAULT) and silence.end_time > now_ns
        if not agent_only or silence.comment == AGENT_RESTART
    )


def is_restarting(state: Reads, name: str, now_ns: int) -> bool:
    """Whether the node or server with this name is within an announced restart."""
    return name in restarting_hosts(state, now_ns)
