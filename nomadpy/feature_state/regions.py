"""The state of federation: other regions' servers, and replicas of the authoritative region's rows.

The `copies` table lists the replicated rows. Replication never deletes any other row.
"""

from collections.abc import Iterable, Iterator
from typing import Any

from nomadpy.fsm.commands.base import Command
from nomadpy.models.cluster.regions import RegionServer, RowKey, SharedRows
from nomadpy.state import schema
from nomadpy.state.engine.modules import Hooks, StateModule, Tables
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import TableSpec
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.tables import acl, namespaces
from nomadpy.state.tables.restored_tokens import keeps_tokens

SHARED_TABLES = SharedRows.__struct_fields__
"""Rows refer only to rows of earlier tables."""

_KEY_FIELDS = {"acl_roles": "id", "acl_binding_rules": "id", "acl_tokens": "accessor_id"}


REGION_SERVERS: TableSpec[str, list[RegionServer]] = TableSpec(
    "region_servers", key_type=str, row_type=list[RegionServer]
)
COPIES: TableSpec[RowKey, str] = TableSpec("copies", key_type=RowKey, row_type=str)
"""The rows that came from the authoritative region, each with the id of that cluster."""


class RegionServersSet(Command, frozen=True, kw_only=True, omit_defaults=True, tag=77):
    """Replace the servers of another region."""

    region: str
    servers: list[RegionServer]


class Replicate(Command, frozen=True, kw_only=True, omit_defaults=True, tag=78):
    """Update the replicated copies of the authoritative region's rows. `source` is its cluster ID."""

    source: str
    rows: SharedRows = SharedRows()
    dropped: list[RowKey] = []


def keyed(rows: SharedRows) -> Iterator[tuple[RowKey, Any]]:
    """Each row with its key, in the order of the tables."""
    for table in SHARED_TABLES:
        field = _KEY_FIELDS.get(table, "name")
        for row in getattr(rows, table):
            yield (table, getattr(row, field)), row


def row_at(state: Reads, key: RowKey) -> Any:
    """A row of a shared table, or None."""
    return state.rows(state.schema.tables[key[0]]).get(key[1])


def is_own(state: Reads, key: RowKey) -> bool:
    """Whether this row was written in this region. Built-in rows have index 1."""
    row = row_at(state, key)
    return row is not None and row.modify_index > 1 and state.rows(COPIES).get(key) is None


def in_use(state: Reads, key: RowKey) -> bool:
    """Whether this region still needs a namespace, node pool or quota."""
    table, name = key
    if table == schema.NAMESPACES.name:
        return bool(namespaces.left_in(state, name))
    if table == schema.NODE_POOLS.name:
        live = any(job.status != "dead" for job in state.jobs_by_pool(name))
        return live or bool(state.nodes_by_pool(name))
    return table == schema.QUOTAS.name and bool(list(state.namespaces_of_quota(name)))


def set_servers(tx: Transaction, region: str, servers: list[RegionServer]) -> None:
    """Replace the servers of another region."""
    tx.put(REGION_SERVERS, region, servers)


def put_copies(tx: Transaction, source: str, rows: SharedRows) -> None:
    """Store rows of the cluster `source`, with indexes of this region's log."""
    for key, row in keyed(rows):
        tx.upsert(tx.schema.tables[key[0]], key[1], row)
        tx.put(COPIES, key, source)


def drop_copies(tx: Transaction, source: str, keys: Iterable[RowKey]) -> None:
    """Remove copies that the cluster `source` does not have, unless they are in use.

    A copy from another cluster becomes the region's own: an authoritative region that lost its state deletes nothing here
    but its former tokens, which it could not revoke any more.
    """
    for key in keys:
        table, name = key
        origin = tx.rows(COPIES).get(key)
        if origin and table == schema.ACL_TOKENS.name and tx.acl_token(name):
            acl.delete_tokens(tx, [name])
        elif origin == source:
            if in_use(tx, key):
                continue
            tx.delete(tx.schema.tables[table], name)
            if table == schema.NAMESPACES.name and tx.log_format() >= 11:
                namespaces.delete_contents(tx, name)
        tx.delete(COPIES, key)


def apply_region_servers_set(tx: Transaction, c: RegionServersSet) -> None:
    set_servers(tx, c.region, c.servers)


def apply_replicate(tx: Transaction, c: Replicate) -> None:
    drop_copies(tx, c.source, c.dropped)
    put_copies(tx, c.source, c.rows)


def _keep_servers(before: Snapshot, _restored: Snapshot) -> Tables:
    return {REGION_SERVERS.name: before.tables[REGION_SERVERS.name]}


def _keep_token_copies(before: Snapshot, restored: Snapshot) -> Snapshot:
    """A token from another region is revoked there only while it is recorded as a copy."""
    if not keeps_tokens(before, restored):
        return restored
    copies = restored.tables[COPIES.name].writer()
    for key in restored.tables[COPIES.name].keys():  # noqa: SIM118 - not a dict
        if key[0] == schema.ACL_TOKENS.name:
            copies.delete(key)
    for key, source in before.tables[COPIES.name].items():
        if key[0] == schema.ACL_TOKENS.name:
            copies.put(key, source)
    return restored.with_tables({COPIES.name: copies.commit()})


STATE = StateModule(
    tables=(
        REGION_SERVERS,
        COPIES,
    ),
    handlers=(
        apply_region_servers_set,
        apply_replicate,
    ),
    hooks=Hooks(kept_tables=(_keep_servers,), after_restore=(_keep_token_copies,)),
)
