"""What the shop's programs share: logging, an HTTP server and an HTTP client, all on loopback."""

import http.client
import json
import os
import re
import signal
import socketserver
import sys
import time
from collections.abc import Callable
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler
from typing import Any, NoReturn

HOST = "127.0.0.1"
MAX_BODY_BYTES = 4096
CALL_TIMEOUT_S = 10
STARTUP_WAIT_S = 120

Response = tuple[int, Any]
"""A status and a body. A string is sent as text, and anything else as JSON."""
Handler = Callable[[str, str, Any], Response]
"""Takes the method, the path and the JSON body, which is None if there is none."""

_BARE_VALUE = re.compile(r"[\w./:@%$-]+", re.ASCII)


class UpstreamError(Exception):
    """Another service is unreachable or returned a server error."""


def log(level: str, message: str, **fields: object) -> None:
    """Write one line: INFO to stdout, and other levels to stderr."""
    now = datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    details = "".join(f" {name}={_quoted(str(value))}" for name, value in fields.items())
    stream = sys.stdout if level == "INFO" else sys.stderr
    stream.write(f"{now} {level:5} {message}{details}\n")
    stream.flush()


def _quoted(value: str) -> str:
    return value if _BARE_VALUE.fullmatch(value) else json.dumps(value)


def exit_on_signal() -> None:
    """Exit with code 0 when the task is stopped."""

    def stop(number: int, _frame: object) -> NoReturn:
        log("INFO", "shutting down", signal=signal.Signals(number).name)
        sys.exit(0)

    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, stop)


def use_cpu(duration_ms: float) -> None:
    """Stand in for real work. It counts CPU time, so the load is the same on every machine."""
    end_s = time.thread_time() + duration_ms / 1000
    while time.thread_time() < end_s:
        sum(range(1000))


def call(service: str, method: str, path: str, body: Any = None) -> Response:
    """Call a service at the proxy port in `<SERVICE>_PORT`. Raises UpstreamError."""
    port = int(os.environ[f"{service.upper()}_PORT"])
    connection = http.client.HTTPConnection(HOST, port, timeout=CALL_TIMEOUT_S)
    try:
        connection.request(method, path, None if body is None else json.dumps(body))
        response = connection.getresponse()
        text = response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        raise UpstreamError(f"{service}: {error}") from error
    finally:
        connection.close()
    if response.status >= 500:
        raise UpstreamError(f"{service}: status {response.status}")
    is_json = response.headers.get_content_type() == "application/json"
    return response.status, json.loads(text) if is_json else text


def wait_for(service: str, path: str) -> Any:
    """Return the body of a GET, retrying while the service starts. Exits with code 1 if it does not."""
    deadline_s = time.monotonic() + STARTUP_WAIT_S
    while time.monotonic() < deadline_s:
        try:
            return call(service, "GET", path)[1]
        except UpstreamError as error:
            log("WARN", "service is not ready, retrying", error=error)
            time.sleep(1)
    log("ERROR", "service did not become ready", service=service, waited=f"{STARTUP_WAIT_S}s")
    sys.exit(1)


class _Server(socketserver.ThreadingTCPServer):
    """Unlike http.server's, it does not look up its own name in DNS."""

    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = 128
    handler: Handler


class _Request(BaseHTTPRequestHandler):
    server: _Server

    def _respond(self) -> None:
        started_s = time.monotonic()
        status, body = (200, "ok\n") if self.path == "/health" else self._handle()
        is_text = isinstance(body, str)
        content = (body if is_text else json.dumps(body) + "\n").encode()
        self.send_response(status)
        self.send_header("Content-Type", "text/plain" if is_text else "application/json")
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)
        if self.path != "/health":
            elapsed = f"{(time.monotonic() - started_s) * 1000:.1f}ms"
            log("INFO", "request", method=self.command, path=self.path, status=status, took=elapsed)

    do_GET = do_POST = do_PUT = _respond  # noqa: N815

    def _handle(self) -> Response:
        try:
            size = int(self.headers.get("Content-Length", 0))
            if not 0 <= size <= MAX_BODY_BYTES:
                return 413, {"error": f"the body must be at most {MAX_BODY_BYTES} bytes"}
            body = json.loads(self.rfile.read(size)) if size else None
        except ValueError:
            return 400, {"error": "the body must be JSON"}
        try:
            return self.server.handler(self.command, self.path, body)
        except UpstreamError as error:
            log("ERROR", "upstream request failed", path=self.path, error=error)
            return 502, {"error": str(error)}

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        """`_respond` logs requests."""


def serve(handler: Handler) -> None:
    """Serve `handler` and /health on the task's `http` port until the task is stopped."""
    exit_on_signal()
    port = int(os.environ["NOMAD_PORT_http"])  # noqa: SIM112 - the label keeps its case
    with _Server((HOST, port), _Request) as server:
        server.handler = handler
        log("INFO", "listening", address=f"{HOST}:{port}")
        server.serve_forever(poll_interval=60)
