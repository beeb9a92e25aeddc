"""Commands in a container, against a scripted daemon on loopback: with TLS, and when the connection ends early."""

import asyncio
import contextlib
import json
import socket
import ssl
import struct
import threading
import time
from collections.abc import AsyncIterator, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from nomadpy.agent.drivers.base import DriverError, ExecInput, ExecOutput
from nomadpy.agent.drivers.docker import exec as docker_exec
from nomadpy.agent.drivers.docker.engine import DockerEngine
from nomadpy.agent.drivers.docker.policy import TLSPolicy
from nomadpy.pki.issuing import write_ca, write_certificate

pytestmark = pytest.mark.real_time

EXITED = {"Running": False, "ExitCode": 9}
RUNNING = {"Running": True, "ExitCode": None}


@contextlib.contextmanager
def daemon(
    states: list[dict[str, Any]], tls: ssl.SSLContext | None = None, *, resets: bool = False
) -> Iterator[str]:
    """Yield the endpoint of a daemon whose command echoes its input at EOF.

    states: successive exec inspect responses; the last one repeats. resets: reset the connection instead.
    """

    class Handler(BaseHTTPRequestHandler):
        timeout = 5

        def handle(self) -> None:
            # A client may refuse the certificate.
            with contextlib.suppress(OSError):
                super().handle()

        def do_GET(self) -> None:
            self._respond(states.pop(0) if len(states) > 1 else states[0])

        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            if not self.path.endswith("/start"):
                self._respond({"Id": "e"})
                return
            self.wfile.write(b"HTTP/1.1 101 UPGRADED\r\nUpgrade: tcp\r\n\r\n")
            if resets:
                self.rfile.read(1)
                linger = struct.pack("ii", 1, 0)
                self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
                self.rfile.close()
                self.connection.close()
                return
            data = self.rfile.read()
            self.wfile.write(struct.pack(">BxxxI", 1, len(data)) + data)

        def _respond(self, body: dict[str, Any]) -> None:
            raw = json.dumps(body).encode()
            self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(raw), raw))

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        if tls is not None:
            server.socket = tls.wrap_socket(
                server.socket, server_side=True, do_handshake_on_connect=False
            )
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"tcp://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()


def certificates(directory: Path) -> tuple[ssl.SSLContext, TLSPolicy]:
    """The context of a daemon that requires a client certificate, and the files of its client."""
    directory.mkdir(exist_ok=True)
    ca, ca_key = write_ca(directory, now_ns=time.time_ns())
    cert, key = write_certificate(directory, ca, ca_key, "server", now_ns=time.time_ns())
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=ca)
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_cert_chain(cert, key)
    return context, TLSPolicy(cert=str(cert), key=str(key), ca=str(ca))


async def run(endpoint: str, data: bytes, tls: TLSPolicy | None = None) -> tuple[bytes, int]:
    """Output and exit code of the command with this input."""
    events: list[ExecOutput] = []

    async def inputs() -> AsyncIterator[ExecInput]:
        yield ExecInput(data=data, closed=True)

    async def put(event: ExecOutput) -> None:
        events.append(event)

    engine = DockerEngine(endpoint, tls)
    try:
        await docker_exec.run_command(engine, "c", ["cat"], inputs(), put, tty=False)
    finally:
        await engine.close()
    return b"".join(event.data for event in events), events[-1].exit_code


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_the_end_of_input_reaches_a_command_through_tls(
    tmp_path: Path, version: ssl.TLSVersion
) -> None:
    context, files = certificates(tmp_path)
    context.maximum_version = version
    data = bytes(range(256)) * 4096
    with daemon([EXITED], context) as endpoint:
        async with asyncio.timeout(4):
            assert await run(endpoint, data, files) == (data, 9)


async def test_no_command_is_sent_to_a_daemon_with_an_untrusted_ca(tmp_path: Path) -> None:
    context, _ = certificates(tmp_path / "theirs")
    _, files = certificates(tmp_path / "ours")
    with daemon([EXITED], context) as endpoint, pytest.raises(DriverError, match="verify failed"):
        await DockerEngine(endpoint, files).exec_attach("e", tty=False)


async def test_an_exit_code_that_comes_after_the_output_is_waited_for() -> None:
    with daemon([RUNNING, EXITED]) as endpoint:
        assert await run(endpoint, b"x") == (b"x", 9)


async def test_a_command_that_still_runs_is_not_reported_as_successful(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(docker_exec, "EXIT_WITHIN_S", 0.1)
    with daemon([RUNNING]) as endpoint, pytest.raises(DriverError, match="may still be running"):
        await run(endpoint, b"x")


async def test_a_connection_that_breaks_is_a_driver_error() -> None:
    with daemon([EXITED], resets=True) as endpoint, pytest.raises(DriverError, match="docker at"):
        await run(endpoint, b"x")
