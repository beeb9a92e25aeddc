"""Keep name claims and shares in step with jobs, registrations, nodes and namespaces, before a transaction commits.

A claim's `modify_index` rises with everything that Consul's view of that service shows, so that a blocking query watches one row.
"""

from collections.abc import Iterable

import msgspec

from nomadpy.feature_state.catalog.claims import claims_on, declared_names
from nomadpy.feature_state.catalog.nodes import client_node, node_address
from nomadpy.feature_state.catalog.schema import CATALOG_NODES, NAME_CLAIMS, SHARES
from nomadpy.models.access.namespace import EVERYONE, Namespace
from nomadpy.models.consul.catalog import ALL_TENANTS, CATALOG_FORMAT, NameClaim, Share
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.models.nodes.node import Node
from nomadpy.state import schema
from nomadpy.state.engine.changes import Change
from nomadpy.state.engine.table import select
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables.services import SILENT

MAX_HOLDERS = 16
"""How many jobs a claim remembers. Any instance keeps it too, so more are not needed."""
MAX_CLAIMS_WITH_INTERPOLATED = 1000
"""Up to this many claims, a shared namespace keeps interpolated names that have no instance. Such names can differ in every allocation."""

_Name = tuple[str, str]
"""A namespace and a lowercase service name."""


def follow(tx: Transaction, changes: list[Change], ended: Iterable[ServiceRegistration]) -> None:
    """Update the derived rows. ended: registrations that were removed after `changes` were collected."""
    relevant = [change for change in changes if change.table in _HANDLERS]
    if (relevant or ended) and tx.log_format() >= CATALOG_FORMAT:
        upkeep = _AffectedNames(tx)
        for change in relevant:
            _HANDLERS[change.table](upkeep, change)
        for row in ended:
            upkeep.service(Change(schema.SERVICES.name, (row.namespace, row.id), row, None))
        upkeep.write_claims()


