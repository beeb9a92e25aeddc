"""Tell the operator which locks a restore did not roll back, and which databases have to elect a primary."""

import json

from nomadpy.feature_state.kv import sessions
from nomadpy.feature_state.kv.restored_databases import knows_database
from nomadpy.feature_state.kv.schema import SESSIONS
from nomadpy.models.job_owner import owning_database
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import values

MAX_LISTED = 20
Lock = tuple[str, str, str]
"""A namespace, "key" or "variable", and a name."""


def warning(before: Snapshot, after: Snapshot) -> str:
    """Return the warning for a restore that turned `before` into `after`, or ""."""
    kept = _locked(before) & _locked(after)
    return "\n".join([*_kept_lines(sorted(kept)), *_database_lines(before, after, kept)])


def _database_lines(before: Snapshot, after: Snapshot, kept: set[Lock]) -> list[str]:
    """Without its lock, Patroni chooses a primary among the members that were in sync when the snapshot was saved."""
    return [
        f"Database {json.dumps(job.id)} in namespace {job.namespace} elects its primary by the snapshot's record "
        "of its members. If it has failed over since the snapshot, make sure that all of them are running."
        for job in after.jobs()
        if (database_id := owning_database(job))
        and not job.stop
        and not knows_database(before, job.namespace, database_id)
        and (job.namespace, "key", f"service/{database_id}/leader") not in kept
    ]


def _kept_lines(kept: list[Lock]) -> list[str]:
    if not kept:
        return []
    # Names are quoted, because keys can contain control characters.
    lines = [
        f"  {kind} {json.dumps(name)} in namespace {namespace}"
        for namespace, kind, name in kept[:MAX_LISTED]
    ]
    if len(kept) > MAX_LISTED:
        lines.append(f"  and {len(kept) - MAX_LISTED} more")
    return ["These are locked, so they kept their current holders and values:", *lines]


def _locked(state: Snapshot) -> set[Lock]:
    keys = {
        (entry.namespace, "key", entry.key)
        for session in values(state.rows(SESSIONS))
        for entry in sessions.held_by(state, (session.namespace, session.id))
    }
    return keys | {(row.namespace, "variable", row.path) for row in state.locked_variables()}
