"""Tell the operator which keys and variables a restore did not roll back because they are locked."""

from __future__ import annotations

import json

from nomadpy.state import schema
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import values
from nomadpy.state.kv import sessions
from nomadpy.state.tables.restored_locks import SINCE_FORMAT

MAX_LISTED = 20


def warning(before: Snapshot, after: Snapshot) -> str:
    """Return the warning for a restore that turned `before` into `after`, or ""."""
    if before.log_format() < SINCE_FORMAT:
        return ""
    kept = sorted(_locked(before) & _locked(after))
    if not kept:
        return ""
    # Names are quoted, because keys can contain control characters.
    lines = [
        f"  {kind} {json.dumps(name)} in namespace {namespace}"
        for namespace, kind, name in kept[:MAX_LISTED]
    ]
    if len(kept) > MAX_LISTED:
        lines.append(f"  and {len(kept) - MAX_LISTED} more")
    return "\n".join(["These are locked, so they kept their current holders and values:", *lines])


def _locked(state: Snapshot) -> set[tuple[str, str, str]]:
    keys = {
        (entry.namespace, "key", entry.key)
        for session in values(state.rows(schema.SESSIONS))
        for entry in sessions.held_by(state, (session.namespace, session.id))
    }
    return keys | {(row.namespace, "variable", row.path) for row in state.locked_variables()}
