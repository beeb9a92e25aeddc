"""An HTTP server on the lab's LAN that stores tasks' inputs and results, and holds tasks in the middle of their work."""

import collections
import contextlib
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from jepsen_style.lab.lan import GATEWAY


class WorkServer(ThreadingHTTPServer):
    """`GET /hold/GATE/TASK` responds once the gate is open. `GET` and `PUT` of any other path read and write `files`.

    arrivals: for each gate, the task and the address of every request so far.
    """

    def __init__(self):
        super().__init__((GATEWAY, 0), _Handler)
        self.url = f"http://{GATEWAY}:{self.server_port}"
        self.files = {}
        self.gates = collections.defaultdict(threading.Event)
        self.arrivals = collections.defaultdict(list)

    def tasks_at(self, gate, host):
        """Return the tasks that have reached a gate from a host."""
        return [task for task, address in self.arrivals[gate] if address == host.address]


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path.startswith("/hold/"):
            gate, task = self.path.split("/")[2:]
            opened = self.server.gates[gate]
            self.server.arrivals[gate].append((task, self.client_address[0]))
            opened.wait()
            self._respond(b"")
        elif self.path in self.server.files:
            self._respond(self.server.files[self.path].encode())
        else:
            self.send_error(404)

    def do_PUT(self):
        self.server.files[self.path] = self.rfile.read(int(self.headers["Content-Length"])).decode()
        self._respond(b"")

    def _respond(self, body):
        # The task's host may have lost power in the meantime.
        with contextlib.suppress(OSError):
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def work_server():
    with WorkServer() as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
            for gate in list(server.gates.values()):
                gate.set()
