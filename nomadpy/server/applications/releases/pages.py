"""Choose the pages with which a service's instances are checked, and find where an instance serves them. Pure."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from urllib.parse import urlsplit

from msgspec.structs import replace

from nomadpy.feature_state.network.alloc_endpoints import endpoint_of
from nomadpy.feature_state.network.proxied_services import at_own_port
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.exclusive_resources import ports_of
from nomadpy.models.jobs.job import Job, all_services
from nomadpy.models.jobs.service import PASSING_STATUSES, Service
from nomadpy.models.network.ingress import EXACT, Route
from nomadpy.models.network.request_paths import is_asset
from nomadpy.models.network.requests import ServiceRequests
from nomadpy.models.network.service_tags import gated_ports
from nomadpy.models.stacks.calls import PageTarget
from nomadpy.models.stacks.ports import scheme_of
from nomadpy.models.stacks.trial import Page
from nomadpy.state.reads import Reads

_MAX_CANDIDATES = 60
"""For each job. Most are on closed ports, and cost no request."""
_USUAL_PORTS = (80, 3000, 4000, 5000, 8000, 8080, 8888)
"""The job of a service that has a health check and is reached only by name does not record its ports."""
_BUSY_PAGES = 5
_BUSY_REQUESTS = 20
"""A path that is requested less often may be a trigger, such as that of a cron service, and not a page."""
_HOSTS = 2


def busy_pages(services: Iterable[ServiceRequests]) -> list[str]:
    """Return the pages that visitors request most, each as its host name and path.

    Paths with an ID or a token are left out, because such a link can be private or work only once.
    """
    paths = [
        path
        for service in services
        for path in service.busiest_paths
        if path.method == "GET" and path.requests >= _BUSY_REQUESTS
        if path.example == path.path and not is_asset(path.path) and "*" not in path.host
    ]
    paths.sort(key=lambda path: -path.requests)
    return [f"{path.host}{path.path}" for path in paths]


def pages_of(job: Job, routes: Sequence[Route], busy: Sequence[str]) -> list[Page]:
    """Return the pages that a job may serve. routes: those of its whole stack."""
    own = [route for route in routes if job.id in route.jobs]
    pages = [page for route in own for page in _routed_pages(route, routes, busy)]
    services = _services(job)
    routed = {route.service for route in own}
    covered_ports = {service.port_label for service in services if service.name in routed}
    for service in services:
        if service.port_label not in covered_ports and _may_serve_http(service):
            covered_ports.add(service.port_label)
            pages += _port_pages(job, service, busy)
    if not covered_ports:
        pages += _named_pages(job, services, busy)
    # Every service's front page comes first.
    pages.sort(key=lambda page: page.path != "/")
    return list(with_current_routes(pages[:_MAX_CANDIDATES], job, routes))


def with_current_routes(
    pages: Iterable[Page], job: Job, routes: Sequence[Route]
) -> dict[Page, Page]:
    """Return the pages that this version of a job still has, each with the page that its old instances serve.

    A service behind the project's own proxy may get any of the stack's host names, which a release can change.
    """
    names = {service.name for service in _services(job)}
    hosts = (host for route in routes for host in route.hosts if "*" not in host)
    public_hosts = list(dict.fromkeys(hosts))[:_HOSTS]
    current = {}
    for page in pages:
        if page.url:
            route = _route_for(page.url.partition("://")[2], routes)
            if route and job.id in route.jobs and _is_plain(route):
                current[replace(page, service=route.service, uses_tls=route.https)] = page
        elif page.service in names:
            current[replace(page, hosts=tuple(dict.fromkeys([*public_hosts, *page.hosts])))] = page
    return current


def moved_urls(
    served: Collection[str], checked: Collection[str], current: Collection[str]
) -> list[str]:
    """Return a stack's URL under a new host name, if that replaces one that worked and nothing else has changed."""
    gone = [url for url in checked if url not in current]
    added = [url for url in current if url not in checked]
    if len(gone) != 1 or len(added) != 1 or gone[0] not in served:
        return []
    return added if urlsplit(gone[0]).path == urlsplit(added[0]).path else []


