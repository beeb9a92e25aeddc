"""Writes for external services, nodes and checks, which are registered through Consul's API instead of by a job.

An external service is a row of the services table that has no allocation, so Nomad's view lists it too. Everything here
belongs to one namespace: two namespaces can use the same node name, service ID or check ID without conflict.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.feature_state.catalog.nodes import (
    client_node,
    external_services,
    node_address,
    node_entry,
)
from nomadpy.feature_state.catalog.schema import CATALOG_NODES
from nomadpy.models.consul.catalog import (
    ALL_TENANTS,
    SERVICE_MAINTENANCE,
    CheckState,
    CheckStatus,
    ExternalService,
    NodeEntry,
    Registration,
    Removal,
    StoredDetails,
)
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.models.quotas.usage import EXTERNAL_SERVICES
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NotFoundError
from nomadpy.state import schema
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.tables import quotas, services

MAX_SERVICES = 5000
"""External services per namespace."""
MAX_ON_NODE = 500
"""External services per namespace on one node. Looking up a check visits them all."""
MAX_NODES = 5000
"""External nodes per namespace."""
MAX_CHECKS = 16
"""Checks per external service, and per namespace on a node."""

ANY_NAME = "*"
"""Stands for the permission to register every name, which changes to a node require because they affect all its services."""


class FoundCheck(NamedTuple):
    """A registered check. `service_id` is "" for a node check."""

    check: CheckState
    service_id: str


def stored_service(reads: Reads, namespace: str, node: str, service: str) -> StoredDetails | None:
    """Return the details of the external service with an ID."""
    return reads.rows(schema.SERVICE_DETAILS).get((namespace, _row_id(node, service)))


def find_check(reads: Reads, namespace: str, node: str, check_id: str) -> FoundCheck | None:
    """Return a check that the namespace registered on a node."""
    return _checks_by_id(reads, namespace, node).get(check_id)


def name_of(reads: Reads, namespace: str, node: str, service_id: str) -> str:
    """Return the name that authorizes changes to a service and its checks, or to node checks for the ID "". Raises NotFoundError."""
    if not service_id:
        return ANY_NAME
    row = reads.service(namespace, _row_id(node, service_id))
    if row is None:
        raise NotFoundError(
            f'Unknown service ID "{service_id[:128]}". Pass the ID of an external service on this node, not its name. '
            "To change a job's services, update the job"
        )
    return row.service_name


def affected_names(reads: Reads, change: Registration | Removal) -> list[str]:
    """Return the service names that the caller needs permission for. Raises NotFoundError."""
    namespace, node = change.namespace, change.node
    if isinstance(change, Removal):
        return _removed_names(reads, change)
    names, ids = [], [service_id for service_id, _ in change.checks]
    known = _checks_by_id(reads, namespace, node)
    ids += [known[check.id].service_id for _, check in change.checks if check.id in known]
    registered_id = change.service.id if change.service else None
    if change.service is not None:
        names.append(change.service.name)
        if stored_service(reads, namespace, node, change.service.id) is not None:
            names.append(name_of(reads, namespace, node, change.service.id))
    before = node_entry(reads, namespace, node)
    if change.entry is not None and (before is None or before != _merged(before, change.entry)):
        ids += [service.service_id for service in external_services(reads, namespace, node)]
        if change.service is None:
            names.append(ANY_NAME)
    names += [
        name_of(reads, namespace, node, service_id)
        for service_id in ids
        if service_id != registered_id
    ]
    return list(dict.fromkeys(names)) or [ANY_NAME]


def check_permitted(names: Iterable[str], permitted: Collection[str]) -> None:
    """Raise ConflictError if a concurrent write changed which names a request affects after it was authorized."""
    if any(name not in permitted for name in names):
        raise ConflictError("the catalog changed while the request was being authorized; retry it")


def register(tx: Transaction, change: Registration) -> None:
    """Apply a registration. Raises InvalidRequestError beyond a limit, and NotFoundError."""
    namespace, node = change.namespace, change.node
    if namespace != ALL_TENANTS and tx.namespace(namespace) is None:
        raise NotFoundError(f'namespace "{namespace}" does not exist')
    if change.entry is not None and client_node(tx, node) is None:
        _register_node(tx, change.entry)
    if not _address_of(tx, namespace, node) and namespace != ALL_TENANTS:
        raise NotFoundError(f'node "{node}" is not registered; retry when its agent has started')
    if change.service is not None:
        kept = [check.id for _, check in change.checks] if change.replace_checks else None
        _register_service(tx, namespace, node, change.service, kept)
    known = _checks_by_id(tx, namespace, node)
    for service_id, check in change.checks:
        existing, registered = known.get(check.id), check
        if existing is not None and existing.service_id != service_id:
            _set_check(tx, namespace, node, existing.service_id, check.id, None)
        elif existing is not None and _is_same_kind(check, existing.check):
            # Applications register again periodically, which must not make them unhealthy.
            registered = replace(check, status=existing.check.status, output=existing.check.output)
        _set_check(tx, namespace, node, service_id, check.id, registered)


def remove(tx: Transaction, change: Removal) -> None:
    """Apply a removal, ignoring anything that does not exist."""
    namespace, node = change.namespace, change.node
    if change.service_id:
        tx.delete(schema.SERVICES, (namespace, _row_id(node, change.service_id)))
    elif change.check_id:
        if existing := find_check(tx, namespace, node, change.check_id):
            _set_check(tx, namespace, node, existing.service_id, change.check_id, None)
    else:
        for stored in external_services(tx, namespace, node):
            tx.delete(schema.SERVICES, (namespace, stored.id))
        tx.delete(CATALOG_NODES, (namespace, node.lower()))


def update_check(
    tx: Transaction, namespace: str, node: str, check_id: str, status: CheckStatus, output: str
) -> None:
    """Set a check's status and output. Raises NotFoundError."""
    existing = known_check(tx, namespace, node, check_id)
    updated = replace(existing.check, status=status, output=output)
    _set_check(tx, namespace, node, existing.service_id, check_id, updated)


