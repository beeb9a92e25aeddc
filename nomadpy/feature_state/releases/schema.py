"""Declare the tables of stacks and their releases."""

from nomadpy.models.stacks.release import StoredRelease
from nomadpy.state.engine.table import TableSpec

RELEASES: TableSpec[str, StoredRelease] = TableSpec(
    "releases",
    key_type=str,
    row_type=StoredRelease,
    indexes={
        "stack": lambda row: (
            None if row.release.is_scaling else (row.release.namespace, row.release.stack)
        ),
        "scaled": lambda row: (
            (row.release.namespace, row.release.stack) if row.release.is_scaling else None
        ),
        "active": lambda row: row.release.phase != "done" or None,
    },
    first_index=1,
)
