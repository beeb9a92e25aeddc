"""Declare the tables of the cluster network."""

from operator import attrgetter, itemgetter

from nomadpy.models.network.overlay import ClusterNetwork, NodeSubnet
from nomadpy.models.network.policy import AllocEndpoint, VirtualAddress
from nomadpy.state.engine.table import OrderSpec, TableSpec

CLUSTER_NETWORK: TableSpec[str, ClusterNetwork] = TableSpec(
    "cluster_network", key_type=str, row_type=ClusterNetwork
)
NODE_SUBNETS: TableSpec[str, NodeSubnet] = TableSpec(
    "node_subnets",
    key_type=str,
    row_type=NodeSubnet,
    indexes={
        "node": lambda row: None if row.state == "released" else row.node_id,
        "state": attrgetter("state"),
        "key": lambda row: (row.endpoint.public_key or None) if row.state == "active" else None,
    },
    orders={"changed": OrderSpec(place=attrgetter("modify_index", "subnet"), key=itemgetter(1))},
)
"""By subnet."""
ALLOC_ENDPOINTS: TableSpec[str, AllocEndpoint] = TableSpec(
    "alloc_endpoints",
    key_type=str,
    row_type=AllocEndpoint,
    indexes={
        "alloc": attrgetter("alloc_id"),
        "node": attrgetter("node_id"),
        "namespace": attrgetter("profile.namespace"),
        "job": attrgetter("profile.namespace", "job_id"),
        "isolate": lambda row: row.profile.isolate or None,
        "has_allow_from": lambda row: bool(row.profile.allow_from) or None,
        "serves": lambda row: bool(row.serves or row.standby) or None,
    },
)
"""By address."""
VIRTUAL_ADDRESSES: TableSpec[str, VirtualAddress] = TableSpec(
    "virtual_addresses",
    key_type=str,
    row_type=VirtualAddress,
    indexes={"name": attrgetter("namespace", "name"), "namespace": attrgetter("namespace")},
)
"""By address."""
