"""The application's user, who writes over HTTPS through each host's ingress and keeps a ledger of acknowledged writes."""

import contextlib
import http.client
import socket
from typing import NamedTuple

from nomadpy.demo.client import ApiError
from tests.support.drill.drill_load import Stream

HOST_NAME = "ledger.example"
_TIMEOUT_S = 15
_PAUSE_S = 0.2


class Reply(NamedTuple):
    """instance: the ID of the allocation that responded."""

    release: str
    instance: str
    body: str


def connect(host, tls):
    """Return an HTTPS connection to the application through a host's ingress."""
    connection = http.client.HTTPConnection(HOST_NAME)
    with socket.create_connection((host.address, 443), _TIMEOUT_S) as plain:
        connection.sock = tls.wrap_socket(plain, server_hostname=HOST_NAME)
    return connection


def request(host, tls, method="GET", query=""):
    """Send one request, without retries. Raises ApiError unless it succeeds."""
    try:
        with contextlib.closing(connect(host, tls)) as connection:
            connection.request(method, f"/cgi-bin/ledger?{query}")
            response = connection.getresponse()
            body = response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        raise ApiError(f"{host.name}: {error!r}") from error
    if response.status != 200:
        raise ApiError(f"{response.status} {body[:200]!r}")
    return Reply(response.headers["X-Release"], response.headers["X-Instance"], body)


class Client(Stream):
    """Writes consecutive numbers until it is stopped. ledger: the reply to each acknowledged number."""

    def __init__(self, hosts, tls):
        self.ledger = {}
        self._tls = tls
        super().__init__(self._write, hosts, _PAUSE_S)

    def _write(self, host, number):
        self.ledger[number] = request(host, self._tls, "POST", number)

    def since(self, timestamp):
        """Return the requests that ended after `timestamp`."""
        return [sent for sent in self.requests if sent.ended > timestamp]

    def replies_since(self, timestamp):
        requests = self.since(timestamp)
        return [self.ledger[r.number] for r in requests if r.started > timestamp and not r.error]

    def stored(self, listing="all"):
        """Return the numbers in the database, or in another of the application's listings."""
        return list(map(int, request(self._hosts()[0], self._tls, query=listing).body.split()))
