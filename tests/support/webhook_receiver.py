"""An HTTP server on loopback that records webhook requests, and returns 404 for every GET except /ping."""

import contextlib
import http.server
import json
import socket
import threading
from collections.abc import Iterator
from typing import Any, NamedTuple


class Received(NamedTuple):
    path: str
    headers: dict[str, str]
    event: dict[str, Any]
    status: int


class Receiver:
    """Set `status` to choose the response. Status 0 sends back the request line, which is not valid HTTP."""

    def __init__(self) -> None:
        self.status = 204
        self.requests: list[Received] = []
        self.pings = 0
        receiver = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                event = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                status = receiver.status
                receiver.requests.append(Received(self.path, dict(self.headers), event, status))
                if status:
                    self.send_response(status)
                    self.end_headers()
                else:
                    self.wfile.write(self.raw_requestline + b"\r\n")

            def do_GET(self) -> None:
                if self.path != "/ping":
                    self.send_error(404)
                    return
                receiver.pings += 1
                self.send_response(200)
                self.end_headers()

            def log_message(self, *_: Any) -> None:
                """Keep the test output clean."""

        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.address = f"127.0.0.1:{self.server.server_port}"


@contextlib.contextmanager
def receiving(listener: socket.socket | None = None) -> Iterator[Receiver]:
    receiver = Receiver()
    if listener is not None:
        receiver.server.socket.close()
        receiver.server.socket = listener
    thread = threading.Thread(target=receiver.server.serve_forever, args=(0.05,), daemon=True)
    thread.start()
    try:
        yield receiver
    finally:
        receiver.server.shutdown()
        receiver.server.server_close()
        thread.join()
