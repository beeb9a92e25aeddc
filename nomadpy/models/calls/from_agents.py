"""Calls from clients to servers: registration, heartbeats and allocations."""

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls.base import Call
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.nodes.node import DrainSpec, Node


class NodeRegister(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Registers a node. The first registration binds `node.secret_id` to the node ID.

    - introduction: a signed token that a new node may need (server/access/identity/introductions.py).
    - cluster_id: the cluster whose tasks run on the node, or "" if there are none or it is unknown.
    - local_addresses: every IP address of the host, including those that are not offered to tasks.
    """

    node: Node
    region: str = ""
    introduction: str = ""
    cluster_id: str = ""
    local_addresses: list[str] = []


class NodeHeartbeat(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A heartbeat. `status` is initializing, ready, or down if the client is leaving."""

    node_id: str
    secret_id: str
    status: str
    machine: str = ""


class NodeLeave(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A client's request to be drained before it exits. It is repeated until the drain is complete.

    `stops_host` means that the whole host is shutting down.
    """

    node_id: str
    secret_id: str
    spec: DrainSpec
    stops_host: bool = False


class LeaveReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """`stays` means that no drain was started, because an operator's command is restarting the agent or its host."""

    is_drained: bool = False
    holds_data: bool = False
    stays: bool = False


class ServerAddress(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A server's name (without the region), RPC host:port and Raft ID."""

    name: str
    rpc: str
    id: str = ""


class NodeAttach(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Associates the calling connection with a node, so that the server can call the client back."""

    node_id: str
    secret_id: str
    machine: str = ""


class NodeEventReport(Call, frozen=True, kw_only=True, omit_defaults=True):
    """An event that a client adds to its node."""

    node_id: str
    secret_id: str
    subsystem: str
    message: str


class NodeReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The reply to a registration or heartbeat.

    - ttl_ns: the deadline for the next heartbeat.
    - servers: all known servers, leader first.
    - access_control: whether ACLs are enabled.
    - cluster_id: "" from older servers.
    - services: a checksum of the node's service registrations (state/tables/services.py), or "" if there is nothing to compare.
    - cluster_network: whether the cluster network was ever configured.
    - settings_index: the index of the cluster-wide settings, or 0 if there are none.
    """

    index: int = 0
    ttl_ns: int = 0
    servers: list[ServerAddress] = []
    eval_ids: list[str] = []
    access_control: bool = False
    cluster_id: str = ""
    services: str = ""
    cluster_network: bool = False
    settings_index: int = 0


class ClientAllocsRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A blocking query for a node's allocations.

    `held` is the number of allocations in the last reply, or -1 if unknown. It detects removals, which do not change the index
    of the remaining allocations.
    """

    node_id: str
    secret_id: str
    options: QueryOptions = QueryOptions()
    held: int = -1


class ClientAllocsReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A node's allocation IDs, each with its AllocModifyIndex, which only server-side changes advance.

    `restored` is the index of the last snapshot restore. Anything that nodes reported before then may have been lost.
    """

    index: int
    allocs: dict[str, int] = {}
    restored: int = 0


class AllocsGetRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Requests full allocations, including their jobs. Unknown IDs are omitted from the reply."""

    node_id: str
    secret_id: str
    ids: list[str]
    min_index: int = 0


class AllocsGetReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    allocs: list[Allocation] = []


class UpdateAllocsRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Reports allocation updates. Only the client-owned fields are read: id, client_status, client_description, task_states,
    deployment_status and network_status.
    """

    node_id: str
    secret_id: str
    allocs: list[Allocation]


class LeaseRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Acquire or renew an allocation's lease. See Lease for the fields."""

    node_id: str
    secret_id: str
    alloc_id: str
    stops_within_s: float
    enforced: bool


class LeaseReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Without `granted`, either `waiting_for` describes what must happen first, or the allocation must stop."""

    granted: bool = False
    waiting_for: str = ""
