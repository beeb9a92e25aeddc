"""Extracting the host name from a connection's first bytes: complete, partial or malformed."""

import contextlib
import ssl

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.agent.proxy.requested_host import MAX_BYTES, NoNameError, host_of


def client_hello(name: str | None) -> bytes:
    """Return the ClientHello of Python's TLS client."""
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
def test_the_host_is_parsed_as_soon_as_it_arrives(data: bytes) -> None:
    results = [host_of(data[:size]) for size in range(len(data) + 1)]
    first_match = results.index("www.example.org")
    assert results == [None] * first_match + ["www.example.org"] * (len(results) - first_match)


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
def test_input_without_a_host_is_rejected(data: bytes, reason: str) -> None:
    with pytest.raises(NoNameError, match=reason):
        host_of(data)


@given(st.binary(max_size=300), st.integers(0, len(HELLO)), st.integers(0, len(HELLO)))
def test_arbitrary_bytes_never_crash_the_parser(noise: bytes, first: int, last: int) -> None:
    for data in (noise, HELLO[:first] + noise + HELLO[last:], b"\x16" + noise, b"G" + noise):
        with contextlib.suppress(NoNameError):
            assert isinstance(host_of(data), str | None)
