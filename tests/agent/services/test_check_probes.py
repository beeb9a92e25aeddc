"""Health checks against real servers on loopback, and the rules around them."""

import asyncio
import http.server
import socket
import threading
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import pytest
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import StreamEnded

from nomadpy.agent.drivers.base import DriverNetwork, ExecInput, ExecOutput
from nomadpy.agent.services.addresses import (
    AddressError,
    Place,
    address_of,
    allowed_networks,
    check_address,
    may_connect,
)
from nomadpy.agent.services.check_rules import (
    CheckSpec,
    Outcome,
    after,
    first_record,
    is_healthy,
    must_restart,
)
from nomadpy.agent.services.probes import Probes, url_of
from nomadpy.models.allocations.allocation import AllocNetworkStatus
from nomadpy.models.jobs.resources import PortMapping
from nomadpy.models.jobs.service import CheckRestart, ServiceCheck

SECOND = 1_000_000_000


def spec(port: int = 0, **check: Any) -> CheckSpec:
    fields = {"name": "c", "type": "http", "path": "/", "interval": SECOND, "timeout": SECOND}
    return CheckSpec(
        id="1",
        service="web",
        alloc="web.g[0]",
        task="t",
        address="127.0.0.1",
        port=port,
        definition=ServiceCheck(**{**fields, **check}),
    )


async def probe(check_spec: CheckSpec, script: Any = None) -> Outcome:
    probes = Probes()
    try:
        return await probes.run(check_spec, script)
    finally:
        await probes.close()


class Handler(http.server.BaseHTTPRequestHandler):
    """Responds with the status code in the path, and records the requests."""

    requests: list[tuple[str, str, str, bytes]] = []  # noqa: RUF012

    def respond(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.requests.append((self.command, self.path, self.headers.get("X-Check", ""), body))
        status = int(self.path.partition("?")[0].strip("/") or 200)
        self.send_response(status)
        self.send_header("Location", "http://127.0.0.1:1/500")
        self.send_header("Content-Length", "4")
        self.end_headers()
        self.wfile.write(b"sick")

    do_GET = do_POST = respond  # noqa: N815

    def log_message(self, *_: Any) -> None:
        """Suppress logging."""


@pytest.fixture
def web() -> Iterator[int]:
    """The port of an HTTP server."""
    Handler.requests.clear()
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    thread = threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True)
    thread.start()
    yield server.server_port
    server.shutdown()
    server.server_close()
    thread.join()


@pytest.mark.real_time
async def test_http_checks_send_the_configured_request_and_ignore_redirects(web: int) -> None:
    sent = spec(web, method="POST", body="ping", header={"X-Check": ["a"]}, path="201")
    assert await probe(sent) == Outcome(status="success", output="nomad: http ok", code=201)
    assert Handler.requests == [("POST", "/201", "a", b"ping")]
    assert (await probe(spec(web, path="/302"))).status == "success"
    assert await probe(spec(web, path="/503")) == Outcome(status="failure", output="sick", code=503)
    assert len(Handler.requests) == 3


