"""Declare the tables of Consul's catalog."""

from nomadpy.models.consul.catalog import NameClaim, NodeEntry, Share
from nomadpy.state.engine.table import TableSpec

CATALOG_NODES: TableSpec[tuple[str, str], NodeEntry] = TableSpec(
    "catalog_nodes",
    key_type=tuple[str, str],
    row_type=NodeEntry,
    indexes={"namespace": lambda row: row.namespace, "name": lambda row: row.name.lower()},
)
"""By namespace and lowercase node name."""
NAME_CLAIMS: TableSpec[tuple[str, str], NameClaim] = TableSpec(
    "name_claims",
    key_type=tuple[str, str],
    row_type=NameClaim,
    indexes={"namespace": lambda row: row.namespace, "name": lambda row: row.name},
)
"""By namespace and lowercase service name."""
SHARES: TableSpec[str, Share] = TableSpec("shares", key_type=str, row_type=Share)
