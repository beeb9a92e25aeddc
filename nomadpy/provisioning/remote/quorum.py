"""The one rule for when a host operation may stop a server: all the others that the quorum depends on are healthy."""

from collections.abc import Sequence

from nomadpy.api_client.client import Client
from nomadpy.api_client.views import view
from nomadpy.models.cluster.hosts import HostAgent, HostSurvey
from nomadpy.models.cluster.operator import ServerHealth
from nomadpy.provisioning.remote.facts import HostFacts
from nomadpy.provisioning.remote.servers import health_report

_FAULT_TOLERANT = 3


def quorum_problem(client: Client, host: HostFacts) -> str:
    """Return why the host's agent must not stop now, or "". Raises CliError."""
    missing = missing_servers(host, expected_servers(client)) if host.agent.server_id else []
    return f"the quorum is at risk without {', '.join(missing)}" if missing else ""


def expected_servers(client: Client) -> list[ServerHealth]:
    """Return the Raft peers. If they tolerate no failure, add the dead servers that autopilot has removed, as unhealthy voters."""
    report = health_report(client)
    servers = report.servers or []
    if _tolerates_failure(servers):
        return servers
    removed = [
        ServerHealth(id=row.id, name=row.name, voter=True) for row in report.missing_servers or ()
    ]
    return _with_offline([*servers, *removed], _agents(client))


def missing_servers(
    host: HostFacts, servers: Sequence[ServerHealth], agents: Sequence[HostAgent] = ()
) -> list[str]:
    """Return the other servers without which stopping this one would risk the quorum. Pure."""
    others = [server for server in _with_offline(servers, agents) if server.id not in host.ids]
    return list(dict.fromkeys(server.name for server in others if not server.healthy))


def _tolerates_failure(servers: Sequence[ServerHealth]) -> bool:
    return sum(server.voter for server in servers) >= _FAULT_TOLERANT


def _with_offline(
    servers: Sequence[ServerHealth], agents: Sequence[HostAgent]
) -> list[ServerHealth]:
    """The health report lists a removed server only after an alert or its node confirms the loss, and not in every release."""
    if _tolerates_failure(servers):
        return list(servers)
    known_ids = {server.id for server in servers}
    online = {agent.name for agent in agents if agent.online}
    offline = [
        ServerHealth(id=agent.id, name=agent.name, voter=True)
        for agent in agents
        if agent.role == "server" and agent.id not in known_ids and agent.name not in online
    ]
    return [*servers, *offline]


def _agents(client: Client) -> Sequence[HostAgent]:
    return view(HostSurvey, client.get("/v1/cluster/hosts", doing="checking the hosts")).agents
