"""Calls from clients about services: registrations, traffic and proxy tables."""

from nomadpy.models.calls.base import Call
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.jobs.service import ReportedService
from nomadpy.models.network.ingress import FloatingPeer, Route
from nomadpy.models.nodes.proxy import LookupGrant, ProxiedService


class ServiceReport(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The service registrations of a node's allocations, by allocation ID. With `whole`, unlisted allocations have none."""

    node_id: str
    secret_id: str
    services: dict[str, list[ReportedService]]
    whole: bool = False


class ServiceReported(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The checksum of the node's registrations, as in NodeReply."""

    mark: str = ""


class CanaryTraffic(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A canary's most recent ingress requests at one node, and how many of them failed."""

    alloc_id: str
    requests: int = 0
    errors: int = 0


class IngressTraffic(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The part of a service's traffic that came through ingress. `latency_ms` is a mean.

    errors_per_s: 5xx responses. broken_per_s: the 4xx responses of pages that used to work.
    """

    requests_per_s: float = 0.0
    errors_per_s: float = 0.0
    latency_ms: float = 0.0
    canaries: tuple[CanaryTraffic, ...] = ()
    broken_per_s: float = 0.0
    stuck: int = 0
    """The requests that have waited unusually long for a response."""


class ServiceTraffic(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A service's traffic at one node's proxy and ingress since the last report.

    `connections` counts open connections, including those that are `waiting` for an instance.
    """

    namespace: str
    service: str
    requests_per_s: float = 0.0
    connections: int = 0
    waiting: int = 0
    ingress: IngressTraffic = IngressTraffic()


class TrafficReport(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The traffic of all active services at a node's proxy. It replaces the node's previous report."""

    node_id: str
    secret_id: str
    services: list[ServiceTraffic] = []


class ProxyTableRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A blocking query that returns when the proxy table's checksum differs from the given one."""

    node_id: str
    secret_id: str
    mark: str = ""
    options: QueryOptions = QueryOptions()
    supports_middleware: bool = False
    supports_backend_ca: bool = False


class ProxyTable(Call, frozen=True, kw_only=True, omit_defaults=True):
    """All services with a `proxy` block, and the ingress routes. `mark` is their checksum, and `lookups` is None unless lookups are restricted."""

    mark: str = ""
    services: list[ProxiedService] = []
    lookups: list[LookupGrant] | None = None
    routes: list[Route] = []
    drained_nodes: list[str] = []
    floating_peers: list[FloatingPeer] = []
    is_excluded: bool = False
    """This node may not serve ingress routes, so it gets none."""


class NameTable(Call, frozen=True, kw_only=True, omit_defaults=True):
    """All registered services, packed as in models/nodes/proxy.py. `packed` is empty if nothing changed since the given checksum."""

    mark: str = ""
    packed: bytes = b""
