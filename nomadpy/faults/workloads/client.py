"""A keep-alive HTTP client for one node, whose errors say whether the request may have taken effect."""

import http.client
import json
import os
import ssl
import urllib.parse
from pathlib import Path
from typing import Any

import msgspec

from nomadpy.pki.pem import client_context, load_certificate


class NotDoneError(Exception):
    """The request had no effect: it was not sent, or it was rejected."""


class OutcomeUnknownError(Exception):
    """The request may have taken effect, or may still do so."""


class Answer(msgspec.Struct, frozen=True):
    """A response with a status below 500. `body` is parsed JSON or text, and `index` is X-Nomad-Index or 0.

    next_token: selects the next page of a list, if there is one.
    """

    status: int
    body: Any
    index: int
    raw: bytes = b""
    next_token: str = ""


class NodeClient:
    """One client's connection to one node. Not thread-safe."""

    def __init__(self, name: str, address: str, tls: ssl.SSLContext | None, timeout_s: float = 5.0):
        """address: host:port. tls: None for plain HTTP."""
        self.name = name
        self.address = address
        self._tls = tls
        self.timeout_s = timeout_s
        self.headers: dict[str, str] = {}
        self._connection: http.client.HTTPConnection | None = None

    def send(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        query: dict[str, str] | None = None,
        timeout_s: float | None = None,
    ) -> Answer:
        """Send a request. Raises NotDoneError if nothing was sent, or OutcomeUnknownError for a 5xx or no response."""
        connection = self._connect(timeout_s or self.timeout_s)
        try:
            payload = None if body is None else json.dumps(body).encode()
            connection.request(method, self._target(path, query), payload, self.headers)
            response = connection.getresponse()
            raw = response.read()
        except (OSError, http.client.HTTPException) as error:
            self.close()
            raise OutcomeUnknownError(f"{type(error).__name__} {error}".strip()) from error
        text = raw.decode("utf-8", "replace")
        if response.status >= 500:
            raise OutcomeUnknownError(f"{response.status} {text}")
        if response.status == 429:
            raise NotDoneError(f"429 {text}")
        try:
            parsed = json.loads(raw)
        except ValueError:
            parsed = text
        index = int(response.headers.get("X-Nomad-Index") or 0)
        next_token = response.headers.get("X-Nomad-NextToken", "")
        return Answer(response.status, parsed, index, raw, next_token)

    def rows(self, path: str, prefix: str) -> list[Any]:
        """List the objects under a prefix. Raises as `send` does, or NotDoneError if rejected."""
        response = self.send("GET", path, query={"prefix": prefix})
        if response.status != 200:
            raise NotDoneError(f"GET {path}: {response.body}")
        return list(response.body or [])

    def _target(self, path: str, query: dict[str, str] | None) -> str:
        return urllib.parse.quote(path) + (f"?{urllib.parse.urlencode(query)}" if query else "")

    def _connect(self, timeout_s: float) -> http.client.HTTPConnection:
        connection = self._connection
        if connection is not None and connection.sock is not None:
            connection.sock.settimeout(timeout_s)
            return connection
        self._connection = self._open(timeout_s)
        return self._connection

    def _open(self, timeout_s: float) -> http.client.HTTPConnection:
        """Open a connection. Raises NotDoneError."""
        host, _, port = self.address.rpartition(":")
        connection: http.client.HTTPConnection
        if self._tls is None:
            connection = http.client.HTTPConnection(host, int(port), timeout=timeout_s)
        else:
            connection = http.client.HTTPSConnection(
                host, int(port), timeout=timeout_s, context=self._tls
            )
        try:
            # No request has been sent yet, so any TCP or TLS failure is definite.
            connection.connect()
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            raise NotDoneError(f"not connected: {type(error).__name__} {error}".strip()) from error
        return connection

    def close(self) -> None:
        """Close the connection. The next request opens a new one."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None


def tls_context(ca: str, cert: str, key: str) -> ssl.SSLContext:
    """Return a context that verifies the node's address or name against `ca` and presents our certificate."""
    context = client_context(ca)
    if cert:
        load_certificate(context, cert, key)
    return context


def tls_from_environment() -> ssl.SSLContext:
    """Build a context from NOMAD_CACERT, NOMAD_CLIENT_CERT and NOMAD_CLIENT_KEY.

    Raises ValueError, naming the variable, if a file is unusable.
    """
    names = ("NOMAD_CACERT", "NOMAD_CLIENT_CERT", "NOMAD_CLIENT_KEY")
    ca, cert, key = (os.environ.get(name, "") for name in names)
    for name, file in zip(names, (ca, cert, key), strict=True):
        if file and not Path(file).is_file():
            raise ValueError(f"{name}: the file {file} does not exist")
    if bool(cert) != bool(key):
        raise ValueError("NOMAD_CLIENT_CERT and NOMAD_CLIENT_KEY must be set together")
    try:
        return tls_context(ca, cert, key)
    except ssl.SSLError as cause:
        raise ValueError(
            f"{', '.join(names)}: cannot load these PEM files as a certificate and key: {cause}"
        ) from cause
