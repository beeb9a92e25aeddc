"""Assign each node its subnet of the cluster network.

Rows are keyed by subnet and never deleted. So a subnet cannot have two owners, and the rows that changed after an index are
a complete update for a node that knows the table up to that index.
"""

import itertools
from collections.abc import Iterator
from ipaddress import IPv4Address, IPv4Network
from typing import Any

from msgspec.structs import replace

from nomadpy.feature_state.network.schema import CLUSTER_NETWORK, NODE_SUBNETS
from nomadpy.models.allocations.terminal_status import client_terminal
from nomadpy.models.network.overlay import (
    CLOSED_BY_DEFAULT_FORMAT,
    ClusterNetwork,
    Endpoint,
    NodeSubnet,
    settings_problem,
)
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NotFoundError
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import Table, ordered, select, values
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.schema import NAMESPACES, ONLY

_UNSET = ClusterNetwork()


def cluster_network(reads: Reads) -> ClusterNetwork:
    """Return the cluster's settings, which are disabled until they are first written."""
    return reads.rows(CLUSTER_NETWORK).get(ONLY) or _UNSET


def isolates_namespaces(reads: Reads) -> bool:
    """Whether there are several namespaces, and every path between them is closed by default."""
    network = cluster_network(reads)
    return (
        network.enabled
        and network.isolate_namespaces
        and len(reads.rows(NAMESPACES)) > 1
        and reads.log_format() >= CLOSED_BY_DEFAULT_FORMAT
    )


def node_subnet(reads: Reads, node_id: str) -> NodeSubnet | None:
    """Return the subnet that other nodes route to this node, or None if it does not take part."""
    return next((row for row in _held_by(reads, node_id) if row.state == "active"), None)


def subnets_in(reads: Reads, state: str) -> list[NodeSubnet]:
    """Return the subnets in one state."""
    return select(reads.rows(NODE_SUBNETS), "state", state)


def changed_since(reads: Reads, index: int) -> Iterator[NodeSubnet]:
    """Yield the rows written after `index`, in time proportional to their number."""
    return ordered(reads.rows(NODE_SUBNETS), NODE_SUBNETS, "changed").rows((index + 1, ""))


def configure(tx: Transaction, config: ClusterNetwork, cas: int) -> None:
    """Store the settings if `cas` is their current index. Raises InvalidRequestError or ConflictError."""
    before = cluster_network(tx)
    if problem := settings_problem(config):
        raise InvalidRequestError(problem)
    if cas != before.modify_index:
        raise ConflictError("the cluster network settings changed in the meantime: retry")
    if (config.cidr, config.node_prefix) != (before.cidr, before.node_prefix):
        _check_renumbering(tx, config)
        for row in subnets_in(tx, "active"):
            _put(tx, replace(row, state="retired"))
    tx.put(CLUSTER_NETWORK, ONLY, replace(config, modify_index=tx.index))


def claim(tx: Transaction, node_id: str, endpoint: Endpoint, in_use: str) -> None:
    """Give a node a subnet unless it has one, and store its endpoint. Raises what `claimed` does."""
    row = claimed(tx, node_id, endpoint, in_use)
    if row != tx.rows(NODE_SUBNETS).get(row.subnet):
        _put(tx, row)


def claimed(reads: Reads, node_id: str, endpoint: Endpoint, in_use: str) -> NodeSubnet:
    """Return the node's row after a claim. Raises NotFoundError or ConflictError.

    in_use: the subnet that the node already has on its bridge, or "". It keeps that one if it is free, which matters after
    a snapshot from before the node joined was restored.
    """
    config, node, rows = cluster_network(reads), reads.node(node_id), reads.rows(NODE_SUBNETS)
    if node is None:
        raise NotFoundError("node not found")
    # WireGuard identifies a peer by its key, so a copied key would take over another node's traffic.
    for other in select(rows, "key", endpoint.public_key):
        if other.node_id != node_id:
            raise ConflictError(
                f"node {other.node_name} has the same WireGuard key: delete the `overlay` "
                "directory that was copied into this client's state directory"
            )
    held = [row for row in _held_by(reads, node_id) if _fits(config, row.subnet)]
    if held:
        return replace(held[0], node_name=node.name, state="active", endpoint=endpoint)
    if not config.enabled:
        raise ConflictError("the cluster network is disabled")
    subnet = in_use if _fits(config, in_use) and rows.get(in_use) is None else _free(reads, config)
    return NodeSubnet(subnet=subnet, node_id=node_id, node_name=node.name, endpoint=endpoint)


