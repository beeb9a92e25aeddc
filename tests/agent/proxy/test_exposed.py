"""Which requests an exposed path lets through."""

import pytest

from nomadpy.agent.proxy.exposed import route

TARGETS = {"/health": 9000}


def test_only_the_first_request_is_forwarded_and_without_a_body() -> None:
    received = (
        b"GET /health?a=1 HTTP/1.1\r\nHost: h\r\nContent-Length: 9\r\nConnection: Upgrade\r\n\r\n"
        b"GET /admin HTTP/1.1\r\n\r\n"
    )
    forwarded = b"GET /health?a=1 HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n"
    assert route(received, TARGETS) == (9000, forwarded)


@pytest.mark.parametrize(
    "head",
    [
        b"GET /admin HTTP/1.1",
        b"GET /health/../admin HTTP/1.1",
        b"GET http://h/admin?/health HTTP/1.1",
        b"POST /health HTTP/1.1",
        b"GET /health HTTP/1.1\r\nA: b\n\nGET /admin HTTP/1.1",
        b"",
    ],
)
def test_other_requests_are_not_forwarded(head: bytes) -> None:
    assert route(head + b"\r\n\r\n", TARGETS) is None
