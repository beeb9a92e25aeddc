"""Calls between clients and servers for network policy and virtual addresses."""

from nomadpy.models.calls.base import Call
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.network.perimeter import Perimeter
from nomadpy.models.network.policy import AllocEndpoint, ClosedPorts


class AddressBindRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Reports an allocation's address before its tasks start."""

    node_id: str
    secret_id: str
    alloc_id: str
    address: str


class EndpointsRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A blocking query for the endpoints that a node needs. `since` and the marks are from the previous reply.

    closed_mark: None from a client that does not enforce closed ports.
    """

    node_id: str
    secret_id: str
    since: int = 0
    mark: str = ""
    options: QueryOptions = QueryOptions()
    closed_mark: str | None = None


class EndpointChanges(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The changes up to `index`. If `complete`, `changed` replaces everything that the node knows.

    mark: identifies the selection of endpoints. removed: addresses. isolated: the cluster's `isolate_namespaces`.
    closed: None if unchanged. closed_mark: its digest, or "" without `strict_network_policy`.
    holdable: the virtual addresses in `changed` whose services have FALLBACK_TAG.
    """

    index: int = 0
    mark: str = ""
    complete: bool = False
    isolated: bool = False
    changed: list[AllocEndpoint] = []
    removed: list[str] = []
    closed: list[ClosedPorts] | None = None
    closed_mark: str = ""
    holdable: list[str] = []


class PerimeterRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A blocking query for the ports that a node must close. `mark` is from the previous reply."""

    node_id: str
    secret_id: str
    mark: str = ""
    options: QueryOptions = QueryOptions()


class PerimeterReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A node's perimeter at `index`. mark: its digest."""

    index: int
    mark: str
    perimeter: Perimeter