def known_check(reads: Reads, namespace: str, node: str, check_id: str) -> FoundCheck:
    """Like `find_check`, but raises NotFoundError."""
    existing = find_check(reads, namespace, node, check_id)
    if existing is None:
        raise NotFoundError(
            f'Unknown check ID "{check_id[:128]}". Pass the ID of a check that was registered on this node, not its name'
        )
    return existing


def _is_same_kind(check: CheckState, before: CheckState) -> bool:
    """Whether both are TTL checks, or run the same probe."""
    return check.probe == before.probe if check.probe else bool(check.ttl_s and before.ttl_s)


def _removed_names(reads: Reads, change: Removal) -> list[str]:
    namespace, node = change.namespace, change.node
    if change.service_id:
        return [name_of(reads, namespace, node, change.service_id)]
    if change.check_id:
        existing = known_check(reads, namespace, node, change.check_id)
        return [name_of(reads, namespace, node, existing.service_id)]
    ids = ["", *(service.service_id for service in external_services(reads, namespace, node))]
    return list(dict.fromkeys(name_of(reads, namespace, node, service_id) for service_id in ids))


def _register_node(tx: Transaction, entry: NodeEntry) -> None:
    before = node_entry(tx, entry.namespace, entry.name)
    if before is None:
        count = tx.rows(CATALOG_NODES).count("namespace", entry.namespace)
        _check_limit(count + 1, MAX_NODES, "external nodes per namespace")
    _put_entry(tx, before, entry if before is None else _merged(before, entry))
    if before is not None and before.address != entry.address:
        for stored in external_services(tx, entry.namespace, entry.name):
            row = tx.service(stored.namespace, stored.id)
            if row is not None and stored.inherits_address:
                services.put(tx, replace(row, address=entry.address))


def _merged(before: NodeEntry, entry: NodeEntry) -> NodeEntry:
    return replace(
        before,
        id=entry.id or before.id,
        address=entry.address,
        datacenter=entry.datacenter,
        tagged_addresses=entry.tagged_addresses,
        meta=entry.meta,
    )


