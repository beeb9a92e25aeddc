"""Assign services their virtual addresses.

Rows are keyed by address, so one cannot have two owners. The address is derived from the name unless that one is taken. So
a service that is purged and registered again usually keeps it, and a freed address is rarely reassigned soon.
"""

import hashlib
from ipaddress import IPv4Network

from nomadpy.feature_state.network.node_subnets import cluster_network
from nomadpy.feature_state.network.schema import VIRTUAL_ADDRESSES
from nomadpy.models.network.policy import VirtualAddress
from nomadpy.state.engine.table import select
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads

MAX_PER_NAMESPACE = 4096
"""A namespace also gets at most half of the pool."""


def virtual_address(reads: Reads, namespace: str, name: str) -> str:
    """Return a service's virtual address, or ""."""
    rows = select(reads.rows(VIRTUAL_ADDRESSES), "name", (namespace, name.lower()))
    return rows[0].address if rows else ""


def assign(tx: Transaction, namespace: str, name: str) -> str:
    """Return a service's virtual address, assigning one if needed; "" if the pool or the namespace's share is used up."""
    if existing := virtual_address(tx, namespace, name):
        return existing
    name, rows = name.lower(), tx.rows(VIRTUAL_ADDRESSES)
    pool = IPv4Network(cluster_network(tx).service_cidr)
    size = pool.num_addresses - 2
    if len(rows) >= size or rows.count("namespace", namespace) >= min(MAX_PER_NAMESPACE, size // 2):
        return ""
    digest = hashlib.blake2b(f"{namespace}/{name}".encode(), digest_size=8).digest()
    offset = int.from_bytes(digest, "big") % size
    while rows.get(address := str(pool.network_address + 1 + offset)) is not None:
        offset = (offset + 1) % size
    tx.put(
        VIRTUAL_ADDRESSES, address, VirtualAddress(address=address, namespace=namespace, name=name)
    )
    return address


def release(tx: Transaction, namespace: str, name: str) -> None:
    """Free a service's virtual address, if it has one."""
    if address := virtual_address(tx, namespace, name):
        tx.delete(VIRTUAL_ADDRESSES, address)
