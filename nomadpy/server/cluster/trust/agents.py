"""Join certificate records with the agents that use them. Pure."""

from collections.abc import Mapping
from typing import NamedTuple

from nomadpy.models.cluster.trust import AgentCertificate
from nomadpy.server.kernel.members import Members
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.tables.trust import agent_certificates, is_revoked


class Agent(NamedTuple):
    """A client or a server.

    member: it is a registered node or a Raft peer. A node that was garbage collected is not, but its certificate is
    still valid. certificate: None if no server has recorded one yet.
    """

    id: str
    role: str
    name: str
    member: bool
    online: bool
    certificate: AgentCertificate | None

    def __str__(self) -> str:
        return f"{self.role} {self.name} ({self.id[:8]})"


Servers = Mapping[str, tuple[str, bool]]
"""The Raft peers by ID: each one's name, and whether it is alive."""


def servers_of(members: Members) -> Servers:
    """The Raft peers as this server sees them."""
    alive = {member.hello.id for member in members.all() if member.status == "alive"}
    return {peer.id: (peer.name, peer.id in alive) for peer in members.configuration}


def agents_of(snapshot: Snapshot, servers: Servers) -> list[Agent]:
    """All agents that are not revoked, by name."""
    recorded = {record.id: record for record in agent_certificates(snapshot) if not record.joining}
    agents = [
        Agent(server_id, "server", name, True, alive, recorded.pop(server_id, None))
        for server_id, (name, alive) in servers.items()
    ]
    for node in snapshot.nodes():
        online = node.status not in ("down", "disconnected")
        agents.append(
            Agent(node.id, "client", node.name, True, online, recorded.pop(node.id, None))
        )
    agents += [
        Agent(record.id, record.role, record.name, False, False, record)
        for record in recorded.values()
    ]
    return sorted(
        (agent for agent in agents if not is_revoked(snapshot, agent.id)),
        key=lambda agent: (agent.name, agent.role, agent.id),
    )


def listed(agents: list[Agent], limit: int = 5) -> str:
    """Name the first few agents, for an error message."""
    suffix = f" and {len(agents) - limit} more" if len(agents) > limit else ""
    return ", ".join(map(str, agents[:limit])) + suffix
