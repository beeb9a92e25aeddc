"""Decide which rows a caller can see in lists and searches. For events, see events/view.py.

Rows are filtered before pagination, so hidden rows do not result in short pages.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol, TypeVar

import msgspec

from nomadpy.acl.permissions import Rights
from nomadpy.models.envelope import ALL_NAMESPACES, QueryOptions
from nomadpy.rpc.authorization import Needs, granted
from nomadpy.rpc.dispatch import CallContext
from nomadpy.state.engine.ordered import Span


class InNamespace(Protocol):
    """A row that belongs to a namespace."""

    @property
    def namespace(self) -> str:
        """Its name."""
        ...


class Named(Protocol):
    """A row that is its own ACL scope: a namespace or a node pool."""

    @property
    def name(self) -> str:
        """Its name."""
        ...


EVERYWHERE = QueryOptions(namespace=ALL_NAMESPACES)
"""For lists that do not ask for a namespace."""

_VARIABLES: Needs = ("variables:list",)

T = TypeVar("T", bound=InNamespace)
N = TypeVar("N", bound=Named)


class Visible(msgspec.Struct, frozen=True):
    """The rows that the caller can read in one namespace, or in all of them (None).

    `permits` tests one row; None allows every row.
    """

    namespace: str | None
    permits: Callable[[Any], bool] | None = None

    def select(self, read: Callable[[str | None], Span[T]]) -> Span[T]:
        """The visible rows of a table that is ordered by namespace.

        read: yields the rows of one namespace, or all rows for None. The rows of other namespaces are not touched.
        """
        rows = read(self.namespace)
        return rows if self.permits is None else rows.where(self.permits)

    def shows(self, row: InNamespace) -> bool:
        """Whether this row is one of them."""
        return self.namespace in (None, row.namespace) and (
            self.permits is None or self.permits(row)
        )

    def filter(self, rows: Span[T]) -> Span[T]:
        """The visible ones of `rows`, in their order."""
        if self.namespace is not None:
            rows = rows.where(lambda row: row.namespace == self.namespace)
        return rows if self.permits is None else rows.where(self.permits)


def visible_to(context: CallContext, options: QueryOptions, *needs: Any) -> Visible:
    """What a read with these options shows to its caller.

    needs: the capabilities of which one suffices for a row; without any, those of the method.
    """
    rights, needs = context.principal.rights, needs or context.needs
    if options.namespace == ALL_NAMESPACES:
        return Visible(None, _permits(rights, needs))
    if needs != _VARIABLES and granted(needs, rights, options.namespace):
        return Visible(options.namespace)
    return Visible(options.namespace, _permits(rights, needs))


def visible_namespaces(context: CallContext, rows: Span[N]) -> Span[N]:
    """The namespaces in which the caller has any capability."""
    rights = context.principal.rights
    return rows if rights.management else rows.where(lambda row: rights.sees_namespace(row.name))


def visible_pools(context: CallContext, rows: Span[N]) -> Span[N]:
    """The node pools that the caller may read."""
    rights = context.principal.rights
    if rights.management:
        return rows
    return rows.where(lambda row: rights.allows("node_pool:read", row.name))


def _permits(rights: Rights, needs: Needs) -> Callable[[Any], bool] | None:
    if rights.management:
        return None
    if needs == _VARIABLES:
        return lambda row: rights.allows_variable(row.namespace, row.path, "list")
    return lambda row: granted(needs, rights, row.namespace)
