"""Calls of agents to servers: registration, heartbeats and allocations."""

from __future__ import annotations

from nomadpy.models.allocation import Allocation
from nomadpy.models.calls.base import Call
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.node import Node


class NodeRegister(Call, frozen=True, kw_only=True, omit_defaults=True):
    """`node.secret_id` is the node's secret: the first registration binds it to the id.

    introduction: a signed token that a new node may need (server/identity/introductions.py).
    cluster_id: the cluster whose tasks run on the node; "" when none run, or the agent does not know it.
    local_addresses: every IP address of the host, including those that the node does not offer to tasks.
    """

    node: Node
    region: str = ""
    introduction: str = ""
    cluster_id: str = ""
    local_addresses: list[str] = []


class NodeHeartbeat(Call, frozen=True, kw_only=True, omit_defaults=True):
    """status: initializing | ready | down (a leaving agent)."""

    node_id: str
    secret_id: str
    status: str


class ServerAddress(Call, frozen=True, kw_only=True, omit_defaults=True):
    """name: node name of the server (without region); rpc: host:port; id: its raft id."""

    name: str
    rpc: str
    id: str = ""


class NodeAttach(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Binds the connection it comes over to the node, so that the server can call the agent back."""

    node_id: str
    secret_id: str


class NodeReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """ttl_ns: the next heartbeat must arrive before. servers: all known, the leader first.

    access_control: whether calls to this cluster need tokens. cluster_id: "" from servers before it had one.
    services: the mark of the node's service registrations (state/services.py), "" for none to compare.
    """

    index: int = 0
    ttl_ns: int = 0
    servers: list[ServerAddress] = []
    eval_ids: list[str] = []
    access_control: bool = False
    cluster_id: str = ""
    services: str = ""


class ClientAllocsRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Blocks like any read (options.min_index, wait_ns).

    held: how many allocations the last reply had, -1 for unknown. A removed one raises no index of those that are left.
    """

    node_id: str
    secret_id: str
    options: QueryOptions = QueryOptions()
    held: int = -1


class ClientAllocsReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """allocs: allocation id to AllocModifyIndex (moves when a server changed it, not on client updates).

    restored: index at which an operator last put an earlier state in the place of the servers'; what nodes had reported
    until then may be forgotten.
    """

    index: int
    allocs: dict[str, int] = {}
    restored: int = 0


class AllocsGetRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Whole allocations (job included) of this node; unknown ids are left out of the reply."""

    node_id: str
    secret_id: str
    ids: list[str]
    min_index: int = 0


class AllocsGetReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    allocs: list[Allocation] = []


class UpdateAllocsRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Only what the client owns is read of each: id, client_status, client_description, task_states,
    deployment_status, network_status."""

    node_id: str
    secret_id: str
    allocs: list[Allocation]