@pytest.mark.real_time
async def test_tcp_checks_connect_and_failures_explain_why(web: int) -> None:
    assert (await probe(spec(web, type="tcp"))).status == "success"
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        port = silent.getsockname()[1]
        for kind in ("tcp", "http", "grpc"):
            rejected = await probe(spec(port, type=kind))
            assert (rejected.status, rejected.code) == ("failure", 0)
            assert "connection refused" in rejected.output
        silent.listen()
        timed_out = await probe(spec(port, timeout=SECOND // 5))
        assert timed_out.output == "nomad: timed out after 0.2s"


@pytest.mark.real_time
async def test_grpc_checks_query_the_health_service(web: int) -> None:
    servicer = health.HealthServicer()
    servicer.set("up", health_pb2.HealthCheckResponse.SERVING)
    servicer.set("down", health_pb2.HealthCheckResponse.NOT_SERVING)
    server = grpc.server(ThreadPoolExecutor(2))
    health_pb2_grpc.add_HealthServicer_to_server(servicer, server)
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        for name, status, text in (
            ("", "success", "grpc ok"),
            ("up", "success", "grpc ok"),
            ("down", "failure", "status is NOT_SERVING"),
            ("none", "failure", "grpc status 5"),
        ):
            outcome = await probe(spec(port, type="grpc", grpc_service=name, timeout=5 * SECOND))
            assert (outcome.status, text in outcome.output) == (status, True), outcome
    finally:
        server.stop(None).wait()
    assert (await probe(spec(web, type="grpc"))).status == "failure"


async def test_scripts_pass_by_their_exit_code() -> None:
    def exits(code: int) -> Any:
        async def run(
            command: list[str], inputs: AsyncIterator[ExecInput]
        ) -> AsyncIterator[ExecOutput]:
            assert [event.closed async for event in inputs] == [True]
            yield ExecOutput(channel="stdout", data=" ".join(command).encode())
            yield ExecOutput(channel="exit", exit_code=code)

        return run

    check = spec(type="script", command="/bin/check", args=["-v"])
    for code, status in ((0, "success"), (1, "warning"), (2, "failure")):
        assert await probe(check, exits(code)) == Outcome(status=status, output="/bin/check -v")  # type: ignore[arg-type]
    assert (await probe(check)).output == 'nomad: task "t" is not running'

    async def hangs(*_: Any) -> AsyncIterator[ExecOutput]:
        await asyncio.sleep(60)
        yield ExecOutput(channel="exit")

    assert "timed out after 1s" in (await probe(check, hangs)).output


def test_a_path_cannot_change_the_host() -> None:
    assert url_of(spec(80, path="@example.com/")) == "http://127.0.0.1:80/@example.com/"
    assert url_of(spec(80, path="//example.com")) == "http://127.0.0.1:80//example.com"


# -- addresses ---------------------------------------------------------------------------------------------

PORTS = [PortMapping(label="http", value=21000, to=80, host_ip="10.0.0.9")]
ON_HOST = Place(host_ip="10.0.0.9", ports=PORTS)
IN_CONTAINER = Place(
    host_ip="10.0.0.9", ports=PORTS, driver=DriverNetwork(ip="172.17.0.2", ports={"http": 8080})
)
IN_BRIDGE = Place(
    host_ip="10.0.0.9", ports=PORTS, network=AllocNetworkStatus(address="172.26.64.5")
)


@pytest.mark.parametrize(
    ("location", "fields", "expected"),
    [
        (ON_HOST, {"port": "http"}, ("10.0.0.9", 21000)),
        (ON_HOST, {"port": "9000"}, ("10.0.0.9", 9000)),
        (ON_HOST, {}, ("10.0.0.9", 0)),
        (ON_HOST, {"port": "http", "address": "lb.example.com"}, ("lb.example.com", 21000)),
        (IN_CONTAINER, {"port": "http"}, ("10.0.0.9", 21000)),
        (IN_CONTAINER, {"port": "http", "mode": "driver"}, ("172.17.0.2", 8080)),
        (IN_BRIDGE, {"port": "http"}, ("10.0.0.9", 21000)),
        (IN_BRIDGE, {"port": "http", "mode": "alloc"}, ("172.26.64.5", 80)),
    ],
)
def test_the_service_address_follows_address_mode(
    location: Place, fields: dict[str, str], expected: tuple[str, int]
) -> None:
    assert address_of(location, **fields) == expected


def test_an_unresolvable_address_reports_what_is_missing() -> None:
    for mode, text in (
        ("driver", "requires the task to have its own network"),
        ("alloc", "requires the group to have its own network"),
    ):
        with pytest.raises(AddressError, match=text):
            address_of(ON_HOST, mode=mode)
    with pytest.raises(AddressError, match='port "htp" is neither a port label'):
        address_of(ON_HOST, port="htp")


def test_checks_reach_their_own_allocation_and_what_the_operator_allows() -> None:
    assert check_address(IN_BRIDGE, port="http") == ("172.26.64.5", 80)
    assert check_address(IN_CONTAINER, port="http") == ("10.0.0.9", 21000)
    # By default, only a task on the host network can reach other host ports.
    assert may_connect(ON_HOST, "10.0.0.9", 4646)
    assert not may_connect(IN_CONTAINER, "10.0.0.9", 4646)
    assert not may_connect(IN_BRIDGE, "10.0.0.9", 4646)
    assert may_connect(IN_BRIDGE, "10.0.0.9", 21000)
    assert may_connect(IN_BRIDGE, "172.26.64.5", 9)
    assert not may_connect(ON_HOST, "10.0.0.10", 80)
    allowed = allowed_networks("10.0.0.10, 10.1.0.0/16")
    assert may_connect(ON_HOST, "10.0.0.10", 80, allowed)
    assert not may_connect(ON_HOST, "lb.example.com", 80, allowed)


# -- aggregating results -----------------------------------------------------------------------------------


def statuses(check_spec: CheckSpec, *results: str) -> list[str]:
    record, seen = first_record(check_spec, 0), []
    for status in results:
        outcome = Outcome(status=status, output="")  # type: ignore[arg-type]
        record = after(check_spec, record, outcome, now_s=0, age_s=100.0)
        seen.append(record.status)
    return seen


def test_a_status_changes_after_enough_runs_in_a_row() -> None:
    assert first_record(spec(), 0).status == "pending"
    assert first_record(spec(initial_status="passing"), 0).status == "success"
    tolerant = spec(success_before_passing=2, failures_before_critical=3)
    history = statuses(tolerant, "success", "success", "failure", "failure", "success", "failure")
    assert history == ["pending", "success", "success", "success", "success", "success"]
    assert statuses(tolerant, "failure", "failure", "failure")[-1] == "failure"


def test_restarts_follow_failures_after_the_grace() -> None:
    def restarts(age_s: float, *results: str, **rule: Any) -> bool:
        check = spec(check_restart=CheckRestart(limit=2, grace=10 * SECOND, **rule))
        record = first_record(check, 0)
        for status in results:
            outcome = Outcome(status=status, output="")  # type: ignore[arg-type]
            record = after(check, record, outcome, now_s=0, age_s=age_s)
        return must_restart(check, record)

    assert not restarts(5.0, "failure", "failure", "failure")
    assert not restarts(20.0, "failure", "success", "failure")
    assert restarts(20.0, "failure", "warning")
    assert not restarts(20.0, "failure", "warning", ignore_warnings=True)


def test_on_update_controls_whether_a_deployment_accepts_warnings() -> None:
    warned = Outcome(status="warning", output="")
    for on_update, healthy in (
        ("require_healthy", False),
        ("ignore_warnings", True),
        ("ignore", True),
    ):
        check = spec(on_update=on_update)
        record = after(check, first_record(check, 0), warned, now_s=0, age_s=0.0)
        assert is_healthy(check, record) is healthy


@pytest.mark.real_time
async def test_a_space_in_the_path_of_a_check_is_escaped(web: int) -> None:
    assert (
        await probe(spec(web, path="/200?query=SELECT 1&a=%2F", timeout=30 * SECOND))
    ).status == "success"
    assert Handler.requests[0][1] == "/200?query=SELECT%201&a=%2F"


@pytest.mark.parametrize(
    ("http_status", "suffix", "output"),
    [
        ("200", "ok", "grpc ok"),
        ("200", "error", "grpc status 14 Zürich is 100% full"),
        ("200", "no trailers", "the response has no grpc status (HTTP status 200)"),
        ("404", "no trailers", "the response has no grpc status (HTTP status 404)"),
        ("200", "reset", "the server reset the call with HTTP/2 error 2"),
    ],
)
async def test_a_grpc_check_passes_only_with_the_status_ok(
    http_status: str, suffix: str, output: str
) -> None:
    trailers = {
        "ok": [("grpc-status", "0")],
        "error": [("grpc-status", "14"), ("grpc-message", "Z%C3%BCrich is 100%25 full")],
    }

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connection = H2Connection(H2Configuration(client_side=False))
        connection.initiate_connection()
        while data := await reader.read(65536):
            if any(isinstance(event, StreamEnded) for event in connection.receive_data(data)):
                connection.send_headers(1, [(":status", http_status)])
                connection.send_data(1, b"\0\0\0\0\2\x08\1", end_stream=suffix == "no trailers")
                if suffix in trailers:
                    connection.send_headers(1, trailers[suffix], end_stream=True)
                elif suffix == "reset":
                    connection.reset_stream(1, error_code=2)
                writer.write(connection.data_to_send())
        writer.close()
        served.set()

    served = asyncio.Event()
    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        outcome = await probe(spec(port, type="grpc", timeout=5 * SECOND))
        await served.wait()
    assert outcome.output == f"nomad: {output}"
    assert outcome.status == ("success" if suffix == "ok" else "failure")
