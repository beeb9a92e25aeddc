"""Each failure looks to a real client and a real server as its name says."""

import asyncio
import contextlib
import http.client
import http.server
import socket
import ssl
import subprocess
import threading

import pytest

from nomadpy.faults.relay.connection import Connection
from nomadpy.faults.relay.messages import MAX_EXCHANGES, Begin, Exchange, Rule
from nomadpy.faults.relay.window import Window

pytestmark = pytest.mark.real_time

REPLY = b"0123456789"


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.received.append(body)
        reply = self.server.replies.pop(0) if self.server.replies else REPLY
        self.send_response(200)
        self.send_header("Content-Length", str(len(reply)))
        self.end_headers()
        self.wfile.write(reply)

    def log_message(self, *_):
        pass


class Link:
    """A server behind a relay. `exchanges` has the last state of each one that was reported."""

    def __init__(self, server, tasks):
        self.server, self._tasks, self.exchanges = server, tasks, {}
        self.begin()

    def begin(self, failure="", *, label="POST /charge", number=1, **selection):
        host, port = self.server.server_address
        failures = (failure,) if failure else ()
        rule = Rule(
            addresses=frozenset([host]), port=port, label=label, failures=failures, **selection
        )
        self.exchanges.clear()
        begin = Begin(window=number, markers=(b"order-7",), rules=(rule,))
        self.window = Window(begin, lambda seen: self.exchanges.update({seen.number: seen}))

    def client(self, tls=None):
        with socket.create_server(("127.0.0.1", 0)) as listener:
            own = socket.create_connection(listener.getsockname(), timeout=5)
            caller, _ = listener.accept()
        self.relaying = self._tasks.create_task(self._relay(caller))
        client = http.client.HTTPConnection("bank")
        client.sock = tls.wrap_socket(own, do_handshake_on_connect=False) if tls else own
        return contextlib.closing(client)

    async def _relay(self, caller):
        with caller, socket.create_connection(self.server.server_address) as callee:
            for end in (caller, callee):
                end.setblocking(False)
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await Connection(caller, callee, self.server.server_address, lambda: self.window).run()


@contextlib.asynccontextmanager
async def relayed(tls=None):
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.received, server.replies = [], []
        server.handle_error = lambda *_: None
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            async with asyncio.timeout(30), asyncio.TaskGroup() as tasks:
                yield Link(server, tasks)
        finally:
            server.shutdown()


async def post(client, body=b"order-7"):
    def send():
        client.request("POST", "/charge", body)
        response = client.getresponse()
        return response.status, response.read(), response.getheader("Retry-After")

    return await asyncio.to_thread(send)


async def test_without_a_rule_large_calls_pass_unchanged_and_each_is_one_exchange():
    async with relayed() as link:
        link.server.replies.append(b"r" * 3_000_000)
        with link.client() as client:
            assert (await post(client, b"q" * 3_000_000))[:2] == (200, b"r" * 3_000_000)
            assert (await post(client))[:2] == (200, REPLY)
        assert link.server.received == [b"q" * 3_000_000, b"order-7"]
        seen = [(e.label, e.request_has_id, e.is_answered) for e in link.exchanges.values()]
        assert seen == [("POST /charge", False, True), ("POST /charge", True, True)]


@pytest.mark.parametrize(
    ("failure", "error", "arrives"),
    [
        ("drop", ConnectionResetError, False),
        ("lose-reply", ConnectionResetError, True),
        ("short-reply", http.client.IncompleteRead, True),
    ],
)
async def test_only_the_selected_call_fails(failure, error, arrives):
    async with relayed() as link:
        link.begin(failure, occurrence=2)
        with link.client() as client:
            assert (await post(client, b"first"))[0] == 200
            with pytest.raises(error):
                await post(client, b"second")
        with link.client() as client:
            assert (await post(client, b"third"))[0] == 200
        assert (b"second" in link.server.received) == arrives
        assert [seen.failure for seen in link.exchanges.values()] == ["", failure, ""]


