"""Limit the size of uploads that do not declare their length.

Only a Lua filter can count a body while it streams, and HAProxy 2.6 is not safe with a filter and a Lua action on the same stream.
So these requests first pass through a backend that has only the filter, and then enter the routing again as a new stream.
"""

from collections.abc import Iterator
from pathlib import Path

from nomadpy.models.network.ingress import Route

COUNTED = "counted"
"""The frontend for requests that have passed the filter."""
_COUNTER = "body-counter"


def script() -> str:
    """Return the filter's source."""
    return Path(__file__).with_name("body_limit.lua").read_text()


def limit_bytes(route: Route) -> int:
    """Return the lowest of a route's limits, or 0 if it has none."""
    limits = (route.max_body_mb * 2**20, *(block.max_body_bytes for block in route.middleware))
    return min(filter(None, limits), default=0)


def detour(limit: str) -> Iterator[str]:
    """Yield the frontend rules that send uploads to the filter. limit: an expression for the route's `limit_bytes`."""
    undeclared = "!METH_GET !{ req.hdr(content-length) -m found }"
    yield f"http-request set-var(txn.body_limit) {limit},add(0) if {undeclared}"
    yield f"use_backend {_COUNTER} if {{ var(txn.body_limit) -m int gt 0 }}"


def sections() -> Iterator[str]:
    """Yield the filter's backend, and the start of the frontend behind it. The route's own timeouts apply."""
    yield from (f"backend {_COUNTER}", "filter lua.body_limit", "option abortonclose")
    # See single_delivery.py.
    yield "option http-server-close"
    # HAProxy answers a filter's error with 400.
    yield 'http-error status 400 content-type text/plain string "The request body is too large or incomplete.\\n"'
    yield "http-after-response set-status 413 if { var(txn.too_large) -m found }"
    # The frontend behind the filter logs the request under its route.
    yield "http-response set-log-level silent"
    yield "server next unix@counted.sock send-proxy"
    yield from (f"frontend {COUNTED}", "timeout client 24d")
    yield "bind unix@counted.sock mode 666 accept-proxy"
