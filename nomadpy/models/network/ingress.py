"""The `ingress` block of a service, and the routes that the servers build from it."""

import re

import msgspec

from nomadpy.models.base import Duration, Wire
from nomadpy.models.network.middleware import Middleware
from nomadpy.models.nodes.proxy import ProxiedInstance, reachable_instances

HAPROXY_ATTRIBUTE = "ingress.haproxy.version"
"""The node attribute that is set if the node can serve routes."""
POOL_META = "nomadpy_ingress"
"""With "true" in a node pool's metadata, the hosts that joined with its token serve routes, and get every site's key."""
EXCLUDED_ATTRIBUTE = "ingress.excluded"
"""The node attribute that is set if the node serves no routes because its pool lacks POOL_META."""
FLOATING_ATTRIBUTE = "unique.ingress.floating_ip"
"""`FLOATING_IP STATE via OWN_ADDRESS`, where the state is active, standby or stopped."""
PROBLEMS_ATTRIBUTE = "unique.ingress.problems"
ANY_HOST = "*"
"""The host of a tag that names none. It matches only host names that no other route has."""
TRAEFIK_PREFIX, FABIO_PREFIX = "traefik.", "urlprefix-"
DEFAULT_TIMEOUT_S = 60.0
DEFAULT_IDLE_TIMEOUT_S = 3600.0
LONGEST_TIMEOUT_S = 86_400.0
EXACT = "/?"
"""The suffix that makes a prefix match exactly one path. Paths never contain a question mark."""
PARTIAL_SEGMENTS_TAG = "nomadpy.ingress.partial-segments"
"""The service tag that makes /admin in its `ingress` block also match /admin.php, as in Traefik."""
UNVERIFIED_BACKEND_TAG = "nomadpy.ingress.unverified-backend"
"""The service tag that allows `protocol = "https"` without `backend_ca`."""
MAX_PREFIXES = 500
"""The maximum number of host name and path combinations per service."""

_LABEL = r"[a-z0-9_](?:[a-z0-9_-]{0,61}[a-z0-9_])?"
_HOST = re.compile(rf"(?:\*\.{_LABEL}\.)?(?:{_LABEL}\.)*{_LABEL}", re.IGNORECASE | re.ASCII)
_PATH = re.compile(r"/[A-Za-z0-9._~/@:+=,%-]{0,255}")


