"""The routes of nodes."""

from nomadpy.api_client.client import Client
from nomadpy.api_client.routes.lookups import find
from nomadpy.api_client.views import view, views
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.nodes.node import Node, NodeListStub


def list_nodes(client: Client, *, optional: bool = False) -> list[NodeListStub]:
    """List the nodes."""
    if optional:
        return views(NodeListStub, find(client, "/v1/nodes", optional=True))
    return views(NodeListStub, client.get("/v1/nodes", doing="listing nodes"))


def read_node(client: Client, node_id: str) -> Node:
    """Return a node."""
    return view(Node, client.get(f"/v1/node/{node_id}", doing="querying the node"))


def node_attributes(client: Client, node_id: str) -> dict[str, str]:
    """Return a node's attributes, or none if it is gone or the token cannot read it."""
    return (find(client, f"/v1/node/{node_id}", optional=True) or {}).get("Attributes") or {}


def node_allocations(client: Client, node_id: str) -> list[Allocation]:
    """List a node's allocations."""
    rows = client.get(f"/v1/node/{node_id}/allocations", doing="querying allocations")
    return views(Allocation, rows)