def retire(tx: Transaction, node_id: str, is_unused: bool = False) -> None:
    """Stop routing to a node that was removed. Its subnet stays reserved, unless it is known to be unused."""
    if row := node_subnet(tx, node_id):
        _put(tx, replace(row, state="released" if is_unused else "retired"))


def release(tx: Transaction, subnets: list[str]) -> None:
    """Allow retired subnets to be reassigned. Raises NotFoundError or ConflictError."""
    for subnet in subnets:
        row = tx.rows(NODE_SUBNETS).get(subnet)
        if row is None:
            raise NotFoundError(f"subnet {subnet} is not assigned: see `nomadpy network status`")
        if row.state == "active":
            raise ConflictError(
                f"subnet {subnet} belongs to node {row.node_name}: shut the node down and purge it first"
            )
        _put(tx, replace(row, state="released"))


def restored_tables(before: Snapshot, found: Snapshot) -> dict[str, Table[Any, Any]]:
    """Return the tables after a snapshot restore. Nodes keep the subnets that they use now."""
    current = before.rows(NODE_SUBNETS)
    if not len(current):
        return {}
    config = cluster_network(before)
    writer = before.tables[NODE_SUBNETS.name].writer()
    for row in values(found.rows(NODE_SUBNETS)):
        if current.get(row.subnet) is None and _fits(config, row.subnet):
            # A node that still exists reactivates its subnet by claiming it.
            reserved = row.state != "released" and not _held_by(before, row.node_id)
            writer.put(row.subnet, replace(row, state="retired" if reserved else "released"))
    return {
        NODE_SUBNETS.name: writer.commit(),
        CLUSTER_NETWORK.name: before.tables[CLUSTER_NETWORK.name],
    }


def _held_by(reads: Reads, node_id: str) -> list[NodeSubnet]:
    return select(reads.rows(NODE_SUBNETS), "node", node_id)


def _put(tx: Transaction, row: NodeSubnet) -> None:
    tx.put(NODE_SUBNETS, row.subnet, replace(row, modify_index=tx.index))


def _fits(config: ClusterNetwork, subnet: str) -> bool:
    try:
        network = IPv4Network(subnet)
    except ValueError:
        return False
    return (
        str(network) == subnet
        and network.prefixlen == config.node_prefix
        and network.subnet_of(IPv4Network(config.cidr))
    )


def _free(reads: Reads, config: ClusterNetwork) -> str:
    """Return a subnet that was never assigned, or else the one that was released first."""
    rows, pool = reads.rows(NODE_SUBNETS), IPv4Network(config.cidr)
    count, size = 1 << (config.node_prefix - pool.prefixlen), 1 << (32 - config.node_prefix)
    # Subnets are assigned in order, so the first candidate is almost always free.
    start = len(rows) % count
    for number in itertools.chain(range(start, count), range(start)):
        subnet = f"{pool.network_address + number * size}/{config.node_prefix}"
        if rows.get(subnet) is None:
            return subnet
    released = [row for row in subnets_in(reads, "released") if _fits(config, row.subnet)]
    if not released:
        raise ConflictError(
            f"all {count} subnets of {config.cidr} are assigned: free those of removed nodes with "
            "`nomadpy network release`"
        )
    return min(released, key=lambda row: row.modify_index).subnet


def _check_renumbering(reads: Reads, config: ClusterNetwork) -> None:
    pool = IPv4Network(config.cidr)
    for row in (*subnets_in(reads, "active"), *subnets_in(reads, "retired")):
        subnet = IPv4Network(row.subnet)
        if subnet.overlaps(pool) and not _fits(config, row.subnet):
            raise ConflictError(
                f"subnet {row.subnet} of node {row.node_name} overlaps {config.cidr}: keep the node "
                "prefix, or choose a different range"
            )
        for alloc in reads.allocs_by_node(row.node_id):
            address = alloc.network_status.address if alloc.network_status else ""
            if not client_terminal(alloc) and contains(row.subnet, address):
                raise ConflictError(
                    f"allocation {alloc.id[:8]} still has address {address}: run `nomadpy network "
                    "disable` and replace the allocations in the cluster network first"
                )


def contains(cidr: str, address: str) -> bool:
    """Whether `address`, which may be any text, is an IPv4 address in the block."""
    try:
        return IPv4Address(address) in IPv4Network(cidr)
    except ValueError:
        return False
