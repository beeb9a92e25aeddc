"""A read-only web server for run results, bound to loopback."""

import http.server
import threading
from http import HTTPStatus
from pathlib import Path
from urllib.parse import unquote, urlsplit

HOST = "127.0.0.1"
MAX_AT_ONCE = 16
IDLE_S = 10.0
CHUNK = 1 << 16
KINDS = {
    ".html": "text/html; charset=utf-8",
    ".json": "application/json",
    ".jsonl": "text/plain; charset=utf-8",
    ".log": "text/plain; charset=utf-8",
    ".txt": "text/plain; charset=utf-8",
}
# Reports contain cluster data, so block scripts and external requests.
HEADERS = {
    "Content-Security-Policy": "default-src 'none'; style-src 'unsafe-inline'",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-store",
}


class _Handler(http.server.BaseHTTPRequestHandler):
    server_version = "jepsen-style"
    sys_version = ""
    timeout = IDLE_S
    protocol_version = "HTTP/1.0"
    server: Store

    def do_GET(self) -> None:
        self._respond(body=True)

    def do_HEAD(self) -> None:
        self._respond(body=False)

    def _respond(self, *, body: bool) -> None:
        if not self.server.is_own(self.headers.get("Host", "")):
            # Prevent DNS rebinding.
            self.send_error(HTTPStatus.MISDIRECTED_REQUEST)
            return
        file = self.server.find(self.path)
        if file is None:
            self.send_error(HTTPStatus.NOT_FOUND)
            return
        with file.open("rb") as source:
            self.send_response(HTTPStatus.OK)
            self.send_header("Content-Type", KINDS[file.suffix])
            self.send_header("Content-Length", str(file.stat().st_size))
            for name, value in HEADERS.items():
                self.send_header(name, value)
            self.end_headers()
            while body and (chunk := source.read(CHUNK)):
                self.wfile.write(chunk)

    def log_message(self, format: str, *args: object) -> None:
        """Disable the access log."""


class Store(http.server.ThreadingHTTPServer):
    """Serves one directory. Connections beyond MAX_AT_ONCE are closed immediately."""

    daemon_threads = True

    def __init__(self, folder: Path, port: int) -> None:
        """port: 0 picks a free one. Raises OSError if it is in use."""
        self._directory = folder.resolve()
        self._free = threading.BoundedSemaphore(MAX_AT_ONCE)
        super().__init__((HOST, port), _Handler)

    @property
    def address(self) -> str:
        """The server's URL."""
        return f"http://{HOST}:{self.server_address[1]}/"

    def is_own(self, host: str) -> bool:
        """Whether a Host header names this machine's loopback, or there is none."""
        return host.rpartition(":")[0] in ("", HOST, "localhost") or host in (HOST, "localhost")

    def find(self, target: str) -> Path | None:
        """Return the requested file, or None unless it is a result file inside the directory."""
        path = unquote(urlsplit(target).path)
        if "\0" in path or not path.startswith("/"):
            return None
        try:
            # Resolve symlinks first, so that none escapes the directory. `latest` stays inside it.
            file = (self._directory / path.lstrip("/")).resolve()
            if file.is_dir():
                file = (file / "index.html").resolve()
            is_contained = file.is_relative_to(self._directory) and file.is_file()
        except OSError, RuntimeError, ValueError:
            return None
        return file if is_contained and file.suffix in KINDS else None

    def process_request(self, request: object, client_address: object) -> None:
        if not self._free.acquire(blocking=False):
            self.shutdown_request(request)  # type: ignore[arg-type]
            return
        super().process_request(request, client_address)  # type: ignore[arg-type]

    def process_request_thread(self, request: object, client_address: object) -> None:
        try:
            super().process_request_thread(request, client_address)  # type: ignore[arg-type]
        finally:
            self._free.release()

    def handle_error(self, request: object, client_address: object) -> None:
        """Ignore clients that disconnect mid-response."""
