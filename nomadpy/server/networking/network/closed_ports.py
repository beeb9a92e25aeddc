"""List the mapped ports that network policy closes to other jobs.

A connection to another node's port is masqueraded, so only the caller's node knows who opened it. Every node needs the list.
"""

import hashlib

import msgspec
from msgspec.structs import replace

from nomadpy.feature_state.network.node_subnets import isolates_namespaces, node_subnet
from nomadpy.feature_state.network.schema import ALLOC_ENDPOINTS, CLUSTER_NETWORK
from nomadpy.models.allocations.exclusive_resources import ports_of
from nomadpy.models.jobs.job import find_group
from nomadpy.models.network.addresses import destination_of
from nomadpy.models.network.policy import EVERYONE, ClosedPorts, Profile
from nomadpy.models.network.service_tags import private_dynamic_labels, private_labels
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import select, values
from nomadpy.state.engine.watch import Key
from nomadpy.state.reads import Reads
from nomadpy.state.schema import CLUSTER, NAMESPACES

SOURCE_TABLES = (ALLOC_ENDPOINTS.name, CLUSTER_NETWORK.name, NAMESPACES.name, CLUSTER.name)


def watched_endpoints(reads: Reads) -> list[Key]:
    """Return the state that `port_profile` and the endpoints with closed ports depend on."""
    keys: list[Key] = [("table", name) for name in SOURCE_TABLES[1:]]
    if isolates_namespaces(reads):
        return [*keys, ("table", ALLOC_ENDPOINTS.name)]
    return [*keys, ("by", ALLOC_ENDPOINTS.name, "isolate", True)]


def port_profile(reads: Reads, profile: Profile) -> Profile | None:
    """Return who may use a job's mapped ports and its proxy, or None if everyone may.

    Sharing a namespace publishes its services' addresses, so those namespaces may connect too.
    """
    if profile.isolate:
        return profile
    namespace = reads.namespace(profile.namespace)
    if namespace is None or not isolates_namespaces(reads):
        return None
    shared = (name if name == EVERYONE else f"{name}/*" for name in namespace.shared_with or ())
    return replace(profile, allow_from=(*profile.allow_from, *shared))


class ClosedPortsCache:
    """Builds the list once per change, for all nodes."""

    def __init__(self) -> None:
        self._indexes: tuple[int, ...] = ()
        self._value: tuple[str, list[ClosedPorts]] = ("", [])

    def get(self, snapshot: Snapshot) -> tuple[str, list[ClosedPorts]]:
        """Return the list's digest, which is never empty, and the list."""
        indexes = tuple(map(snapshot.table_index, (*SOURCE_TABLES, "nodes")))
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
    table = reads.rows(ALLOC_ENDPOINTS)
    is_all = isolates_namespaces(reads)
    for endpoint in values(table) if is_all else select(table, "isolate", True):
        alloc = reads.alloc(endpoint.alloc_id)
        group = alloc and find_group(alloc.job, alloc.task_group)
        # The scheduler reuses the ports of a lost allocation.
        if not alloc or not group or alloc.client_status in CLIENT_TERMINAL:
            continue
        # A static port is open to the world, so only `isolate` closes it to jobs.
        labels = (
            private_labels(group) if endpoint.profile.isolate else private_dynamic_labels(group)
        )
        ports = sorted({port for _, port, label, _ in ports_of(alloc) if label in labels})
        if ports and (profile := port_profile(reads, endpoint.profile)):
            hosts = sorted(ip for ip in node_addresses(reads, alloc.node_id) if ":" not in ip)
            rows.append(
                ClosedPorts(
                    addresses=(endpoint.address, *hosts),
                    ports=tuple(ports),
                    profile=profile,
                )
            )
    return rows
