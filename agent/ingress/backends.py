"""The names, weights and options of HAProxy's backends and servers. Pure.

A route's backend is `route:NAMESPACE:SERVICE:NUMBER`, and its servers are `ALLOC_ID:stable:HASH` or `ALLOC_ID:canary:HASH`.
"""

import functools
import hashlib
import re
import socket
from fractions import Fraction
from typing import NamedTuple

from nomadpy.models.network.ingress import Route

FILES = "files"
MAX_WEIGHT = 256
BUILTIN = "builtin"
"""The server that stands for the built-in proxy."""
CACHED = 2048
"""The size of each cache. Every change rebuilds the configuration of all routes, and most of them are as before."""
_HEALTH = "check inter 5m fastinter 1s downinter 1s rise 1 observe layer4 error-limit 2 on-error mark-down"
"""The servers run the real health checks. These only skip an unreachable instance until it accepts connections again."""
_POOL = "pool-max-conn -1 pool-purge-delay 100ms"
"""HAProxy 2.6 gives a server that is added at runtime no connection pool by default.

Half of the idle connections close after each delay, so they are gone before an instance's own timeout can race with a
request. That is 2 seconds in gunicorn, and 5 in Node.js.
"""


class Server(NamedTuple):
    """options: its address and keywords, other than the weight."""

    options: str
    weight: int


Servers = dict[tuple[str, str], Server]
"""By backend and server name."""


def digest(text: str, length: int = 16) -> str:
    """Return a hexadecimal digest for use in names."""
    return hashlib.sha256(text.encode()).hexdigest()[:length]


def backend_name(kind: str, *parts: object) -> str:
    """Join names with colons. A part that HAProxy would not accept in a name is replaced by its digest."""
    return ":".join((kind, *(_word(str(part)) for part in parts)))


_cached_name = functools.lru_cache(maxsize=CACHED)(backend_name)


def route_backend(route: Route) -> str:
    """Return the name of a route's backend."""
    return _cached_name("route", route.namespace, route.service, route.number)


def endpoint(address: str, port: int) -> str:
    """Return an address in HAProxy's syntax, or "" if it is not an IP address and a port."""
    family, prefix = (socket.AF_INET6, "ipv6") if ":" in address else (socket.AF_INET, "ipv4")
    try:
        text = socket.inet_ntop(family, socket.inet_pton(family, address))
    except OSError, ValueError:
        return ""
    return f"{prefix}@{text}:{port}" if 0 < port < 65536 else ""


_cached_endpoint = functools.lru_cache(maxsize=CACHED)(endpoint)


def servers_of(route: Route, more_options: str = "") -> Servers:
    """Return a route's servers. An instance whose address or role changes gets a new name."""
    usable = [
        (instance, address)
        for instance in route.instances
        if (address := _cached_endpoint(instance.address, instance.port))
    ]
    canaries = sum(instance.canary for instance, _ in usable)
    stable, canary = weights(route.canary_percent, len(usable) - canaries, canaries)
    backend, servers = route_backend(route), {}
    for instance, address in usable:
        options = f"{address} {_HEALTH} {_POOL}{protocol_options(route)}{more_options}"
        name = _server_name(instance.alloc_id, "canary" if instance.canary else "stable", options)
        servers[backend, name] = Server(options, canary if instance.canary else stable)
    return servers


@functools.lru_cache(maxsize=CACHED)
def _server_name(alloc_id: str, role: str, options: str) -> str:
    return f"{_word(alloc_id)}:{role}:{digest(options, 8)}"


def ca_file(route: Route) -> str:
    """Return the name of the file with a route's `backend_ca`."""
    return digest(route.backend_ca, 32)


def protocol_options(route: Route) -> str:
    """Return the server keywords for what a route's instances speak. Certificates rarely name an instance's address."""
    if route.backend_ca:
        name = _word(route.backend_name)
        return f" ssl verify required ca-file ../{FILES}/{ca_file(route)} verifyhost {name} sni str({name}) check-sni {name}"
    return " ssl verify none" if route.https else " proto h2" if route.http2 else ""


def unprotected_backends(loaded: list[Route], wanted: list[Route]) -> set[str]:
    """Return the backends through which a configuration for `loaded` may bypass the access rules of `wanted`."""
    enforced = {(route.prefixes, route.middleware, route.is_closed) for route in loaded}
    changed = [
        route
        for route in wanted
        if route.is_restricted
        and (route.prefixes, route.middleware, route.is_closed) not in enforced
    ]
    hosts = {host for route in changed for host in route.hosts}
    jobs = {(route.namespace, job) for route in changed for job in route.jobs}
    return {
        route_backend(route)
        for route in (*loaded, *wanted)
        if not hosts.isdisjoint(route.hosts)
        or any((route.namespace, job) in jobs for job in route.jobs)
    }


def auth_backends(routes: list[Route]) -> dict[str, Servers]:
    """Return the servers of each forward auth service, by backend."""
    services = {
        backend_name("auth", route.namespace, service): instances
        for route in routes
        for service, instances in route.auth_instances
    }
    return {
        backend: {
            (backend, name): server
            for (_, name), server in servers_of(Route(instances=instances)).items()
        }
        for backend, instances in services.items()
    }


def weights(canary_percent: int | None, stable: int, canaries: int) -> tuple[int, int]:
    """Return the weight of each stable instance and of each canary. If only one kind exists, it gets every request."""
    if canary_percent is None or not stable or not canaries:
        return 1, 1
    if canary_percent in (0, 100):
        return (0, 1) if canary_percent else (1, 0)
    ratio = Fraction(canary_percent * stable, (100 - canary_percent) * canaries)
    closest = max(min(ratio, 1 / ratio), Fraction(1, MAX_WEIGHT)).limit_denominator(MAX_WEIGHT)
    low, high = closest.as_integer_ratio()
    return (high, low) if ratio < 1 else (low, high)


def _word(text: str) -> str:
    return text if re.fullmatch(r"[A-Za-z0-9_.-]{1,128}", text) else digest(text)
