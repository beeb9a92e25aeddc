"""Check the servers' health and fault tolerance, and move leadership away from one that is about to stop."""

import json
from collections.abc import Sequence

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.views import view
from nomadpy.models.cluster.operator import OperatorHealthReply, ServerHealth
from nomadpy.provisioning.remote.hosts import Host
from nomadpy.provisioning.remote.operation import lasting_problem

_TRANSFER_S = 60
_VOTER_POLL_S = 0.2
READY_S = 120


def tolerated_failures(voters: int, healthy: int | None = None) -> int:
    """Return how many more servers can fail. It is negative without a quorum."""
    return (voters if healthy is None else healthy) - (voters // 2 + 1)


def tolerance_warning(voters: int, healthy: int | None = None) -> list[str]:
    """Return a plan's line for a cluster that will tolerate no server failure."""
    if tolerated_failures(voters, healthy) > 0:
        return []
    if voters == 1:
        return [
            "With one server, the cluster tolerates no server failure. Three servers tolerate one"
        ]
    if voters == 2:
        return [
            "Warning: Two servers tolerate no failure. The cluster loses quorum if either one fails, so it is less available than with one."
        ]
    return ["Warning: The cluster tolerates no server failure until its other servers are back"]


def server_health(client: Client) -> list[ServerHealth]:
    """Return the leader's view of each Raft peer."""
    return health_report(client).servers or []


def health_report(client: Client) -> OperatorHealthReply:
    """Return autopilot's report."""
    response = client.raw("GET", "/v1/operator/autopilot/health")
    if response.status not in (200, 429):  # 429 means that a server is unhealthy.
        raise client.failed(response, "querying the servers' health")
    return view(OperatorHealthReply, json.loads(response.body))


def unhealthy_servers(client: Client, ignored_ids: list[str]) -> str:
    """Return a message that names the unhealthy servers, or "" if there are none."""
    servers = [server for server in server_health(client) if server.id not in ignored_ids]
    names = [server.name for server in servers if not server.healthy]
    return f"these servers are not healthy: {', '.join(names)}" if names else ""


def step_down(client: Client, host: Host) -> None:
    """If the host is the leader and another voter is healthy, transfer leadership. Raises CliError."""

    def transfer() -> str:
        servers = server_health(client)
        others = [server for server in servers if server.id not in host.ids]
        successors = [server for server in others if server.voter and server.healthy]
        if not successors or any(server.leader for server in others):
            return ""
        host.report(f"Transferring leadership to {successors[0].name}")
        path, query = "/v1/operator/raft/transfer-leadership", {"id": successors[0].id}
        client.put(path, query=query, doing="transferring leadership")
        return "it is still the leader"

    if host.agent.server_id and (problem := lasting_problem(transfer, _TRANSFER_S)):
        raise CliError(
            f"Cannot transfer leadership from {host.destination}: {problem}. Rerun this command to try again."
        )


def wait_for_voters(client: Client, hosts: Sequence[Host]) -> None:
    """Wait until these servers are voters. Raises CliError."""

    def waiting() -> str:
        voters = {server.id for server in server_health(client) if server.voter}
        return ", ".join(host.destination for host in hosts if voters.isdisjoint(host.ids))

    client.report("Waiting for the new servers to become voters", "step")
    if problem := lasting_problem(waiting, READY_S, _VOTER_POLL_S):
        raise CliError(
            f"Not every new server is a voter yet: {problem}. "
            "Check that the servers can reach each other on TCP port 4647, and rerun this command."
        )
