"""A small HTTP client for the cluster's API over mutual TLS; standard library only."""

import http.client
import json
import ssl
import time
import urllib.parse
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec


class Reply(msgspec.Struct, frozen=True):
    """An API response. `body` is parsed JSON, or text if it is not JSON."""

    status: int
    body: Any
    index: int


class ApiError(Exception):
    """The request got a non-2xx response or no response."""


class ApiClient:
    """Calls one node's API, using a new connection for each call so that a killed node is detected immediately."""

    def __init__(self, address: str, tls: ssl.SSLContext | None = None, *, token: str = "") -> None:
        """`address` is host:port, `tls` is a client context (None for plain HTTP), and `token` is a secret ID."""
        self.address = address
        self._tls = tls
        self.token = token

    @classmethod
    def with_certificates(
        cls, address: str, ca: Path, cert: Path, key: Path, *, token: str = ""
    ) -> ApiClient:
        """Return a client that uses mutual TLS."""
        context = ssl.create_default_context(cafile=str(ca))
        context.load_cert_chain(str(cert), str(key))
        return cls(address, context, token=token)

    def send(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        timeout_s: float = 15.0,
        query: dict[str, str] | None = None,
    ) -> Reply:
        """Send one request. Raises ApiError if there is no response."""
        host, _, port = self.address.rpartition(":")
        connection: http.client.HTTPConnection
        if self._tls is None:
            connection = http.client.HTTPConnection(host, int(port), timeout=timeout_s)
        else:
            connection = http.client.HTTPSConnection(
                host, int(port), timeout=timeout_s, context=self._tls
            )
        target = path + ("?" + urllib.parse.urlencode(query) if query else "")
        try:
            connection.request(
                method,
                target,
                body=None if body is None else json.dumps(body).encode(),
                headers={"X-Nomad-Token": self.token} if self.token else {},
            )
            response = connection.getresponse()
            raw = response.read()
        except (OSError, http.client.HTTPException) as error:
            raise ApiError(f"{method} {target} at {self.address}: {error}") from error
        finally:
            connection.close()
        try:
            parsed = json.loads(raw)
        except ValueError:
            parsed = raw.decode("utf-8", "replace")
        return Reply(response.status, parsed, int(response.headers.get("X-Nomad-Index") or 0))

    def get(self, path: str, /, **query: str) -> Any:
        """Send a GET and return the body. Raises ApiError for any status other than 2xx."""
        return self._send_checked("GET", path, None, query)

    def put(self, path: str, body: Any = None, /, **query: str) -> Any:
        """Send a PUT and return the body. Raises ApiError for any status other than 2xx."""
        return self._send_checked("PUT", path, body, query)

    def delete(self, path: str, /, **query: str) -> Any:
        """Send a DELETE and return the body. Raises ApiError for any status other than 2xx."""
        return self._send_checked("DELETE", path, None, query)

    def _send_checked(self, method: str, path: str, body: Any, query: dict[str, str]) -> Any:
        reply = self.send(method, path, body, query=query)
        if not 200 <= reply.status < 300:
            raise ApiError(f"{method} {path} at {self.address}: {reply.status} {reply.body}")
        return reply.body


def until(look: Callable[[], Any], *, seconds: float, what: str, every_s: float = 0.05) -> Any:
    """Poll `look` until it returns a truthy value, and return that value. Raises a descriptive TimeoutError."""
    deadline = time.monotonic() + seconds
    last: object = None
    is_last_attempt = False
    while not is_last_attempt:
        # One slow attempt can use up the time, so the last one starts after the deadline.
        is_last_attempt = time.monotonic() >= deadline
        try:
            result = look()
            if result:
                return result
            last = result
        except ApiError as error:
            last = error
        time.sleep(every_s)
    raise TimeoutError(f"waited {seconds:g} s for {what}; last seen: {last!r}")
