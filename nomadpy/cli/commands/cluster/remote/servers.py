"""Check the servers' health, and move leadership away from one that is about to stop."""

from __future__ import annotations

import json

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.cluster.remote.hosts import Host, Json, lasting_problem

_TRANSFER_S = 60


def server_health(client: Client) -> list[Json]:
    """Return the leader's view of each server."""
    response = client.raw("GET", "/v1/operator/autopilot/health")
    if response.status not in (200, 429):  # 429 means that a server is unhealthy.
        raise client.failed(response, "querying the servers' health")
    return json.loads(response.body)["Servers"] or []


def unhealthy_servers(client: Client, ignored_ids: list[str]) -> str:
    """Return a message that names the unhealthy servers, or "" if there are none."""
    servers = [server for server in server_health(client) if server["ID"] not in ignored_ids]
    names = [server["Name"] for server in servers if not server["Healthy"]]
    return f"these servers are not healthy: {', '.join(names)}" if names else ""


def step_down(client: Client, host: Host) -> None:
    """If the host is the leader and another voter is healthy, transfer leadership. Raises CliError."""

    def transfer() -> str:
        servers = server_health(client)
        others = [server for server in servers if server["ID"] not in host.ids]
        successors = [server for server in others if server["Voter"] and server["Healthy"]]
        if not successors or any(server["Leader"] for server in others):
            return ""
        host.report(f"Transferring leadership to {successors[0]['Name']}")
        path, query = "/v1/operator/raft/transfer-leadership", {"id": successors[0]["ID"]}
        client.put(path, query=query, doing="transferring leadership")
        return "it is still the leader"

    if host.agent["server_id"] and (problem := lasting_problem(transfer, _TRANSFER_S)):
        raise CliError(
            f"Cannot transfer leadership from {host.destination}: {problem}. Rerun this command to try again."
        )
