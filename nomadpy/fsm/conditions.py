"""Check-and-set for any command: an entry can name the version of the row that its writer saw."""

from typing import Any

import msgspec

from nomadpy.runtime.errors import ConflictError
from nomadpy.state.engine.snapshot import Snapshot

CONDITIONS_FORMAT = 16


class Condition(msgspec.Struct, frozen=True, kw_only=True):
    """The modify index that a row must have, which is 0 if the row must not exist."""

    table: str
    key: tuple[str, ...]
    """The parts of the row's key. Without any, the index is that of the whole table."""
    index: int


def modify_index(row: Any) -> int:
    """Return a row's version: 0 if there is no row, and 1 if it was stored before its table had versions."""
    return 0 if row is None else row.modify_index or 1


def violation(state: Snapshot, condition: Condition) -> ConflictError | None:
    """Return the error for a condition that is not met."""
    if condition.key:
        key = condition.key[0] if len(condition.key) == 1 else condition.key
        current = modify_index(state.tables[condition.table].get(key))
    else:
        current = state.table_index(condition.table)
    if current == condition.index:
        return None
    if not current:
        event = "deleted"
    elif condition.key and not condition.index:
        event = "created"
    else:
        event = "changed"
    return ConflictError(
        f"it was {event} after you read it: the index is {current}, not {condition.index}. Read it again, and then retry",
        subcode="stale-index",
    )
