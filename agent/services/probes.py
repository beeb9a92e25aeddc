"""Run one HTTP, TCP, gRPC or script health check.

A check connects only to its approved address: redirects are not followed, proxy environment variables are ignored,
and the path cannot specify another host.
"""

import asyncio
import contextvars
import errno
import functools
import socket
import ssl
import struct
from collections.abc import AsyncIterator, Callable
from typing import Any
from urllib.parse import unquote

import aiohttp

from nomadpy.agent.drivers.base import ExecInput, ExecOutput, no_input
from nomadpy.agent.namespace_sockets import socket_in
from nomadpy.agent.services.check_rules import CheckSpec, Outcome, Status
from nomadpy.agent.urls import request_url
from nomadpy.pki.pem import verifying_context
from nomadpy.runtime.error_text import without_errno
from nomadpy.runtime.errors import NomadError

MAX_OUTPUT = 1024
"""The maximum number of bytes shown from a response or a script's output."""

RunScript = Callable[[list[str], AsyncIterator[ExecInput]], AsyncIterator[ExecOutput]]
"""Runs a command in the task. Raises NomadError when that cannot be done."""

_NETNS = contextvars.ContextVar("inside", default="")
"""The running check's network namespace. The HTTP client gives its socket factory nothing but the address."""
_SERVING = 1
_PROTOCOL_ERRORS = (OSError, EOFError, ValueError, aiohttp.ClientError, NomadError)


