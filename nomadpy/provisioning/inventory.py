"""List a cluster's hosts and their saved logins."""

from typing import Any, NamedTuple

from nomadpy.api_client.client import Client
from nomadpy.api_client.views import views
from nomadpy.config.addresses import split_host_port
from nomadpy.models.cluster.trust import RevocationStub


class Member(NamedTuple):
    """One role of an agent. A host that is both a server and a client has two."""

    id: str
    name: str
    address: str
    version: str
    is_server: bool
    is_up: bool


def cluster_status(client: Client) -> dict[str, Any]:
    """Return the response of /v1/cluster/status."""
    status: dict[str, Any] = client.get("/v1/cluster/status", doing="querying the cluster status")
    return status


def members(client: Client, *, stale: bool = False) -> list[Member]:
    """Return the servers, and then the clients. stale: do not require a leader."""
    status = cluster_status(client)
    versions = {node["ID"]: node["Version"] for node in status["Clients"] or []}
    servers = [
        Member(
            server["ID"],
            server["Name"],
            split_host_port(server["Address"])[0],
            server["Version"],
            is_server=True,
            is_up=server["Status"] == "alive",
        )
        for server in status["Servers"]
    ]
    return servers + [
        Member(
            node["ID"],
            node["Name"],
            node["Address"].strip("[]"),  # Older servers keep the brackets of an IPv6 address.
            versions.get(node["ID"], ""),
            is_server=False,
            is_up=node["Status"] in ("ready", "initializing"),
        )
        for node in client.get(
            "/v1/nodes", {"stale": "true"} if stale else None, doing="listing nodes"
        )
    ]


def revocations(client: Client) -> list[RevocationStub]:
    """Return the revoked agents and certificates."""
    return views(RevocationStub, client.get("/v1/cluster/revocations", doing="listing revocations"))