@pytest.mark.parametrize(("status", "retry_after"), [(500, None), (503, None), (429, "1")])
async def test_a_status_replaces_a_call_that_does_not_arrive(status, retry_after):
    async with relayed() as link:
        link.begin(str(status))
        with link.client() as client:
            assert (await post(client, b"q" * 500_000))[::2] == (status, retry_after)
        assert link.server.received == []


@pytest.mark.parametrize(("failure", "received"), [("no-reply", [b"order-7"]), ("hold", [])])
async def test_a_stalled_call_is_abandoned_when_its_caller_gives_up(failure, received):
    async with relayed() as link:
        link.begin(failure)
        with link.client() as client:
            sending = asyncio.ensure_future(post(client))
            while not any(seen.failure for seen in link.exchanges.values()):
                await asyncio.sleep(0.01)
            assert not sending.done()
            assert not link.exchanges[1].is_abandoned
            client.sock.shutdown(socket.SHUT_RDWR)
            with pytest.raises(ConnectionError):
                await sending
        await link.relaying
        assert link.exchanges[1].is_abandoned
        assert link.server.received == received


@pytest.mark.parametrize(
    ("delay", "order"),
    [("delay-call", [b"second", b"first"]), ("delay-reply", [b"first", b"second"])],
)
async def test_a_delayed_call_completes_after_another_once_it_is_released(delay, order):
    async with relayed() as link:
        link.begin(delay)
        with link.client() as first, link.client() as second:
            sending = asyncio.ensure_future(post(first, b"first"))
            while not any(seen.failure for seen in link.exchanges.values()):
                await asyncio.sleep(0.01)
            assert (await post(second, b"second"))[:2] == (200, REPLY)
            assert not sending.done()
            link.window.released.set()
            assert (await sending)[:2] == (200, REPLY)
        assert link.server.received == order


async def test_a_delayed_call_never_arrives_if_its_caller_has_given_up():
    async with relayed() as link:
        link.begin("delay-call")
        with link.client() as client:
            client.request("POST", "/charge", b"order-7")
            while not any(seen.failure for seen in link.exchanges.values()):
                await asyncio.sleep(0.01)
        link.window.released.set()
        await link.relaying
        assert link.server.received == []


async def test_a_rule_can_require_the_id_in_the_call_or_in_its_reply():
    async with relayed() as link:
        link.begin("drop", id_place="request")
        with link.client() as client:
            assert (await post(client, b"order-6"))[0] == 200
            with pytest.raises(ConnectionResetError):
                await post(client, b"order-7")
        link.begin("lose-reply", id_place="reply", number=2)
        link.server.replies += [b"nothing yet", b"order-7"]
        with link.client() as client:
            assert (await post(client, b"poll"))[1] == b"nothing yet"
            with pytest.raises(ConnectionResetError):
                await post(client, b"poll")


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_with_tls_the_reply_of_the_call_is_lost_and_not_the_handshake(tmp_path, version):
    pem = tmp_path / "server.pem"
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=bank"
    subprocess.run([*command.split(), "-keyout", pem, "-out", pem], check=True, capture_output=True)
    server_tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server_tls.load_cert_chain(pem)
    server_tls.maximum_version = version
    client_tls = ssl.create_default_context(cafile=pem)
    client_tls.check_hostname = False
    async with relayed(server_tls) as link:
        link.begin("lose-reply", label="call")
        with link.client(client_tls) as client, pytest.raises(OSError):
            await post(client)
        assert link.server.received == [b"order-7"]
        seen = [(e.protocol, e.label, e.failure) for e in link.exchanges.values()]
        assert seen == [("TLS", "connect", ""), ("TLS", "call", "lose-reply")]


def test_a_window_reports_a_limited_number_of_exchanges():
    reported = []
    window = Window(Begin(window=1), reported.append)
    call = Exchange(window=0, number=0, started_ns=0, address="a", port=1, protocol="", label="")
    for _ in range(MAX_EXCHANGES + 10):
        window.add(call)
    assert len(reported) == MAX_EXCHANGES
