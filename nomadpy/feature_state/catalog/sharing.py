"""Which namespaces a caller's flat Consul names and keys resolve in."""

from nomadpy.models.access.namespace import EVERYONE, Namespace
from nomadpy.state import schema
from nomadpy.state.engine.table import selected
from nomadpy.state.engine.watch import Key
from nomadpy.state.reads import Reads

WATCH: Key = ("by", schema.NAMESPACES.name, "shared", True)
"""Fires when the result of `visible_namespaces` may have changed."""


def visible_namespaces(reads: Reads, namespace: str) -> list[str]:
    """Return `namespace`, followed by the namespaces that are shared with it, oldest first."""
    shared = [
        other.name
        for other in shared_namespaces(reads)
        if other.name != namespace and is_shared_with(other, namespace)
    ]
    return [namespace, *shared]


def shared_namespaces(reads: Reads) -> list[Namespace]:
    """Return the namespaces that are shared with any other, oldest first."""
    rows = selected(reads.rows(schema.NAMESPACES), "shared", True)
    return sorted(rows, key=lambda row: (row.create_index, row.name))


def is_shared_with(owner: Namespace, reader: str) -> bool:
    """Return whether the operator shared `owner` with the namespace `reader`."""
    names = owner.shared_with or ()
    return EVERYONE in names or reader in names
