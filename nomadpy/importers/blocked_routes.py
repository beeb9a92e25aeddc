"""Keep the requests of a route that cannot be imported away from the routes that can."""

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from nomadpy.importers.model import Endpoint, Ingress
from nomadpy.importers.source import Field
from nomadpy.models.network import ingress
from nomadpy.models.network.middleware import REFUSE_ALL
from nomadpy.server.networking.ingress.blocked import BlockedPrefix, ServedPrefixes, on_hosts


class BlockedRoute(NamedTuple):
    """A route that is not imported.

    application: the endpoints of the workloads that it led to. targets: returns those that should declare its paths, so that
    the same job still has them once the route is repaired. is_redundant_on: the endpoints that can serve its requests instead.
    """

    origin: Field
    prefixes: Sequence[BlockedPrefix]
    application: Sequence[Endpoint]
    targets: Callable[[], Sequence[Endpoint]]
    is_redundant_on: Sequence[Endpoint] = ()


def refuse_blocked(blocked_routes: Sequence[BlockedRoute], endpoints: Sequence[Endpoint]) -> None:
    """Add routes that refuse what the blocked ones matched, wherever a route of `endpoints` would serve it."""
    for blocked in blocked_routes:
        for endpoint in blocked.application:
            endpoint.routes = [
                part for route in endpoint.routes for part in _overridden(route, blocked)
            ]
    owners: dict[str, list[Endpoint]] = {}
    for endpoint in endpoints:
        for prefix in _served(endpoint):
            owners.setdefault(prefix, []).append(endpoint)
    served, refused = ServedPrefixes(owners), set(owners)
    for blocked in blocked_routes:
        hosts = {host for end in blocked.application for r in end.routes for host in r.host_names}
        prefixes = {
            prefix for entry in blocked.prefixes for prefix in on_hosts(entry.prefix, hosts)
        }
        for prefix in sorted(prefixes):
            route = _refusing(prefix)
            [claim] = _prefixes(route)
            holders = owners.get(served.fallback(claim), ())
            if claim not in refused and any(end not in blocked.is_redundant_on for end in holders):
                refused.add(claim)
                _report(blocked, prefix)
                for endpoint in blocked.targets() or holders:
                    endpoint.routes.append(route)


def _overridden(route: Ingress, blocked: BlockedRoute) -> Iterator[Ingress]:
    """Yield a route, closed on the hosts where the blocked one may have taken precedence."""
    overridden = [
        prefix
        for prefix in _prefixes(route)
        if not route.is_restricted and any(entry.overrides(prefix) for entry in blocked.prefixes)
    ]
    for prefix in overridden:
        _report(blocked, prefix)
    closed = tuple(dict.fromkeys(prefix.partition("/")[0] for prefix in overridden))
    if remaining := tuple(host for host in route.host_names if host not in closed):
        yield route._replace(host_names=remaining)
    if closed:
        yield route._replace(host_names=closed, middleware=(REFUSE_ALL,))


def _refusing(prefix: str) -> Ingress:
    host, _, rest = prefix.partition("/")
    route, path = Ingress((host,), redirect=False, middleware=(REFUSE_ALL,)), f"/{rest}"
    if path.endswith(ingress.EXACT):
        return route._replace(exact_paths=(path.removesuffix(ingress.EXACT),))
    return route._replace(paths=(path,), matches_partial_segments=not path.endswith("/"))


def _report(blocked: BlockedRoute, prefix: str) -> None:
    blocked.origin.differs(
        f"requests for {prefix.removesuffix(ingress.EXACT)} are refused, because another route would serve them"
    )


def _served(endpoint: Endpoint) -> list[str]:
    return [prefix for route in endpoint.routes for prefix in _prefixes(route)]


def _prefixes(route: Ingress) -> list[str]:
    return ingress.Ingress(
        host_names=list(route.host_names),
        paths=list(route.paths),
        exact_paths=list(route.exact_paths),
    ).prefixes
