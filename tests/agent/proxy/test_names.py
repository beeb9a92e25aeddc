"""Which host a connection asks for, read from whole, partial and senseless first bytes."""

from __future__ import annotations

import contextlib
import ssl

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.agent.proxy.hostnames import MAX_BYTES, NoNameError, host_of


def client_hello(name: str | None) -> bytes:
    """What Python's own TLS client says first."""
    context = ssl.create_default_context()
    context.check_hostname = False
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    connection = context.wrap_bio(incoming, outgoing, server_hostname=name)
    with contextlib.suppress(ssl.SSLWantReadError):
        connection.do_handshake()
    return outgoing.read()


REQUEST = b"GET / HTTP/1.1\r\nAccept: */*\r\nhOsT:  Www.Example.org.:8443 \r\n\r\n"
HELLO = client_hello("www.example.org")


@pytest.mark.parametrize(
    "data", [REQUEST, HELLO, HELLO + b"\x14\x03\x03"], ids=["http", "tls", "more"]
)
def test_the_host_is_found_as_soon_as_it_is_there(data: bytes) -> None:
    answers = [host_of(data[:size]) for size in range(len(data) + 1)]
    found = answers.index("www.example.org")
    assert answers == [None] * found + ["www.example.org"] * (len(answers) - found)


def test_a_hello_in_two_records_is_read() -> None:
    body = HELLO[5:]
    records = [
        b"\x16\x03\x01" + len(part).to_bytes(2, "big") + part for part in (body[:50], body[50:])
    ]
    assert host_of(b"".join(records)) == "www.example.org"


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"GET / HTTP/1.1\r\nAccept: */*\r\n\r\n", "no Host header"),
        (b"\x00\x01", "neither TLS nor HTTP/1"),
        (client_hello(None), "no server name"),
        (b"\x16\x03\x01\x00\x04\x02\x00\x00\x00", "does not begin with a ClientHello"),
        (b"GET /" + b"a" * MAX_BYTES, "no host in the first"),
    ],
    ids=["no host", "other protocol", "no name", "no hello", "too long"],
)
def test_what_names_no_host_is_refused(data: bytes, reason: str) -> None:
    with pytest.raises(NoNameError, match=reason):
        host_of(data)


@given(st.binary(max_size=300), st.integers(0, len(HELLO)), st.integers(0, len(HELLO)))
def test_any_bytes_are_a_name_more_or_an_error(noise: bytes, first: int, last: int) -> None:
    for data in (noise, HELLO[:first] + noise + HELLO[last:], b"\x16" + noise, b"G" + noise):
        with contextlib.suppress(NoNameError):
            assert isinstance(host_of(data), str | None)
