"""A single-use web server that receives the OIDC redirect after a browser login."""

import contextlib
import http.server
import os
import queue
import socket
import socketserver
import sys
import threading
from types import TracebackType
from typing import Any
from urllib.parse import parse_qs, urlsplit
lazy import webbrowser

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.runtime.entropy import SystemEntropy

PATH = "/oidc/callback"
WAIT_S = 300.0
"""The servers expire pending logins after this long."""
READ_S = 10.0

_PAGE = """<!DOCTYPE html>
<html lang="en"><head><meta charset="utf-8"><title>{title}</title></head>
<body style="font-family: sans-serif; margin: 4em"><h1>{title}</h1><p>{text}</p></body></html>
"""
# The servers have not verified the provider's response yet and may still reject it.
_DONE = (
    "Return to your terminal",
    "Check your terminal for the login result. You can close this window.",
)
_FAILED = ("Login failed", "See your terminal for details. You can close this window.")
_UNKNOWN = ("Unexpected request", "This request does not match a pending login.")


class Callback:
    """A context manager that listens for the redirect. `nonce` identifies this login to the servers."""

    def __init__(self, address: str) -> None:
        """Listen on host:port (port 0 picks a free port). Raises UsageError or CliError if the address is unusable."""
        host, _, port = address.rpartition(":")
        if not host or not port.isdecimal() or int(port) > 65535:
            raise UsageError(f"-oidc-callback-addr must be host:port, not {address!r}")
        self.nonce = SystemEntropy().token_bytes(20).hex()
        self._state = ""
        self._responses: queue.Queue[dict[str, str]] = queue.Queue()
        try:
            self._server = _listen(host.strip("[]"), int(port), self._receive)
        except OSError as cause:
            raise CliError(
                f"Cannot listen for the login redirect on {address}: {cause.strerror or cause}.\n"
                "Use -oidc-callback-addr to choose another address that the auth method allows."
            ) from cause
        self.redirect_uri = f"http://{host}:{self._server.server_port}{PATH}"
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.1,), daemon=True)

    def __enter__(self) -> Callback:
        self._thread.start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._server.shutdown()
        self._server.server_close()

    def wait(self, auth_url: str) -> dict[str, str]:
        """Return the provider's State, Code, and Iss. Raises CliError if the login is denied or times out."""
        self._state = parse_qs(urlsplit(auth_url).query).get("state", [""])[0]
        try:
            response = self._responses.get(timeout=WAIT_S)
        except queue.Empty as cause:
            raise CliError(
                f"Login timed out after {WAIT_S:g} seconds. To try again, run: nomadpy login"
            ) from cause
        if "error" in response:
            description = " ".join(
                filter(None, (response["error"], response.get("error_description")))
            )
            raise CliError(f"The identity provider denied the login: {description}")
        return {name: response.get(name.lower(), "") for name in ("State", "Code", "Iss")}

    def _receive(self, target: str) -> tuple[int, tuple[str, str]]:
        """Handle one browser request, ignoring any that do not belong to this login."""
        parts = urlsplit(target)
        response = {name: values[0] for name, values in parse_qs(parts.query).items()}
        if parts.path != PATH or not self._state or response.get("state") != self._state:
            return 404, _UNKNOWN
        if "error" not in response and not response.get("code"):
            return 400, _UNKNOWN
        self._responses.put(response)
        return 200, _FAILED if "error" in response else _DONE


def _listen(host: str, port: int, receive: Any) -> http.server.ThreadingHTTPServer:
    class Handler(http.server.BaseHTTPRequestHandler):
        timeout = READ_S

        def do_GET(self) -> None:
            """Respond with a status page."""
            status, (title, text) = receive(self.path)
            body = _PAGE.format(title=title, text=text).encode()
            self.send_response(status)
            self.send_header("Content-Type", "text/html; charset=utf-8")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: Any) -> None:
            """Suppress the access log, because the URL contains the authorization code."""

    class Server(http.server.ThreadingHTTPServer):
        # Browsers open connections they may never use, so each one gets its own thread.
        daemon_threads = True
        address_family = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0][0]

        def server_bind(self) -> None:
            """Bind without resolving the hostname, which can be slow."""
            socketserver.TCPServer.server_bind(self)
            self.server_name, self.server_port = host, self.server_address[1]

        def handle_error(self, *_: Any) -> None:
            """Ignore browser disconnects."""

    return Server((host, port), Handler)


def open_browser(url: str) -> bool:
    """Open a graphical browser if one is available, and return whether it opened."""
    graphical = os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY")
    if sys.platform.startswith("linux") and not (graphical or os.environ.get("BROWSER")):
        return False
    with contextlib.suppress(OSError, webbrowser.Error):
        return webbrowser.open(url)
    return False