class _AffectedNames:
    """Collects the names that one transaction affects, each with the jobs that may hold it."""

    def __init__(self, tx: Transaction) -> None:
        self._tx = tx
        self._changed: set[_Name] = set()
        self._holders: dict[_Name, dict[str, None]] = {}

    def service(self, change: Change) -> None:
        if change.after is None:
            self._tx.delete(schema.SERVICE_DETAILS, change.key)
        self._touch(row for row in (change.before, change.after) if row is not None)

    def details(self, change: Change) -> None:
        self._touch(filter(None, [self._tx.service(*change.key)]))

    def job(self, change: Change) -> None:
        before: Job | None = change.before
        after: Job | None = change.after
        job: Job = change.after or change.before
        # A child's claims are held by its parent, which declares the same services.
        if job.parent_id or (before and after and before.task_groups is after.task_groups):
            return
        old = declared_names(before) if before else []
        new = declared_names(after) if after else []
        if old == new:
            return
        names = [name for name in (*old, *new) if "${" not in name]
        if any("${" in name for name in old):
            claims = select(self._tx.rows(NAME_CLAIMS), "namespace", job.namespace)
            names += [claim.name for claim in claims if job.id in claim.jobs]
        for name in names:
            self._holders.setdefault((job.namespace, name), {})[job.id] = None

    def node(self, change: Change) -> None:
        tx, node = self._tx, change.after or change.before
        if (
            change.before
            and change.after
            and _visible_fields(change.before) == _visible_fields(change.after)
        ):
            return
        self._touch(tx.services_by_node(node.id))
        for name in dict.fromkeys(
            version.name for version in (change.before, change.after) if version
        ):
            rows = self._external(name)
            self._touch(rows)
            if client_node(tx, name) is None:
                self._forget_node(name, rows)

    def node_entry(self, change: Change) -> None:
        namespace, name = change.key
        node = client_node(self._tx, name)
        rows = [*self._external(name), *(self._tx.services_by_node(node.id) if node else ())]
        self._touch(row for row in rows if namespace in (ALL_TENANTS, row.namespace))

    def namespace(self, change: Change) -> None:
        tx, name = self._tx, change.key
        after: Namespace | None = change.after
        if after is None:
            for claim in select(tx.rows(NAME_CLAIMS), "namespace", name):
                tx.delete(NAME_CLAIMS, (name, claim.name))
            for key in tx.rows(CATALOG_NODES).members("namespace", name):
                tx.delete(CATALOG_NODES, key)
        if after is None or not after.shared_with:
            tx.delete(SHARES, name)
            return
        known = (tx.rows(SHARES).get(name) or Share()).since
        first = known.get(EVERYONE, tx.index)
        since = {reader: known.get(reader, first) for reader in after.shared_with}
        if EVERYONE in since:
            # Widening a share keeps its age for the earlier readers.
            since = {**known, **since}
        if since != known:
            tx.put(SHARES, name, Share(since=since))

    def cluster(self, change: Change) -> None:
        """When an upgrade is finalized, claim the names that are already in use."""
        if change.before is None or change.before.log_format < CATALOG_FORMAT:
            self._touch(self._tx.services())
            for job in self._tx.jobs():
                self.job(Change(schema.JOBS.name, (job.namespace, job.id), None, job))

    def write_claims(self) -> None:
        tx = self._tx
        for key, candidates in self._holders.items():
            namespace, name = key
            before = tx.rows(NAME_CLAIMS).get(key)
            known = dict.fromkeys((*(before.jobs if before else ()), *candidates))
            jobs = [job_id for job_id in known if self._holds(namespace, job_id, name)][
                :MAX_HOLDERS
            ]
            if not jobs and not tx.rows(schema.SERVICES).count("lowercase_name", key):
                if tx.delete(NAME_CLAIMS, key) is not None:
                    # The name may now refer to another namespace's service.
                    for other in claims_on(tx, name):
                        self._put(other, other.jobs)
            elif before is None:
                self._put(NameClaim(namespace=namespace, name=name, create_index=tx.index), jobs)
            elif key in self._changed or jobs != before.jobs:
                self._put(before, jobs)

    def _holds(self, namespace: str, job_id: str, name: str) -> bool:
        tx = self._tx
        job = tx.job(namespace, job_id)
        declared = declared_names(job) if job is not None else []
        return name in declared or (
            any("${" in declared_name for declared_name in declared)
            and tx.rows(SHARES).get(namespace) is not None
            and tx.rows(NAME_CLAIMS).count("namespace", namespace) <= MAX_CLAIMS_WITH_INTERPOLATED
        )

    def _put(self, claim: NameClaim, jobs: list[str]) -> None:
        claim = msgspec.structs.replace(claim, jobs=jobs, modify_index=self._tx.index)
        self._tx.put(NAME_CLAIMS, (claim.namespace, claim.name), claim)

    def _touch(self, rows: Iterable[ServiceRegistration]) -> None:
        for row in rows:
            key = (row.namespace, row.service_name.lower())
            self._changed.add(key)
            holders = self._holders.setdefault(key, {})
            job = self._tx.job(row.namespace, row.job_id)
            if job is not None:
                holders[job.parent_id or job.id] = None

    def _external(self, node: str) -> list[ServiceRegistration]:
        keys = self._tx.rows(schema.SERVICE_DETAILS).members("node", node.lower())
        return [row for key in keys if (row := self._tx.service(*key)) is not None]

    def _forget_node(self, name: str, rows: list[ServiceRegistration]) -> None:
        """Remove what was registered on a client node that is gone, as Consul does when it reaps an agent."""
        tx = self._tx
        for row in rows:
            tx.delete(schema.SERVICES, (row.namespace, row.id))
            tx.delete(schema.SERVICE_DETAILS, (row.namespace, row.id))
        for key in tx.rows(CATALOG_NODES).members("name", name.lower()):
            tx.delete(CATALOG_NODES, key)


def _visible_fields(node: Node) -> tuple[object, ...]:
    """Return the node fields that Consul's view exposes."""
    return node.name, node_address(node), node.meta, node.status in SILENT


_HANDLERS = {
    schema.SERVICES.name: _AffectedNames.service,
    schema.SERVICE_DETAILS.name: _AffectedNames.details,
    schema.JOBS.name: _AffectedNames.job,
    schema.NODES.name: _AffectedNames.node,
    CATALOG_NODES.name: _AffectedNames.node_entry,
    schema.NAMESPACES.name: _AffectedNames.namespace,
    schema.CLUSTER.name: _AffectedNames.cluster,
}
