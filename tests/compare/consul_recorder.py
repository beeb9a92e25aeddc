"""A stand-in for a Consul agent and a download server, which records what it is sent."""

import contextlib
import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

_SELF = {
    "Config": {"Datacenter": "dc1", "NodeName": "consul", "Version": "1.20.0", "Server": True},
    "DebugConfig": {"ConnectEnabled": True, "GRPCPort": 8502, "GRPCTLSPort": -1},
    "Member": {"Addr": "127.0.0.1", "Tags": {"build": "1.20.0"}},
}
_REPLIES = {
    "/v1/agent/self": _SELF,
    "/v1/acl": {"AccessorID": "accessor", "SecretID": "secret"},
    "/v1/config": True,
}


@contextlib.contextmanager
def recorded_requests() -> Iterator[set[str]]:
    """Listen on Consul's port, and yield the requests so far, each with its headers and body."""
    requests: set[str] = set()

    class Handler(BaseHTTPRequestHandler):
        def answer(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            requests.add(f"{self.path}\n{self.headers}{body.decode()}")
            reply = next((_REPLIES[path] for path in _REPLIES if self.path.startswith(path)), {})
            self.send_response(200)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(reply).encode())

        do_GET = do_PUT = do_POST = answer  # noqa: N815

        def log_message(self, *_) -> None:
            """Keep the comparison's output clean."""

    with ThreadingHTTPServer(("127.0.0.1", 8500), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield requests
        finally:
            server.shutdown()
