"""List the mapped ports of jobs with `isolate`.

A connection to another node's port is masqueraded, so only the caller's node knows who opened it. Every node needs the list.
"""

from __future__ import annotations

import hashlib

import msgspec

from nomadpy.models.allocations.exclusive_resources import ports_of
from nomadpy.models.jobs.job import find_group
from nomadpy.models.network.addresses import destination_of
from nomadpy.models.network.policy import ClosedPorts
from nomadpy.models.network.service_tags import private_labels
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import select
from nomadpy.state.engine.watch import Key
from nomadpy.state.reads import Reads
from nomadpy.state.schema import ALLOC_ENDPOINTS
from nomadpy.state.tables.node_subnets import node_subnet

ISOLATED_ENDPOINTS: Key = ("by", ALLOC_ENDPOINTS.name, "isolate", True)


class ClosedPortsCache:
    """Builds the list once per change, for all nodes."""

    def __init__(self) -> None:
        self._indexes: tuple[int, ...] = ()
        self._value: tuple[str, list[ClosedPorts]] = ("", [])

    def get(self, snapshot: Snapshot) -> tuple[str, list[ClosedPorts]]:
        """Return the list's digest, which is never empty, and the list."""
        indexes = tuple(map(snapshot.table_index, (ALLOC_ENDPOINTS.name, "nodes")))
        if indexes != self._indexes:
            rows = _closed_ports(snapshot)
            digest = hashlib.blake2b(msgspec.msgpack.encode(rows), digest_size=16).hexdigest()
            self._indexes, self._value = indexes, (digest, rows)
        return self._value


def node_addresses(reads: Reads, node_id: str) -> set[str]:
    """Return the addresses that a node reports, in canonical form."""
    node = reads.node(node_id)
    if node is None:
        return set()
    networks = (node.node_resources.node_networks if node.node_resources else None) or ()
    reported = [entry.address for network in networks for entry in network.addresses or ()]
    reported.append((node.attributes or {}).get("unique.network.ip-address", ""))
    reported.append(node.http_addr.rpartition(":")[0].strip("[]"))
    if subnet := node_subnet(reads, node_id):
        reported.append(subnet.endpoint.address)
    return {str(address) for address in map(destination_of, reported) if address is not None}


def _closed_ports(reads: Reads) -> list[ClosedPorts]:
    rows = []
    for endpoint in select(reads.rows(ALLOC_ENDPOINTS), "isolate", True):
        alloc = reads.alloc(endpoint.alloc_id)
        group = alloc and find_group(alloc.job, alloc.task_group)
        # The scheduler reuses the ports of a lost allocation.
        if not alloc or not group or alloc.client_status in CLIENT_TERMINAL:
            continue
        labels = private_labels(group)
        if ports := sorted({port for _, port, label, _ in ports_of(alloc) if label in labels}):
            hosts = sorted(ip for ip in node_addresses(reads, alloc.node_id) if ":" not in ip)
            rows.append(
                ClosedPorts(
                    addresses=(endpoint.address, *hosts),
                    ports=tuple(ports),
                    profile=endpoint.profile,
                )
            )
    return rows
