"""Decide which rows to replicate from the authoritative region, and which replicas to delete. Pure.

A locally written row is never overwritten by a different one. That is a conflict for an
operator to resolve.
"""

from collections.abc import Iterator
from typing import Any

import msgspec

from nomadpy.feature_state.regions import (
    COPIES,
    SHARED_TABLES,
    Replicate,
    in_use,
    is_own,
    keyed,
    row_at,
)
from nomadpy.models.cluster.regions import RowKey, Shared, SharedRows
from nomadpy.models.quotas.limits import for_region
from nomadpy.state import schema
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import values

ENTRY_BYTES = 64 * 1024
"""No more rows are added to a log entry once it reaches this size."""
ENTRY_KEYS = 256

_BOOKKEEPING = frozenset({"create_index", "modify_index", "create_time", "modify_time", "hash"})


class Difference(msgspec.Struct, kw_only=True):
    """The changes to replicate. `conflicts` are not copied, and `kept` are deleted upstream but
    still in use here.
    """

    put: list[tuple[RowKey, Any]] = []
    drop: list[RowKey] = []
    conflicts: list[RowKey] = []
    kept: list[RowKey] = []


def shared_rows(snapshot: Snapshot) -> SharedRows:
    """The rows of the shared tables, without local tokens and built-in node pools."""
    rows = {
        name: list(values(snapshot.rows(snapshot.schema.tables[name]))) for name in SHARED_TABLES
    }
    rows["acl_tokens"] = [token for token in rows["acl_tokens"] if token.is_global]
    rows["node_pools"] = [p for p in rows["node_pools"] if p.name not in schema.BUILT_IN_POOLS]
    return SharedRows(**rows)


def compare(snapshot: Snapshot, shared: Shared, region: str, now_ns: int) -> Difference:
    """Compare this region with the authoritative one."""
    difference, copies = Difference(), snapshot.rows(COPIES)
    desired = dict(keyed(shared.rows))
    for key in copies.keys():  # noqa: SIM118 - a table is no dict
        if key not in desired:
            kept = copies.get(key) == shared.cluster_id and in_use(snapshot, key)
            (difference.kept if kept else difference.drop).append(key)
    for key, row in desired.items():
        if key[0] == "quotas":
            row = for_region(row, region)
        present = row_at(snapshot, key)
        if present is None and key[0] == "acl_tokens" and 0 < row.expires_ns <= now_ns:
            # This region may have collected it before the authoritative one does.
            continue
        if present is not None and _content(present) == _content(row):
            if copies.get(key) != shared.cluster_id:
                difference.put.append((key, row))
        elif is_own(snapshot, key) or _clashes(
            snapshot, key[0], row, shared.cluster_id, difference.conflicts
        ):
            difference.conflicts.append(key)
        else:
            difference.put.append((key, row))
    return difference


def _content(row: msgspec.Struct) -> list[object]:
    return [getattr(row, name) for name in row.__struct_fields__ if name not in _BOOKKEEPING]


def _clashes(
    snapshot: Snapshot, table: str, row: Any, source: str, conflicts: list[RowKey]
) -> bool:
    """Whether the row conflicts with a local row that has a different key."""
    if table == "acl_roles":
        role = snapshot.acl_role_by_name(row.name)
        if role is None or role.id == row.id:
            return False
        return snapshot.rows(COPIES).get((table, role.id)) != source
    if table == "acl_tokens":
        token = snapshot.acl_token_by_secret(row.secret_id)
        return token is not None and is_own(snapshot, (table, token.accessor_id))
    # The rule would grant permissions to the users of another identity provider.
    return table == "acl_binding_rules" and ("acl_auth_methods", row.auth_method) in conflicts


def entries(difference: Difference, source: str) -> Iterator[Replicate]:
    """Return the commands that resolve a difference. Deletions come first, because they revoke
    permissions and free names.
    """
    for start in range(0, len(difference.drop), ENTRY_KEYS):
        yield Replicate(source=source, dropped=difference.drop[start : start + ENTRY_KEYS])
    rows: dict[str, list[Any]] = {}
    size = 0
    for (table, _), row in difference.put:
        rows.setdefault(table, []).append(row)
        size += len(msgspec.msgpack.encode(row))
        if size >= ENTRY_BYTES:
            yield Replicate(source=source, rows=SharedRows(**rows))
            rows, size = {}, 0
    if rows:
        yield Replicate(source=source, rows=SharedRows(**rows))