def targets_of(reads: Reads, alloc: Allocation, pages: Iterable[Page]) -> list[PageTarget]:
    """Return where an instance serves each page whose service passes its checks.

    A job can register any address, so only those that the cluster has assigned to the instance are used.
    """
    host_ports = {(address, port) for address, port, *_ in ports_of(alloc)}
    network = endpoint_of(reads, alloc.id) or alloc.network_status
    rows = {
        row.service_name: row
        for row in reads.services_by_alloc(alloc.id)
        if row.status in PASSING_STATUSES
    }
    own_address = network.address if network else ""
    targets = []
    for page in (page for page in pages if page.service in rows):
        if page.port:
            place = (own_address, page.port)
        elif row := at_own_port(reads, rows[page.service], meshed=False):
            place = (row.address, row.port)
        else:
            continue
        if all(place) and (place in host_ports or place[0] == own_address):
            targets.append(PageTarget(page=page, address=place[0], port=place[1]))
    return targets


def has_whole_host(page: Page, routes: Iterable[Route]) -> bool:
    """Whether the ingress passes all paths of a page's host name to its service, unchanged."""
    host = urlsplit(page.url).hostname
    sharing = [route for route in routes if host in route.hosts]
    return bool(sharing) and all(
        route.service == page.service and not route.strip_path and f"{host}/" in route.prefixes
        for route in sharing
    )


def _routed_pages(route: Route, routes: Sequence[Route], busy: Sequence[str]) -> Iterator[Page]:
    roots = [prefix.removesuffix(EXACT) for prefix in route.prefixes if prefix[0] not in "*/"]
    own = [location for location in busy if _route_for(location, routes) is route]
    scheme = "http" if route.certificate is None else "https"
    for location in dict.fromkeys([*roots[:_HOSTS], *own[:_BUSY_PAGES]]):
        host, slash, rest = location.partition("/")
        path = slash + rest
        if route.strip_path:
            prefix = _longest_prefix(location, route).removesuffix(EXACT)
            path = "/" + location.removeprefix(prefix.rstrip("/")).lstrip("/")
        yield Page(service=route.service, path=path, hosts=(host,), url=f"{scheme}://{location}")


def _port_pages(job: Job, service: Service, busy: Sequence[str]) -> Iterator[Page]:
    """A published port is what visitors use. Nothing is known about the requests to any other."""
    proxy = service.proxy
    is_published = proxy is not None and proxy.publish
    hosts: tuple[str, ...]
    if proxy and is_published:
        hosts = (f"localhost:{proxy.port}",)
    else:
        # A Compose service's group has the name that other services call it by.
        hosts = tuple(group.name for group in job.task_groups or ())
    yield Page(service=service.name, hosts=hosts, may_be_unused=not is_published)
    paths = dict.fromkeys("/" + location.partition("/")[2] for location in busy)
    for path in [path for path in paths if path != "/"][:_BUSY_PAGES]:
        yield Page(service=service.name, path=path, hosts=hosts, may_be_unused=True)


def _named_pages(job: Job, services: Sequence[Service], busy: Sequence[str]) -> Iterator[Page]:
    """In the cluster network, other services reach every port of a service by its name."""
    for service in [service for service in services if not service.port_label][:1]:
        for port in gated_ports(service.tags) or _USUAL_PORTS:
            if scheme_of(str(port)) == "http":
                yield from (replace(page, port=port) for page in _port_pages(job, service, busy))


def _route_for(location: str, routes: Sequence[Route]) -> Route | None:
    """Return the route with the longest prefix of a host name and path."""
    route = max(routes, key=lambda route: len(_longest_prefix(location, route)), default=None)
    return route if route and _longest_prefix(location, route) else None


def _longest_prefix(location: str, route: Route) -> str:
    matching = (prefix for prefix in route.prefixes if f"{location}{EXACT}".startswith(prefix))
    return max(matching, key=len, default="")


def _is_plain(route: Route) -> bool:
    """Whether a direct request is like a routed one. A middleware can add headers that the service needs."""
    return not (route.middleware or route.http2)


def _may_serve_http(service: Service) -> bool:
    is_udp = service.name.endswith("-udp") or bool(
        service.proxy and service.proxy.protocol == "udp"
    )
    is_http = scheme_of(service.port_label.removeprefix("p")) == "http"
    return bool(service.port_label) and is_http and not is_udp


def _services(job: Job) -> list[Service]:
    return [service for group in job.task_groups or () for service in all_services(group)]
