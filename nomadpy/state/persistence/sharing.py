"""Prepare a snapshot for sharing, by removing the secrets of the cluster and of its users."""

from nomadpy.models.user_secrets import Redactor
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.persistence.archive import without_secrets


def shareable(snapshot: Snapshot) -> Snapshot:
    """Return the state without keys, tokens, or the values in jobs, runs and other objects that may be secret."""
    redactor, tables = Redactor(), {}
    for name, table in without_secrets(snapshot).tables.items():
        writer = table.writer()
        for key, row in table.items():
            if (redacted := redactor.redact(row)) != row:
                writer.put(key, redacted)
        tables[name] = writer.commit()
    return snapshot.with_tables(tables)
