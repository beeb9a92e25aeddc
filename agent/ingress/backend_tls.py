"""Close the routes whose CA certificates this node cannot load, since HAProxy would reject every team's configuration."""

import functools
import ssl

from nomadpy.models.network.ingress import Route, closed_route, is_valid_host


def with_usable_cas(routes: list[Route], problems: list[str]) -> list[Route]:
    """Return the routes to serve, and add a problem for each closed one."""
    usable = []
    for route in routes:
        if route.backend_ca and not (
            is_valid_host(route.backend_name) and _loads(route.backend_ca)
        ):
            problems.append(
                f"a route with an unusable backend_ca returns 503\n{route.namespace}/{route.service}"
            )
            usable.append(closed_route(route))
        else:
            usable.append(route)
    return usable


@functools.lru_cache(maxsize=256)
def _loads(pem: str) -> bool:
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=pem)
    except ssl.SSLError, TypeError, ValueError:
        return False
    return True