def _put_entry(tx: Transaction, before: NodeEntry | None, entry: NodeEntry) -> None:
    key = (entry.namespace, entry.name.lower())
    if not entry.address and not entry.checks:
        tx.delete(CATALOG_NODES, key)
    elif entry != before:
        created = tx.index if before is None else before.create_index
        stored = replace(entry, create_index=created, modify_index=tx.index)
        tx.put(CATALOG_NODES, key, stored)


def _register_service(
    tx: Transaction, namespace: str, node: str, service: ExternalService, kept: list[str] | None
) -> None:
    """kept: the IDs of the existing checks that stay, or None for all."""
    before = stored_service(tx, namespace, node, service.id)
    if before is None:
        rows = tx.rows(schema.SERVICE_DETAILS)
        total = rows.count("external", namespace)
        _check_limit(total + 1, MAX_SERVICES, "external services per namespace")
        on_node = rows.count("tenant_node", (namespace, node.lower()))
        _check_limit(on_node + 1, MAX_ON_NODE, "external services per node")
        quotas.check(tx, namespace, {EXTERNAL_SERVICES: 1}, f'service "{service.id}"')
    checks = [
        check
        for check in (before.details.checks if before else ())
        if kept is None or check.id in kept or check.id.startswith(SERVICE_MAINTENANCE)
    ]
    client = client_node(tx, node)
    row = ServiceRegistration(
        id=_row_id(node, service.id),
        service_name=service.name,
        namespace=namespace,
        datacenter=client.datacenter if client else "",
        tags=service.tags,
        address=service.address or _address_of(tx, namespace, node),
        port=service.port,
    )
    stored = StoredDetails(
        namespace=namespace,
        id=row.id,
        details=replace(service.details, checks=checks),
        node=node,
        service_id=service.id,
        inherits_address=not service.address,
    )
    _put_service(tx, row, stored)


def _put_service(tx: Transaction, row: ServiceRegistration, stored: StoredDetails) -> None:
    failing = any(check.status == "critical" for check in stored.details.checks)
    services.put(tx, replace(row, status="failure" if failing else ""))
    key = (row.namespace, row.id)
    before = tx.rows(schema.SERVICE_DETAILS).get(key)
    if before is None or before != replace(stored, modify_index=before.modify_index):
        tx.put(schema.SERVICE_DETAILS, key, replace(stored, modify_index=tx.index))


def _set_check(
    tx: Transaction,
    namespace: str,
    node: str,
    service_id: str,
    check_id: str,
    check: CheckState | None,
) -> None:
    """Add, replace or, for None, remove a check of a service or of the node."""

    def changed(checks: list[CheckState]) -> list[CheckState]:
        others = [other for other in checks if other.id != check_id]
        if check is None:
            return others
        _check_limit(len(others) + 1, MAX_CHECKS, "checks per service or node")
        return sorted([*others, check], key=lambda state: state.id)

    if not service_id:
        before = node_entry(tx, namespace, node)
        entry = before or NodeEntry(namespace=namespace, name=node)
        _put_entry(tx, before, replace(entry, checks=changed(entry.checks)))
        return
    stored = stored_service(tx, namespace, node, service_id)
    row = tx.service(namespace, _row_id(node, service_id))
    # `affected_names` has rejected unknown services.
    assert stored is not None
    assert row is not None
    details = replace(stored.details, checks=changed(stored.details.checks))
    _put_service(tx, row, replace(stored, details=details))


def _checks_by_id(reads: Reads, namespace: str, node: str) -> dict[str, FoundCheck]:
    entry = node_entry(reads, namespace, node)
    checks = {check.id: FoundCheck(check, "") for check in (entry.checks if entry else ())}
    for stored in external_services(reads, namespace, node):
        checks.update(
            (check.id, FoundCheck(check, stored.service_id)) for check in stored.details.checks
        )
    return checks


def _address_of(reads: Reads, namespace: str, node: str) -> str:
    if client := client_node(reads, node):
        return node_address(client)
    entry = node_entry(reads, namespace, node)
    return "" if entry is None else entry.address


def _row_id(node: str, service_id: str) -> str:
    return f"_external:{node.lower()}:{service_id}"


def _check_limit(count: int, limit: int, label: str) -> None:
    if count > limit:
        raise InvalidRequestError(f"the limit is {limit} {label}; deregister some first")
