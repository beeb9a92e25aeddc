"""Writes for federation: other regions' servers, and replicas of the authoritative region's rows.

The `copies` table lists the replicated rows. Replication never deletes any other row.
"""

from collections.abc import Iterable, Iterator
from typing import Any

from nomadpy.models.cluster.regions import RegionServer, RowKey, SharedRows
from nomadpy.state import schema
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.tables import acl, namespaces

SHARED_TABLES = SharedRows.__struct_fields__
"""Rows refer only to rows of earlier tables."""

_KEY_FIELDS = {"acl_roles": "id", "acl_binding_rules": "id", "acl_tokens": "accessor_id"}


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
    return row is not None and row.modify_index > 1 and state.rows(schema.COPIES).get(key) is None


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
    tx.put(schema.REGION_SERVERS, region, servers)


def put_copies(tx: Transaction, source: str, rows: SharedRows) -> None:
    """Store rows of the cluster `source`, with indexes of this region's log."""
    for key, row in keyed(rows):
        tx.upsert(tx.schema.tables[key[0]], key[1], row)
        tx.put(schema.COPIES, key, source)


def drop_copies(tx: Transaction, source: str, keys: Iterable[RowKey]) -> None:
    """Remove copies that the cluster `source` does not have, unless they are in use.

    A copy from another cluster becomes the region's own: an authoritative region that lost its state deletes nothing here
    but its former tokens, which it could not revoke any more.
    """
    for key in keys:
        table, name = key
        origin = tx.rows(schema.COPIES).get(key)
        if origin and table == schema.ACL_TOKENS.name and tx.acl_token(name):
            acl.delete_tokens(tx, [name])
        elif origin == source:
            if in_use(tx, key):
                continue
            tx.delete(tx.schema.tables[table], name)
            if table == schema.NAMESPACES.name and tx.log_format() >= 11:
                namespaces._delete_contents(tx, name)
        tx.delete(schema.COPIES, key)
