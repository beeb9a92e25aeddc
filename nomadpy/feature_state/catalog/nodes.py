"""Look up nodes and checks by name, as Consul identifies them. Node names are case-insensitive."""

from collections.abc import Iterator

from nomadpy.feature_state.catalog.schema import CATALOG_NODES
from nomadpy.models.consul.catalog import (
    ALL_TENANTS,
    SERF_HEALTH,
    CheckState,
    CheckStatus,
    NodeEntry,
    ServiceDetails,
    StoredDetails,
)
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.models.nodes.node import Node
from nomadpy.state import schema
from nomadpy.state.engine.table import select
from nomadpy.state.reads import Reads
from nomadpy.state.tables.services import SILENT, details_of

_NO_DETAILS = ServiceDetails()


def client_node(reads: Reads, name: str) -> Node | None:
    """Return the client node with a name. If several share it, prefer one that is alive, and then the newest."""
    nodes = select(reads.rows(schema.NODES), "name", name.lower())
    return max(nodes, key=lambda node: (node.status not in SILENT, node.create_index), default=None)


def node_address(node: Node) -> str:
    """Return the address at which other hosts reach a node's ports."""
    address = (node.attributes or {}).get("unique.network.ip-address")
    return address or host_of(node.http_addr)


def host_of(address: str) -> str:
    """Return the host of HOST:PORT, without brackets."""
    return address.rpartition(":")[0].strip("[]")


def node_entry(reads: Reads, namespace: str, name: str) -> NodeEntry | None:
    """Return what a namespace registered about a node."""
    return reads.rows(CATALOG_NODES).get((namespace, name.lower()))


def serf_health(*, alive: bool) -> CheckState:
    """Return the check that Consul keeps for each agent, with Consul's name and output."""
    return CheckState(
        id=SERF_HEALTH,
        name="Serf Health Status",
        status="passing" if alive else "critical",
        output="Agent alive and reachable" if alive else "Agent not live or unreachable",
    )


def registered_checks(reads: Reads, namespace: str, name: str) -> list[CheckState]:
    """Return the node checks that apply to a namespace's services on a node, apart from `serfHealth`."""
    entries = (node_entry(reads, owner, name) for owner in (ALL_TENANTS, namespace))
    return [check for entry in entries if entry is not None for check in entry.checks]


def external_services(reads: Reads, namespace: str, name: str) -> list[StoredDetails]:
    """Return a namespace's external services on a node."""
    return select(reads.rows(schema.SERVICE_DETAILS), "tenant_node", (namespace, name.lower()))


def shown_details(reads: Reads, row: ServiceRegistration) -> ServiceDetails:
    """Return a registration's details. If none were reported, one check stands in for a failing status."""
    details = details_of(reads, row)
    if details is not None:
        return details
    if not row.status:
        return _NO_DETAILS
    return ServiceDetails(checks=[CheckState(id=f"service:{row.id}", name=row.service_name)])


def check_status(reads: Reads, namespace: str, node: str, check_id: str) -> CheckStatus | None:
    """Return the status of a check on the node with this name, or None if the namespace has no such check."""
    return next(
        (check.status for check in _checks(reads, namespace, node) if check.id == check_id), None
    )


def _checks(reads: Reads, namespace: str, name: str) -> Iterator[CheckState]:
    node = client_node(reads, name)
    if node is not None:
        yield serf_health(alive=node.status not in SILENT)
    yield from registered_checks(reads, namespace, name)
    for stored in external_services(reads, namespace, name):
        yield from stored.details.checks
    for row in reads.services_by_node(node.id) if node is not None else ():
        if row.namespace == namespace:
            yield from shown_details(reads, row).checks
