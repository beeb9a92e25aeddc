"""Make a dropped request that is not idempotent end in a 502, so that its client does not send it again. Pure.

If an instance closes a connection without a response, and HAProxy considers that connection reused, it assumes an expired
keep-alive. It then closes the client's connection silently, or resets the stream with REFUSED_STREAM. Both tell the client
that nothing was processed. No setting turns that off, so these requests get connections that do not count as reused:

- HAProxy 3 checks the connection to the instance. A unique pool name gives the request a new one.
- HAProxy 2.6 checks the client's connection, and counts every HTTP/2 stream as reused. So the request enters the routing again
  through an internal listener, as the first request of a new connection.

Reusing the instance's connection behind that listener would be two thirds faster. However, servers such as uWSGI close each
connection without announcing it, so about one POST in 150 would then get a 502 although nothing had failed.
"""

from collections.abc import Iterator

POOL_NAMES_SINCE = (3, 0)
POOL_OPTION = " pool-conn-name var(txn.pool)"
"""The server keyword that makes `unique_pool` take effect."""
NOT_IDEMPOTENT = "!{ method GET HEAD OPTIONS PUT DELETE TRACE }"
"""See RFC 9110, section 9.2.2."""
CLIENT_VERSION = "%[var(txn.version)]"
"""Behind the detour, the log field for the client's HTTP version."""
_REENTRY = "reentry"
_VERSION = "x-nomadpy-version"
_DETOUR = "new-connection"
_NOT_GRPC = "!{ req.hdr(content-type) -m reg ^application/grpc([+;]|$) }"
"""The detour speaks HTTP/1, which cannot cancel a call."""
_IS_SMALL = "{ req.hdr_val(content-length) le 32768 } !{ req.hdr(expect) -m found }"


def unique_pool() -> str:
    """Return the frontend rule for HAProxy 3."""
    return f"http-request set-var(txn.pool) uuid() if {NOT_IDEMPOTENT}"


def detour(limit: str) -> Iterator[str]:
    """Yield the frontend rules for earlier versions. limit: an expression for the route's body limit, or "" if no route has one."""
    condition = f"{NOT_IDEMPOTENT} !{{ http_first_req }} {_NOT_GRPC}"
    if limit:
        # A 413 from behind the detour can be lost while the upload is still being written.
        yield f"http-request set-var(txn.max_body) {limit} if {condition}"
        condition += " !{ req.hdr_val(content-length),sub(txn.max_body) gt 0 }"
    yield f"use_backend {_DETOUR} if {condition}"


def close_after_response() -> str:
    """Return a backend rule that keeps these connections from piling up idle at an HTTP/1 instance."""
    return f"http-request set-header Connection close if {NOT_IDEMPOTENT} !{{ req.hdr(upgrade) -m found }}"


def sections() -> Iterator[str]:
    """Yield the detour's backend, and the start of the frontend behind it. The route's own timeouts apply."""
    yield from (f"backend {_DETOUR}", "option http-server-close")
    # The frontend behind it logs the request under its route.
    yield "http-request set-log-level silent"
    # An early response, such as a 401, can be lost if a write follows it. So write a small request in one piece.
    yield f"http-request wait-for-body time 24d if {_IS_SMALL}"
    yield f"http-request set-header {_VERSION} %HV"
    yield f"server next unix@{_REENTRY}.sock send-proxy"
    yield from (f"frontend {_REENTRY}", "timeout client 24d")
    yield f"bind unix@{_REENTRY}.sock mode 666 accept-proxy"
    yield f"http-request set-var(txn.version) req.hdr({_VERSION})"
    yield f"http-request del-header {_VERSION}"
