"""Find the dead servers that autopilot has removed from Raft, so that server counts still include them. Pure."""

from collections.abc import Collection, Sequence

from nomadpy.feature_state.alerts import ALERTS
from nomadpy.models.cluster.operator import MissingServer
from nomadpy.models.nodes.node import is_suspect
from nomadpy.server.kernel.members import Member
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import values
from nomadpy.state.tables.trust import agent_certificates, is_revoked


def missing_servers(
    state: Snapshot, members: Sequence[Member], peer_ids: Collection[str], removed: Collection[str]
) -> list[MissingServer]:
    """Return the former peers that are expected back, by name. removed: the IDs that are not expected back.

    Only one server learns of a force-leave, and a restart clears the member list. So the replicated state must confirm the
    loss, with an alert or with the node on the same host.
    """
    known = {member.hello.id: member for member in members}
    present = {m.hello.name for m in members if m.status == "alive" or m.hello.id in peer_ids}
    candidates = [
        MissingServer(id=member.hello.id, name=member.hello.name, address=member.hello.rpc)
        for member in members
        if member.status == "failed"
    ]
    candidates += [
        MissingServer(id=record.id, name=record.name)
        for record in agent_certificates(state)
        if record.role == "server" and not record.joining and record.id not in known
    ]
    candidates = [
        server
        for server in candidates
        if server.name not in present
        and server.id not in peer_ids
        and server.id not in removed
        and not is_revoked(state, server.id)
    ]
    if not candidates:
        return []
    lost = {
        alert.subject.removeprefix("host/")
        for alert in values(state.rows(ALERTS))
        if alert.kind == "server-lost" and not alert.clear_time
    }
    lost |= {node.name for node in state.nodes() if node.status != "ready" or is_suspect(node)}
    by_name = {server.name: server for server in reversed(candidates) if server.name in lost}
    return [by_name[name] for name in sorted(by_name)]
