"""A relay names the calls of common protocols without their data. The messages follow each protocol's specification."""

import ssl
import struct
import time

import h2.config
import h2.connection
import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.faults.relay import protocols

SECRET = "4111111111111111"


def labels(*chunks, greeting=b""):
    protocol = protocols.from_greeting(greeting) if greeting else protocols.from_request(chunks[0])
    names = []
    for chunk in chunks:
        protocol = protocols.upgraded(protocol, chunk)
        names.append(protocol.call(chunk))
    return names


def postgres(kind, body):
    return kind + struct.pack("!I", len(body) + 4) + body


def mysql(sequence, body):
    return len(body).to_bytes(3, "little") + bytes([sequence]) + body


def resp(*words):
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(w), w) for w in words)


STARTUP = postgres(b"", b"\0\3\0\0user\0shop\0\0")
SSL_REQUEST = struct.pack("!II", 8, 80877103)
MYSQL_GREETING = mysql(0, b"\x0a10.11.6-MariaDB\0")


@pytest.mark.parametrize(
    ("target", "label"),
    [
        ("/", "GET /"),
        (f"/cards?number={SECRET}", "GET /cards"),
        (f"/v1/cards/{SECRET}/lineItems", "GET /v1/cards/*/lineItems"),
        ("/hooks/XQfTbZkLmNpRsVwY/index.php", "GET /hooks/*/index.php"),
        ("/users/alice@example.com", "GET /users/*"),
        ("http://user:password@pay.example/charge", "GET /charge"),
    ],
)
def test_an_http_call_is_named_by_the_plain_words_of_its_path(target, label):
    assert labels(f"GET {target} HTTP/1.1\r\nHost: a\r\n\r\n".encode()) == [label]


@pytest.mark.parametrize(
    ("statement", "label"),
    [
        (f'insert into "shop"."orders" values (\'{SECRET}\')', "INSERT orders"),
        ("/* from secret */ SELECT 'from secret', 1 FROM `cards` WHERE 1", "SELECT cards"),
        ("UPDATE stock SET note = 'into it'", "UPDATE stock"),
        ("SELECT 'an unfinished text from secret", "SELECT"),
        ("commit", "COMMIT"),
    ],
)
def test_a_query_is_named_by_its_verb_and_table(statement, label):
    text = statement.encode()
    assert labels(STARTUP, postgres(b"Q", text + b"\0")) == ["connect", label]
    login, query = mysql(1, b"x" * 40), mysql(0, b"\x03" + text)
    assert labels(login, query, greeting=MYSQL_GREETING) == ["connect", label]


def test_a_prepared_statement_keeps_its_name_and_a_login_is_one_call():
    parse = postgres(b"P", b"s1\0DELETE FROM carts WHERE id = $1\0\0\0")
    execute = postgres(b"B", b"\0s1\0" + SECRET.encode()) + postgres(b"E", b"\0\0\0\0\0")
    chunks = SSL_REQUEST, STARTUP, postgres(b"p", b"password"), parse, execute, postgres(b"X", b"")
    assert labels(*chunks) == ["connect", "", "", "PREPARE DELETE carts", "DELETE carts", ""]


def test_a_mysql_statement_is_found_by_the_id_in_its_reply():
    protocol = protocols.from_greeting(MYSQL_GREETING)
    protocol.call(mysql(1, b"login"))
    assert protocol.call(mysql(0, b"\x16INSERT INTO items VALUES (?)")) == "PREPARE INSERT items"
    protocol.is_reply(mysql(1, b"\0\7\0\0\0"))
    close = mysql(0, b"\x19\6\0\0\0")
    assert protocol.call(close + mysql(0, b"\x17\7\0\0\0\0")) == "INSERT items"
    assert protocol.call(close) == ""


def test_a_redis_pipeline_is_named_by_its_commands_and_not_by_what_a_value_contains():
    pipeline = resp(b"MULTI") + resp(b"lpush", b"jobs", resp(b"SECRET")) + resp(b"EXEC")
    assert labels(resp(b"AUTH", b"password"), pipeline) == ["connect", "MULTI, LPUSH, EXEC"]


def test_http2_calls_are_named_through_header_compression():
    client = h2.connection.H2Connection(h2.config.H2Configuration(client_side=True))
    client.initiate_connection()
    chunks = [client.data_to_send()]
    for stream, path, kind in (
        (1, "/shop.v1.Bank/Charge", "application/grpc"),
        (3, "/shop.v1.Bank/Charge", "application/grpc"),
        (5, f"/cards/{SECRET}?a=b", "text/plain"),
    ):
        target = [(":method", "POST"), (":scheme", "http"), (":authority", "a"), (":path", path)]
        client.send_headers(stream, [*target, ("content-type", kind)])
        client.send_data(stream, b"\1" * 100, end_stream=True)
        data = client.data_to_send()
        chunks += [data[:-50], data[-50:]]
    charge = "shop.v1.Bank/Charge"
    assert labels(*chunks) == ["", charge, "", charge, "", "POST /cards/*", ""]


def test_a_database_connection_can_switch_to_tls():
    outgoing = ssl.MemoryBIO()
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(
        ssl.MemoryBIO(), outgoing, server_hostname="db"
    )
    with pytest.raises(ssl.SSLWantReadError):
        client.do_handshake()
    hello = outgoing.read()
    assert protocols.upgraded(protocols.from_request(SSL_REQUEST), hello).name == "TLS"
    request = mysql(1, b"\0" * 32)
    assert (
        protocols.upgraded(protocols.from_greeting(MYSQL_GREETING), request + hello).name == "TLS"
    )


OPENINGS = (
    b"",
    STARTUP,
    resp(b"GET", b"a"),
    b"GET / HTTP/1.1\r\n",
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
    b"\x16\x03\x01",
    b"\x01\x01",
)
PIECES = (b"Q\0\0\0\x09", b"B\0\0\0\4", b"\0\0\3\1\x28\0\0\0\1", b"\1\0\0\0", b"*1\r\n$3\r\n", b"'")
CHUNKS = st.lists(st.sampled_from(PIECES) | st.binary(max_size=12), min_size=1, max_size=4)


@given(st.sampled_from(OPENINGS), st.booleans(), st.lists(CHUNKS.map(b"".join), max_size=5))
def test_any_bytes_get_a_short_printable_name(opening, is_mysql, chunks):
    protocol = (
        protocols.from_greeting(MYSQL_GREETING) if is_mysql else protocols.from_request(opening)
    )
    for chunk in filter(None, [opening, *chunks]):
        protocol = protocols.upgraded(protocol, chunk)
        protocol.is_incomplete(chunk)
        label = protocol.call(chunk)
        protocol.is_reply(chunk)
        assert label.isprintable()
        assert len(label) <= 80


@pytest.mark.real_time
@pytest.mark.parametrize("start", [b"GET /", b"GET http://"])
def test_a_request_line_without_an_end_is_not_searched_for_long(start):
    started_s = time.process_time()
    assert protocols.from_request(start + b"a" * 65_000).name == "TCP"
    assert time.process_time() - started_s < 0.5