class Ingress(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """HTTP routing to a service from every node. This is an extension to Nomad's service block.

    - paths: prefixes that match whole segments. None matches every path, unless there are `exact_paths`.
    - certificate: "acme", "cluster" or an uploaded certificate's name. "" is ACME if the servers have it, else the cluster CA.
    - redirect: redirect plain HTTP to HTTPS, unless false.
    - timeout: how long a request may go without data. idle_timeout: the same for WebSockets.
    - protocol: what the instances speak: https, or http, http2 or grpc without TLS.
    - canary_percent: the canaries' share of requests. None treats them like other instances.
    - canary_max_error_percent: fail the deployment if more of the canaries' requests fail.
    - backend_ca: the PEM certificates that an https instance's must chain to. backend_name: the name that it must have, by
      default the first host name.
    """

    host_names: list[str] | None = None
    paths: list[str] | None = None
    strip_path: bool = False
    certificate: str = ""
    redirect: bool | None = None
    timeout: Duration | None = None
    idle_timeout: Duration | None = None
    max_body_mb: int = msgspec.field(default=0, name="MaxBodyMB")
    sticky: bool = False
    protocol: str = ""
    canary_percent: int | None = None
    canary_max_error_percent: int | None = None
    exact_paths: list[str] | None = None
    middleware: list[Middleware] | None = None
    backend_ca: str | None = msgspec.field(default=None, name="BackendCA")
    backend_name: str | None = None

    @property
    def verified_name(self) -> str:
        """The name that the instances' certificates must have, or "" if they are not verified."""
        return (self.backend_name or next(iter(self.hosts), "")).lower() if self.backend_ca else ""

    @property
    def hosts(self) -> list[str]:
        """The distinct host names, in lowercase."""
        return list(dict.fromkeys(name.lower() for name in self.host_names or ()))

    @property
    def prefixes(self) -> list[str]:
        """Every combination of host name and path, as in Route."""
        paths = [f"{path.rstrip('/')}/" for path in self.paths or ()]
        paths += [path + EXACT for path in self.exact_paths or ()]
        return [host + path for host in self.hosts for path in dict.fromkeys(paths or ["/"])]


class Route(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Requests that go to one service with the same settings. `number` tells a service's routes apart.

    prefixes: a host followed by a path, such as `example.org/api/`. The longest one that starts the request's host and path,
    with EXACT appended, wins. source: ingress, traefik or fabio. certificate: None for a route that needs no certificate.
    problem: why the route is blocked; nodes get a closed route in its place. is_closed: it is unusable, so nodes
    respond with 503. auth_instances: the instances of each forward auth service.
    """

    namespace: str = ""
    service: str = ""
    number: int = 0
    source: str = "ingress"
    jobs: tuple[str, ...] = ()
    prefixes: tuple[str, ...] = ()
    strip_path: bool = False
    certificate: str | None = None
    redirect: bool = False
    timeout_s: float = DEFAULT_TIMEOUT_S
    idle_timeout_s: float = DEFAULT_IDLE_TIMEOUT_S
    max_body_mb: int = 0
    sticky: bool = False
    http2: bool = False
    canary_percent: int | None = None
    problem: str = ""
    instances: tuple[ProxiedInstance, ...] = ()
    https: bool = False
    middleware: tuple[Middleware, ...] = ()
    is_closed: bool = False
    auth_instances: tuple[tuple[str, tuple[ProxiedInstance, ...]], ...] = ()
    backend_ca: str = ""
    backend_name: str = ""

    @property
    def is_restricted(self) -> bool:
        """Whether its middleware may control who has access."""
        return self.is_closed or any(block.may_restrict for block in self.middleware)

    @property
    def hosts(self) -> list[str]:
        """The distinct hosts in the route's prefixes."""
        return list(dict.fromkeys(prefix.partition("/")[0] for prefix in self.prefixes))


class RouteInstance(Wire, frozen=True, kw_only=True):
    """A healthy instance of a route, in API responses."""

    alloc_id: str
    node_id: str
    address: str
    port: int
    canary: bool


class IngressRoute(Wire, frozen=True, kw_only=True):
    """A route in API responses. `status` is ready, blocked, "no instances" or "auth down". middleware: the names that it uses."""

    namespace: str
    service: str
    source: str
    jobs: list[str]
    prefixes: list[str]
    status: str
    problems: list[str]
    instances: list[RouteInstance]
    middleware: list[str] = msgspec.field(default_factory=list)


def reachable_route(route: Route, node_id: str, in_cluster_network: bool) -> Route:
    """Return a route with only the instances that a node can reach, each at an address that is valid there."""
    instances = reachable_instances(list(route.instances), node_id, in_cluster_network)
    auth = tuple(
        (service, tuple(reachable_instances(list(service_instances), node_id, in_cluster_network)))
        for service, service_instances in route.auth_instances
    )
    return msgspec.structs.replace(route, instances=tuple(instances), auth_instances=auth)


def closed_route(route: Route) -> Route:
    """Return a route that matches the same requests, and responds with 503."""
    return msgspec.structs.replace(route, instances=(), backend_ca="", is_closed=True)


def without_middleware_support(routes: list[Route]) -> list[Route]:
    """Return the table for a node that would ignore middleware: no instances for such routes, or for ways around them."""
    restricted = [route for route in routes if route.is_restricted]
    hosts = {host for route in restricted for host in route.hosts}
    jobs = {(route.namespace, job) for route in restricted for job in route.jobs}
    return [
        # Only a route whose source is "ingress" falls back to the built-in proxy.
        Route(
            namespace=route.namespace,
            service=route.service,
            number=route.number,
            prefixes=route.prefixes,
            source="closed",
        )
        if route.middleware
        or route.https
        or not hosts.isdisjoint(route.hosts)
        or any((route.namespace, job) in jobs for job in route.jobs)
        else route
        for route in routes
    ]


def is_valid_host(name: str) -> bool:
    """Whether `name` is a DNS name, or a wildcard for one label below a domain of at least two labels."""
    return len(name) <= 253 and bool(_HOST.fullmatch(name))


def is_valid_path(path: str) -> bool:
    """Whether `path` can be a route's prefix."""
    return bool(_PATH.fullmatch(path)) and "//" not in path and ".." not in path.split("/")


def has_routing_tags(tags: list[str] | None) -> bool:
    """Whether a service has tags for Traefik or Fabio."""
    return any(tag.startswith((TRAEFIK_PREFIX, FABIO_PREFIX)) for tag in tags or ())


class FloatingPeer(msgspec.Struct, frozen=True, kw_only=True):
    """A node that shares a floating IP. address: its own. available: whether it can take over from a draining node."""

    floating_ip: str
    address: str
    available: bool
