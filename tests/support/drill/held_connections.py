"""Connections that a user of the default drill's application keeps open through a fault."""

import contextlib
import http.client
import secrets
from concurrent.futures import ThreadPoolExecutor

from nomadpy.demo.client import ApiError
from tests.support.drill.production_client import connect, request


class HeldConnections:
    """Through each host's ingress, a pooled connection between two requests, and an idle one that waits for an event."""

    def __init__(self, hosts, tls):
        self._hosts, self._tls = hosts, tls
        self._open = contextlib.ExitStack()
        self._pooled, self._idle = {}, {}
        try:
            for host in hosts:
                self._pooled[host] = self._connect_and_keep(host)
                stream = self._connect(host)
                stream.request("GET", "/cgi-bin/events")
                self._idle[host] = self._open.enter_context(stream.getresponse())
                _read_until(self._idle[host], "events")
        except (OSError, http.client.HTTPException) as error:
            self.close()
            raise ApiError(f"cannot hold a connection to {host.name}: {error!r}") from error

    def _connect(self, host):
        return self._open.enter_context(contextlib.closing(connect(host, self._tls)))

    def _connect_and_keep(self, host):
        """An ingress that is reloading closes each connection after its response."""
        for _ in range(3):
            connection = self._connect(host)
            _reuse(connection)
            if connection.sock:
                return connection
        raise ConnectionError("the ingress kept none of three connections alive")

    def use(self, rebooted=()):
        """Queue a job, and return whether each connection `works`, was `closed` or `hangs`, by kind and host.

        rebooted: the hosts whose idle connection is left out, because nothing in the cluster knows about it anymore.
        """
        job = f"job-{secrets.token_hex(4)}"
        request(next(host for host in self._hosts if host.is_on), self._tls, query=job)
        with ThreadPoolExecutor(2 * len(self._hosts)) as pool:
            futures = {}
            for host in self._hosts:
                futures["pooled", host] = pool.submit(_outcome, _reuse, self._pooled[host])
                if host not in rebooted:
                    futures["idle", host] = pool.submit(
                        _outcome, _read_until, self._idle[host], job
                    )
        return {key: future.result() for key, future in futures.items()}

    def close(self):
        self._open.close()


def _reuse(connection):
    assert connection.sock, "the ingress did not keep the connection alive"
    connection.request("GET", "/cgi-bin/ledger")
    connection.getresponse().read()


def _read_until(stream, line):
    if f"{line}\n".encode() not in stream:
        raise ConnectionError(f"the stream ended before {line!r}")


def _outcome(use, *arguments):
    try:
        use(*arguments)
    except TimeoutError:
        return "hangs"
    except OSError, http.client.HTTPException:
        return "closed"
    return "works"
