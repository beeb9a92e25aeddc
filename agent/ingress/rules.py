"""Pieces of HAProxy's configuration that routes and their middleware share. Pure."""

from collections.abc import Iterator

from nomadpy.agent.ingress.body_limits import COUNTED

DENY_DOT_SEGMENTS = r"http-request deny deny_status 400 if { path -m reg -i '(/|%2f|%5c|\\)(\.|%2e){2}(/|%2f|%5c|\\|;|$)' }"
"""The instance would resolve /public/../admin to a path outside the route."""
UNAVAILABLE = "http-request deny deny_status 503"
_BUFFERED_BYTES = 13_000
"""Headers and body of this size always fit in HAProxy's buffer."""


def body_limit(limit_bytes: int) -> Iterator[str]:
    """A body that does not fit in HAProxy's buffer must declare its length, unless it is being counted."""
    yield f"acl has_length fe_name -m str {COUNTED}"
    yield "acl has_length req.hdr(content-length) -m found"
    yield f"http-request deny deny_status 413 if {{ req.hdr_val(content-length) gt {limit_bytes} }}"
    yield f"http-request wait-for-body time 30s at-least {_BUFFERED_BYTES} unless has_length"
    if limit_bytes < _BUFFERED_BYTES:
        yield f"http-request deny deny_status 413 if {{ req.body_len gt {limit_bytes} }}"
    yield "http-request set-var(txn.head) req.hdrs,length unless has_length"
    yield (
        'http-request return status 411 content-type text/plain string "Send a Content-Length header.\\n" '
        f"if !has_length {{ req.body_len gt 0 }} {{ req.body_len,add(txn.head) ge {_BUFFERED_BYTES} }}"
    )
