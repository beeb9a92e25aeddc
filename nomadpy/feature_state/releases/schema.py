"""Declare the tables of stacks and their releases."""

from nomadpy.models.stacks.parts import ReleasePart
from nomadpy.models.stacks.release import StoredRelease
from nomadpy.models.stacks.stack import StoredStack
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

STACKS: TableSpec[tuple[str, str], StoredStack] = TableSpec(
    "stacks", key_type=tuple[str, str], row_type=StoredStack, first_index=1
)
"""By namespace and name."""

RELEASE_PARTS: TableSpec[tuple[str, int], ReleasePart] = TableSpec(
    "release_parts",
    key_type=tuple[str, int],
    row_type=ReleasePart,
    indexes={"write": lambda part: part.write_id},
    first_index=1,
)
"""By write ID and number. It is empty unless the leader is in the middle of a large step."""