class Probes:
    """Runs checks, and owns the HTTP client's connections."""

    def __init__(self, inside: Callable[[str], str] = lambda _: "") -> None:
        """inside: returns the only network namespace that can reach an address, or ""."""
        self._netns_of = inside
        self._session: aiohttp.ClientSession | None = None

    async def run(self, spec: CheckSpec, script: RunScript | None) -> Outcome:
        """Run the check once. An error is returned as a result."""
        kind = spec.definition.type
        _NETNS.set(spec.inside)
        try:
            async with asyncio.timeout(spec.timeout_s):
                if kind == "script":
                    return await _run_script(spec, script)
                if kind == "tcp":
                    return await self._connect(spec)
                if kind == "grpc":
                    return await self._check_grpc(spec)
                return await self._request(spec)
        except TimeoutError:
            output = f"nomad: timed out after {spec.timeout_s:g}s"
            return Outcome(status="failure", output=output, has_timed_out=True)
        except _PROTOCOL_ERRORS as error:
            if getattr(error, "errno", None) == errno.ECONNREFUSED:
                # Nomad's wording, which people search for.
                output = f"dial tcp {_host_port(spec)}: connect: connection refused"
                return Outcome(status="failure", output=output)
            return _failure(without_errno(error) or type(error).__name__)

    async def close(self) -> None:
        """Close the HTTP client."""
        if self._session is not None:
            await self._session.close()

    async def _request(self, spec: CheckSpec) -> Outcome:
        if self._session is None:
            self._session = aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(
                    limit=0, force_close=True, socket_factory=self._socket
                ),
                cookie_jar=aiohttp.DummyCookieJar(),
                auto_decompress=False,
            )
        check = spec.definition
        secure = check.protocol == "https"
        headers = [
            (name, value) for name, values in (check.header or {}).items() for value in values or ()
        ]
        async with self._session.request(
            check.method or "GET",
            request_url(url_of(spec)),
            headers=headers,
            data=check.body.encode() or None,
            allow_redirects=False,
            ssl=_tls(check.tls_skip_verify) if secure else True,
            server_hostname=(check.tls_server_name or None) if secure else None,
        ) as response:
            if response.status < 400:
                return Outcome(status="success", output="nomad: http ok", code=response.status)
            text = (await response.content.read(MAX_OUTPUT)).decode(errors="replace")
            busy = response.status == 429 and spec.provider == "consul"
            return Outcome(
                status="warning" if busy else "failure", output=text, code=response.status
            )

    async def _connect(self, spec: CheckSpec) -> Outcome:
        _, writer = await self._open(spec)
        writer.close()
        return Outcome(status="success", output="nomad: tcp ok")

    async def _check_grpc(self, spec: CheckSpec) -> Outcome:
        """Call grpc.health.v1.Health/Check."""
        check = spec.definition
        secure = check.grpc_use_tls
        reader, writer = await self._open(
            spec,
            ssl=_tls(check.tls_skip_verify, "h2") if secure else None,
            server_hostname=(check.tls_server_name or spec.address) if secure else None,
        )
        try:
            return await _call_health(spec, reader, writer)
        finally:
            writer.close()

    async def _open(
        self, spec: CheckSpec, **tls: Any
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        netns = spec.inside or self._netns_of(spec.address)
        if not netns:
            return await asyncio.open_connection(spec.address, spec.port, **tls)
        family = socket.AF_INET6 if ":" in spec.address else socket.AF_INET
        sock = socket_in(netns, family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        try:
            await asyncio.get_running_loop().sock_connect(sock, (spec.address, spec.port))
            return await asyncio.open_connection(sock=sock, **tls)
        except BaseException:
            sock.close()
            raise

    def _socket(self, info: aiohttp.AddrInfoType) -> socket.socket:
        family, kind, _, _, address = info
        return socket_in(_NETNS.get() or self._netns_of(str(address[0])), family, kind)


def url_of(spec: CheckSpec) -> str:
    """The URL of an http check. The path always begins with a slash, so that it cannot change the host."""
    check = spec.definition
    path = check.path if check.path.startswith("/") else f"/{check.path}"
    return f"{check.protocol or 'http'}://{_host_port(spec)}{path}"


def _host_port(spec: CheckSpec) -> str:
    host = f"[{spec.address}]" if ":" in spec.address else spec.address
    return f"{host}:{spec.port}"


def _failure(reason: str) -> Outcome:
    return Outcome(status="failure", output=f"nomad: {reason[:MAX_OUTPUT]}")


@functools.cache
def _tls(skip_verify: bool, *protocols: str) -> ssl.SSLContext:
    # Loading the system's CA certificates takes tens of milliseconds.
    context = verifying_context()
    if skip_verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    if protocols:
        context.set_alpn_protocols(list(protocols))
    return context


# -- scripts ----------------------------------------------------------------------------------------------


async def _run_script(spec: CheckSpec, script: RunScript | None) -> Outcome:
    if script is None:
        return _failure(f'task "{spec.task}" is not running')
    check, received = spec.definition, b""
    outputs = script([check.command, *(check.args or ())], no_input())
    async for piece in outputs:
        if piece.channel == "exit":
            status: Status = {0: "success", 1: "warning"}.get(piece.exit_code, "failure")  # type: ignore[assignment]
            text = received.decode(errors="replace")
            return Outcome(status=status, output=text or f"nomad: exit code {piece.exit_code}")
        received = (received + piece.data)[:MAX_OUTPUT]
    return _failure("the script finished without an exit code")


# -- grpc -------------------------------------------------------------------------------------------------


async def _call_health(
    spec: CheckSpec, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> Outcome:
    # Most agents never run such a check.
    from h2 import events
    from h2.config import H2Configuration
    from h2.connection import H2Connection
    from h2.exceptions import ProtocolError

    connection = H2Connection(H2Configuration(client_side=True, header_encoding=None))
    connection.initiate_connection()
    connection.send_headers(
        1,
        [
            (":method", "POST"),
            (":scheme", "https" if spec.definition.grpc_use_tls else "http"),
            (":path", "/grpc.health.v1.Health/Check"),
            (":authority", _host_port(spec)),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
        ],
    )
    connection.send_data(1, health_request(spec.definition.grpc_service), end_stream=True)
    writer.write(connection.data_to_send())
    body = b""
    headers: dict[bytes, bytes] = {}
    while data := await reader.read(65536):
        try:
            received = connection.receive_data(data)
        except ProtocolError as error:
            return _failure(f"not HTTP/2: {error}")
        for event in received:
            if isinstance(event, events.DataReceived):
                body = (body + event.data)[:MAX_OUTPUT]
            elif isinstance(event, events.ResponseReceived | events.TrailersReceived):
                headers.update(event.headers)
            elif isinstance(event, events.StreamEnded):
                return _health(body, headers)
            elif isinstance(event, events.StreamReset):
                return _failure(f"the server reset the call with HTTP/2 error {event.error_code:d}")
        writer.write(connection.data_to_send())
    return _failure("the connection closed before a response was received")


def health_request(service: str) -> bytes:
    """Encode a length-prefixed HealthCheckRequest."""
    name = service.encode()
    field = b"\x0a" + _varint(len(name)) + name if name else b""
    return struct.pack(">BI", 0, len(field)) + field


def _varint(number: int) -> bytes:
    out = b""
    while number > 127:
        out += bytes((number & 127 | 128,))
        number >>= 7
    return out + bytes((number,))


def _health(body: bytes, headers: dict[bytes, bytes]) -> Outcome:
    """headers: the response headers and trailers."""
    http_status, status, message = (
        headers.get(name, b"").decode(errors="replace")
        for name in (b":status", b"grpc-status", b"grpc-message")
    )
    if not status:
        return _failure(f"the response has no grpc status (HTTP status {http_status})")
    if status != "0":
        return _failure(f"grpc status {status} {unquote(message)}".rstrip())
    # Five bytes of length, then field 1 of HealthCheckResponse: the serving status.
    serving = body[6] if len(body) >= 7 and body[5] == 8 else 0
    if serving == _SERVING:
        return Outcome(status="success", output="nomad: grpc ok")
    return _failure(f"grpc service status is {_STATUSES.get(serving, serving)}")


_STATUSES = {0: "UNKNOWN", 2: "NOT_SERVING", 3: "SERVICE_UNKNOWN"}
