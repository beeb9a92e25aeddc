"""Decide which rows a caller can see in lists and searches. For events, see events/view.py.

Rows are filtered before pagination, so hidden rows do not result in short pages.
"""

from collections.abc import Callable
from typing import Any, Protocol

import msgspec

from nomadpy.acl.permissions import Rights
from nomadpy.models.envelope import ALL_NAMESPACES, QueryOptions
from nomadpy.models.nodes.node import Node
from nomadpy.models.nodes.volume_backup import COPY_ATTRIBUTE, copies_on
from nomadpy.rpc.authorization import Needs, granted
from nomadpy.rpc.denials import without_denied_runs
from nomadpy.rpc.dispatch import CallContext
from nomadpy.state.engine.ordered import Span
from nomadpy.state.reads import Reads


class InNamespace(Protocol):
    """A row that belongs to a namespace."""

    @property
    def namespace(self) -> str:
        """The row's namespace."""
        ...


class Named(Protocol):
    """A row that is its own ACL scope: a namespace or a node pool."""

    @property
    def name(self) -> str:
        """The row's name."""
        ...


EVERYWHERE = QueryOptions(namespace=ALL_NAMESPACES)
"""Options for lists that span all namespaces."""

_VARIABLES: Needs = ("variables:list",)


class Visible(msgspec.Struct, frozen=True):
    """The rows that the caller can read in one namespace, or in all of them (None).

    `permits` tests one row; None allows every row.
    """

    namespace: str | None
    permits: Callable[[Any], bool] | None = None

    def select[T: InNamespace](self, read: Callable[[str | None], Span[T]]) -> Span[T]:
        """The visible rows of a table that is ordered by namespace.

        read: yields the rows of one namespace, or all rows for None. The rows of other namespaces are not touched.
        """
        rows = read(self.namespace)
        return rows if self.permits is None else rows.where(self.permits)

    def shows(self, row: InNamespace) -> bool:
        """Whether the row is visible."""
        return self.namespace in (None, row.namespace) and (
            self.permits is None or self.permits(row)
        )

    def filter[T: InNamespace](self, rows: Span[T]) -> Span[T]:
        """Return the visible rows, in order."""
        if self.namespace is not None:
            rows = rows.where(lambda row: row.namespace == self.namespace)
        return rows if self.permits is None else rows.where(self.permits)


def visible_to(context: CallContext, options: QueryOptions, *needs: Any) -> Visible:
    """Return the rows that the caller can see with these options.

    needs: any one of these capabilities makes a row visible. Defaults to the method's.
    """
    permissions, needs = context.principal.rights, needs or context.needs
    namespace = None if options.namespace == ALL_NAMESPACES else options.namespace
    sees_all = (
        namespace is not None and needs != _VARIABLES and granted(needs, permissions, namespace)
    )
    permits = None if sees_all else _permits(permissions, needs)
    return Visible(namespace, without_denied_runs(permissions, permits))


def visible_namespaces[N: Named](context: CallContext, rows: Span[N]) -> Span[N]:
    """The namespaces in which the caller has any capability."""
    permissions = context.principal.rights
    return (
        rows
        if permissions.management
        else rows.where(lambda row: permissions.sees_namespace(row.name))
    )


def visible_pools[N: Named](context: CallContext, rows: Span[N]) -> Span[N]:
    """The node pools that the caller may read."""
    permissions = context.principal.rights
    if permissions.management:
        return rows
    return rows.where(lambda row: permissions.allows("node_pool:read", row.name))


def visible_node(permissions: Rights, reads: Reads, node: Node) -> Node:
    """Return the node without the dynamic volumes and copies of namespaces that the caller cannot see."""
    if permissions.management:
        return node
    sees, offered = permissions.sees_namespace, node.host_volumes or {}
    own = {volume.id for volume in reads.host_volumes_by_node(node.id) if sees(volume.namespace)}
    volumes = {key: volume for key, volume in offered.items() if not volume.id or volume.id in own}
    hidden = tuple(COPY_ATTRIBUTE.format(c.id) for c in copies_on(node) if not sees(c.namespace))
    if not hidden and volumes == offered:
        return node
    attributes = {k: v for k, v in (node.attributes or {}).items() if not k.endswith(hidden)}
    return msgspec.structs.replace(node, host_volumes=volumes or None, attributes=attributes)


def _permits(permissions: Rights, needs: Needs) -> Callable[[Any], bool] | None:
    if permissions.management:
        return None
    if needs == _VARIABLES:
        return lambda row: permissions.allows_variable(row.namespace, row.path, "list")
    return lambda row: granted(needs, permissions, row.namespace)
