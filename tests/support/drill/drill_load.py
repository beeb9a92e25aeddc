"""A steady load of HTTP requests through the clients' proxies, and of API writes through their agents.

Every request uses a new connection and is sent once, so each failure that a user could see is counted.
"""

import contextlib
import dataclasses
import http.client
import itertools
import threading
import time

from nomadpy.demo.client import ApiError
from tests.support.waiting import wait

PROXY_PORT = 8080
TIMEOUT_S = 30


@dataclasses.dataclass
class Request:
    number: int
    started: float
    ended: float
    error: str


class Stream:
    """Calls `send(host, number)` for each of `hosts()` in turn, one request at a time."""

    def __init__(self, send, hosts, pause_s):
        self.requests = []
        self._send, self._hosts, self._pause_s = send, hosts, pause_s
        self._avoided = set()
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self):
        for number in itertools.count():
            if self._stopped.wait(self._pause_s):
                return
            hosts = [host for host in self._hosts() if host not in self._avoided]
            if not hosts:
                continue
            host, started, error = hosts[number % len(hosts)], time.time(), ""
            try:
                self._send(host, number)
            except (ApiError, OSError, http.client.HTTPException) as cause:
                error = f"{time.strftime('%X')} {host.name}: {cause}"
            self.requests.append(Request(number, started, time.time(), error))

    def flush(self):
        """Return once the request in flight has ended."""
        now = time.time()
        wait(lambda: self.requests and self.requests[-1].started > now, "the next request")

    @contextlib.contextmanager
    def avoiding(self, host):
        """Take a host out of rotation, as a load balancer would."""
        self._avoided.add(host)
        self.flush()
        try:
            yield
        finally:
            self._avoided.remove(host)

    def wait_until_steady(self):
        now = time.time()

        def is_steady():
            last = self.requests[-10:]
            return len(last) == 10 and all(
                request.started > now and not request.error for request in last
            )

        wait(is_steady, "ten successful requests in a row")

    def stop(self):
        self._stopped.set()
        self._thread.join()


def fetch_page(host, _number=0):
    connection = http.client.HTTPConnection(host.address, PROXY_PORT, timeout=TIMEOUT_S)
    with contextlib.closing(connection):
        connection.request("GET", "/")
        response = connection.getresponse()
        if (reply := (response.status, response.read())) != (200, b"hello\n"):
            raise ApiError(f"unexpected response: {reply}")


class Load:
    """Each write creates a variable under `prefix`."""

    def __init__(self, cluster, prefix):
        self._cluster, self._prefix = cluster, prefix
        self.http = Stream(fetch_page, lambda: cluster.clients, 0.1)
        self.writes = Stream(self._write, lambda: cluster.clients, 0.25)

    def _write(self, host, number):
        path, body = f"/v1/var/{self._prefix}/{number}", {"Items": {"number": str(number)}}
        reply = self._cluster.api(host).send("PUT", path, body, timeout_s=TIMEOUT_S)
        if reply.status != 200:
            raise ApiError(f"{reply.status} {reply.body}")

    @contextlib.contextmanager
    def avoiding(self, host):
        with self.http.avoiding(host), self.writes.avoiding(host):
            yield

    def wait_until_steady(self):
        self.http.wait_until_steady()
        self.writes.wait_until_steady()

    def close(self):
        self.http.stop()
        self.writes.stop()

    def lost_writes(self):
        """Return the acknowledged writes that the cluster does not have."""
        listed = self._cluster.api().get("/v1/vars", prefix=f"{self._prefix}/")
        stored = {int(row["Path"].rpartition("/")[2]) for row in listed}
        return [
            request
            for request in self.writes.requests
            if not request.error and request.number not in stored
        ]
