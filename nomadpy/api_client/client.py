"""The HTTP client shared by all commands, built on http.client with a persistent connection."""

from __future__ import annotations

import functools
import http.client
import json
import os
import selectors
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import quote, urlencode, urlsplit

from nomadpy.api_client.errors import ApiError, CliError

if TYPE_CHECKING:
    import ssl

DEFAULT_ADDRESS = "http://127.0.0.1:4646"
CONNECT_S = 10.0
ANSWER_S = 330.0  # the longest blocking query plus jitter
_SSH_LOGIN_S = 120.0  # The user may have to answer a prompt.
_READ_ONLY_PUTS = ("/v1/search", "/v1/validate/", "/v1/jobs/parse", "/v1/jobs/statuses")
_MAX_SOCKET_PATH_BYTES = 107
_TLS_CLOSED = ("SSLEOFError", "SSLZeroReturnError")
_IN_TARGETS = "%/?&=:@!$'()*+,;~[]"

Query = dict[str, Any]


class Settings(NamedTuple):
    """The agent's address and the caller's credentials. The last four fields come from a named context."""

    address: str = DEFAULT_ADDRESS
    region: str = ""
    namespace: str = ""
    token: str = ""
    ca_cert: str = ""
    ca_path: str = ""
    client_cert: str = ""
    client_key: str = ""
    server_name: str = ""
    skip_verify: bool = False
    context: str = ""
    ca_pem: str = ""
    ssh: str = ""
    ssh_options: tuple[str, ...] = ()


class Answered(NamedTuple):
    """A complete HTTP response."""

    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def nomad_index(self) -> int:
        """The X-Nomad-Index header, or 0 if it is missing."""
        text = self.headers.get("x-nomad-index", "0")
        return int(text) if text.isdecimal() else 0


class Client:
    """Sends requests to one agent. On failure, `doing` completes the message "Error ..."."""

    def __init__(self, settings: Settings, *, answer_s: float = ANSWER_S) -> None:
        """`answer_s` is the read timeout."""
        self.settings = settings
        self._read_timeout_s = answer_s
        if "://" not in settings.address:
            self.settings = settings._replace(address=f"http://{settings.address}")
        try:
            self._parts = urlsplit(self.settings.address)
        except ValueError as cause:
            raise CliError(
                f"Invalid address {settings.address}: {cause}.\nCheck -address or NOMAD_ADDR."
            ) from cause
        if self._parts.scheme not in ("http", "https", "unix"):
            raise CliError(
                f"Invalid address {settings.address}: it must start with http://, https://, or unix://.\n"
                f"Check -address or NOMAD_ADDR. For example: NOMAD_ADDR={DEFAULT_ADDRESS}"
            )
        self._connection: http.client.HTTPConnection | None = None
        self._has_responded = False

    def get(
        self, path: str, query: Query | None = None, *, doing: str = "querying the agent"
    ) -> Any:
        """Send a GET and return the JSON body. Raises ApiError for any status other than 2xx."""
        return self.ask("GET", path, query=query, doing=doing)[0]

    def get_indexed(
        self, path: str, query: Query | None = None, *, doing: str = "querying the agent"
    ) -> tuple[Any, int]:
        """Send a GET and return the JSON body and the index for a subsequent blocking query."""
        return self.ask("GET", path, query=query, doing=doing)

    def put(
        self, path: str, body: Any = None, query: Query | None = None, *, doing: str = "writing"
    ) -> Any:
        """Send a PUT and return the JSON body, or None if it is empty."""
        return self.ask("PUT", path, body=body, query=query, doing=doing)[0]

    def delete(self, path: str, query: Query | None = None, *, doing: str = "deleting") -> Any:
        """Send a DELETE and return the JSON body, or None if it is empty."""
        return self.ask("DELETE", path, query=query, doing=doing)[0]

    def ask(
        self, method: str, path: str, *, body: Any = None, query: Query | None = None, doing: str
    ) -> tuple[Any, int]:
        """Return a response's JSON body and index. Raises ApiError, or CliError if there is no response."""
        data = None if body is None else json.dumps(body, default=_base64).encode()
        response = self.raw(method, path, data=data, query=query)
        if not 200 <= response.status < 300:
            raise self.failed(response, doing)
        if not response.body.strip():
            return None, response.nomad_index
        try:
            return json.loads(response.body), response.nomad_index
        except ValueError as cause:
            raise CliError(
                f"Error {doing}: the server at {self.settings.address} is not a Nomad agent (the response "
                "is not JSON).\n"
                "Check NOMAD_ADDR."
            ) from cause

    def failed(self, answer: Answered, doing: str) -> ApiError:
        """Convert a response to an error. Explaining a permission error may require looking up the token."""
        text, advice = answer.body.decode("utf-8", "replace"), ""
        if answer.status == 403:
            from nomadpy.api_client.permission_errors import advice_for

            advice = advice_for(self, text, answer.headers)
        return ApiError(answer.status, text, doing, advice)

    def raw(
        self,
        method: str,
        path: str,
        *,
        data: bytes | None = None,
        query: Query | None = None,
        headers: dict[str, str] | None = None,
    ) -> Answered:
        """Send a request and return the response, whatever its status. Raises CliError if there is no response."""
        if self.settings.context and _is_write(method, path):
            _announce(self.settings.context)
        if self._connection is not None and _was_closed(self._connection):
            self.close()
        fresh = self._connection is None
        try:
            response = self._send(method, path, data, query, headers)
            self._has_responded = True
            return Answered(response.status, _lower(response), response.read())
        except (http.client.RemoteDisconnected, BrokenPipeError, ConnectionResetError) as error:
            self._connection = None
            # The agent may have closed the idle connection. Retry only read-only requests.
            if not fresh and method == "GET":
                return self.raw(method, path, data=data, query=query, headers=headers)
            raise self._unreachable(error) from error
        except (OSError, http.client.HTTPException) as error:
            self._connection = None
            raise self._unreachable(error) from error

    @contextmanager
    def stream(
        self, path: str, query: Query | None = None, *, doing: str
    ) -> Iterator[Iterator[bytes]]:
        """Stream the body of a GET over a dedicated connection."""
        connection = self._connect(timeout_s=None)
        try:
            connection.request("GET", self._target(path, query), headers=self._headers())
            response = connection.getresponse()
            if response.status != 200:
                raise self.failed(
                    Answered(response.status, _lower(response), response.read()), doing
                )
            yield iter(lambda: response.read1(65536), b"")
        except (OSError, http.client.HTTPException) as error:
            raise self._unreachable(error) from error
        finally:
            connection.close()

    def close(self) -> None:
        """Close the idle connection. The next request opens a new one."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def open_socket(self) -> socket.socket:
        """Return a connected socket for a WebSocket, with the TLS handshake complete."""
        if self.settings.context:
            _announce(self.settings.context)
        connection = self._connect(timeout_s=CONNECT_S)
        try:
            connection.connect()
        except (OSError, http.client.HTTPException) as error:
            raise self._unreachable(error) from error
        assert connection.sock is not None
        return connection.sock

    @property
    def host(self) -> str:
        """The value of the Host header."""
        return "localhost" if self._parts.scheme == "unix" else self._parts.netloc

    def target(self, path: str, query: Query | None = None) -> str:
        """The request target, with namespace and region."""
        return self._target(path, query)

    def _send(
        self,
        method: str,
        path: str,
        data: bytes | None,
        query: Query | None,
        headers: dict[str, str] | None,
    ) -> http.client.HTTPResponse:
        if self._connection is None:
            self._connection = self._connect(timeout_s=self._read_timeout_s)
        all_headers = {**self._headers(), **(headers or {})}
        self._connection.request(method, self._target(path, query), body=data, headers=all_headers)
        return self._connection.getresponse()

    def _target(self, path: str, query: Query | None) -> str:
        # A path passed to `operator api` may contain characters that are invalid in a request line.
        path = quote(path, safe=_IN_TARGETS)
        words = {k: _word(v) for k, v in (query or {}).items() if v is not None}
        if self.settings.namespace:
            words.setdefault("namespace", self.settings.namespace)
        if self.settings.region:
            words.setdefault("region", self.settings.region)
        if not words:
            return path
        return f"{path}{'&' if '?' in path else '?'}{urlencode(words)}"

    def _headers(self) -> dict[str, str]:
        return {"X-Nomad-Token": self.settings.token} if self.settings.token else {}

    def _connect(self, *, timeout_s: float | None) -> http.client.HTTPConnection:
        if self._parts.scheme == "unix":
            return _UnixConnection(self._parts.path, timeout_s)
        try:
            host = self._parts.hostname or "127.0.0.1"
            port = self._parts.port or (443 if self._parts.scheme == "https" else 80)
        except ValueError as cause:
            raise CliError(
                f"Invalid address {self.settings.address}: {cause}.\nCheck NOMAD_ADDR."
            ) from cause
        if self._parts.scheme == "http":
            connection = _PlainConnection(host, port, timeout_s)
        else:
            connection = _TLSConnection(
                host, port, timeout_s, self._tls_context(), self.settings.server_name or host
            )
        if self.settings.ssh:
            from nomadpy.api_client import _ssh_tunnel

            connection.open_tunnel = lambda: _ssh_tunnel.connect(
                self.settings.ssh, self.settings.ssh_options, host, port
            )
        return connection

    def _tls_context(self) -> ssl.SSLContext:
        import ssl

        from nomadpy.pki.pem import client_context, load_certificate, verifying_context

        settings = self.settings
        try:
            if settings.ca_pem and not (settings.ca_cert or settings.ca_path):
                context = verifying_context(
                    cadata=settings.ca_pem.encode("ascii", "ignore").decode()
                )
            else:
                context = client_context(settings.ca_cert, settings.ca_path)
            if settings.client_cert:
                load_certificate(context, settings.client_cert, settings.client_key)
        except OSError as cause:
            files = ", ".join(
                f
                for f in (
                    settings.ca_cert,
                    settings.ca_path,
                    settings.client_cert,
                    settings.client_key,
                )
                if f
            )
            raise CliError(
                f"Cannot load the TLS files ({files or 'context ' + settings.context}): {cause}.\n"
                "Check that NOMAD_CACERT, NOMAD_CLIENT_CERT, and NOMAD_CLIENT_KEY point to PEM files."
            ) from cause
        if settings.skip_verify:
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        return context

    def _unreachable(self, error: Exception) -> CliError:
        settings, general = self.settings, self._connection_error(error)
        untrusted = type(error).__name__ == "SSLCertVerificationError"
        if settings.ssh and not untrusted:
            return CliError(
                f"Cannot reach the agent at {settings.address} through {settings.ssh}.\n"
                f"Check that `ssh {settings.ssh}` works, that its sshd allows TCP forwarding, and that the agent is running.",
                away=True,
            )
        if not settings.context:
            return general
        save = f"nomadpy context save -replace -context {settings.context}"
        advice = f"Check that the agent is running. To use another of the cluster's hosts, run: {save} -address URL {settings.context}"
        if untrusted:
            advice = f"If the CA was rotated, run: {save} -ca-cert FILE {settings.context}"
        cause = str(general).partition("\n")[0]
        return CliError(
            f'{cause}\nThe context is "{settings.context}". {advice}', away=general.away
        )

    def _connection_error(self, error: Exception) -> CliError:
        address = self.settings.address
        name = type(error).__name__
        if isinstance(error, ConnectionRefusedError | FileNotFoundError):
            return CliError(
                f"Cannot connect to the agent at {address}: connection refused.\n"
                "Check that the agent is running and that NOMAD_ADDR is correct. For a local test cluster, run: nomadpy agent -dev",
                away=True,
            )
        if isinstance(error, socket.gaierror):
            return CliError(
                f"Cannot connect to the agent at {address}: the hostname cannot be resolved.\nCheck NOMAD_ADDR."
            )
        if name == "SSLCertVerificationError":
            return CliError(
                f"The certificate of {address} is not trusted: "
                f"{str(getattr(error, 'verify_message', error)).rstrip('.')}.\n"
                "Set NOMAD_CACERT to the cluster's CA certificate (nomad-agent-ca.pem). "
                "If the certificate does not include this address, also set NOMAD_TLS_SERVER_NAME (for "
                "example, server.global.nomad)."
            )
        is_cut_off = isinstance(error, ConnectionError) or name in _TLS_CLOSED
        if is_cut_off and self._has_responded:
            # An earlier response rules out wrong TLS settings.
            return CliError(
                f"{address} closed the connection without responding.\n"
                "The agent may be restarting. Check whether the command took effect, and try again.",
                away=True,
            )
        if name.startswith("SSL"):
            return CliError(
                f"TLS connection to {address} failed: {error}.\n"
                "If the agent requires client certificates, set NOMAD_CLIENT_CERT and NOMAD_CLIENT_KEY. "
                "If it uses plain HTTP, use http:// in NOMAD_ADDR."
            )
        if isinstance(error, TimeoutError):
            return CliError(
                f"The request to the agent at {address} timed out.\n"
                "Check the address and any firewalls between you and the agent.",
                away=True,
            )
        if isinstance(error, http.client.IncompleteRead):
            return CliError(f"The response from {address} was cut off.\nTry again.", away=True)
        if isinstance(error, http.client.HTTPException | ConnectionResetError | BrokenPipeError):
            advice = (
                "If the agent uses TLS, use https:// in NOMAD_ADDR and set NOMAD_CACERT. "
                "After `nomadpy cluster init`, this sets both: . /etc/nomadpy/admin.env"
            )
            if address.startswith("https:"):
                advice = "The agent may be restarting, or it may require a client certificate. Set NOMAD_CLIENT_CERT and NOMAD_CLIENT_KEY."
                if self.settings.client_cert:
                    advice = "Check that the client certificate was issued by the cluster's CA and has not expired."
            text = f"{address} closed the connection without responding.\n{advice}"
            return CliError(text, away=True)
        return CliError(f"Cannot connect to the agent at {address}: {error}.\nCheck NOMAD_ADDR.")


class _PlainConnection(http.client.HTTPConnection):
    """An HTTP connection with separate connect (CONNECT_S) and read timeouts."""

    def __init__(self, host: str, port: int, timeout_s: float | None) -> None:
        super().__init__(host, port, timeout=CONNECT_S)
        self._read_timeout_s = timeout_s
        self.open_tunnel: Callable[[], socket.socket] | None = None

    def connect(self) -> None:
        if self.open_tunnel:
            self.sock = self.open_tunnel()
        else:
            super().connect()
        self.sock.settimeout(self._read_timeout_s)


class _TLSConnection(_PlainConnection):
    """A TLS connection whose expected server name can differ from the host."""

    default_port = 443

    def __init__(
        self, host: str, port: int, timeout_s: float | None, context: ssl.SSLContext, name: str
    ) -> None:
        super().__init__(host, port, timeout_s)
        self._context = context
        self._name = name

    def connect(self) -> None:
        super().connect()
        self.sock.settimeout(_SSH_LOGIN_S if self.open_tunnel else CONNECT_S)
        self.sock = self._context.wrap_socket(self.sock, server_hostname=self._name)
        self.sock.settimeout(self._read_timeout_s)


class _UnixConnection(http.client.HTTPConnection):
    """An HTTP connection over a Unix socket."""

    def __init__(self, path: str, timeout_s: float | None) -> None:
        super().__init__("localhost", timeout=CONNECT_S)
        self._path = path
        self._read_timeout_s = timeout_s

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(CONNECT_S)
        if sys.platform == "linux" and len(os.fsencode(self._path)) > _MAX_SOCKET_PATH_BYTES:
            # A raw_exec task's socket is deep in the data directory.
            descriptor = os.open(self._path, os.O_PATH)
            try:
                self.sock.connect(f"/proc/self/fd/{descriptor}")
            finally:
                os.close(descriptor)
        else:
            self.sock.connect(self._path)
        self.sock.settimeout(self._read_timeout_s)


def escaped(name: str) -> str:
    """Escape a name as a single path segment, so that proxies do not interpret slashes or `..`."""
    return name.replace(".", "%2E") if name.strip(".") == "" else quote(name, safe="")


def _was_closed(connection: http.client.HTTPConnection) -> bool:
    """Return whether the agent has closed an idle connection, which is the only reason for it to be readable."""
    if connection.sock is None:
        return False
    with selectors.DefaultSelector() as selector:
        selector.register(connection.sock, selectors.EVENT_READ)
        return bool(selector.select(0))


def _is_write(method: str, path: str) -> bool:
    is_plan = path.startswith("/v1/job/") and path.split("/")[4:] == ["plan"]
    return method not in ("GET", "HEAD") and not is_plan and not path.startswith(_READ_ONLY_PUTS)


@functools.cache
def _announce(context: str) -> None:
    """Name the context before the process first changes something through it."""
    sys.stderr.write(f'Using context "{context}"\n')


def _word(value: Any) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    return str(value)


def _lower(response: http.client.HTTPResponse) -> dict[str, str]:
    return {name.lower(): value for name, value in response.getheaders()}


def _base64(value: object) -> str:
    """Encode a job's []byte field (a dispatch payload) for JSON."""
    import base64

    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    raise TypeError(f"{type(value).__name__} is not JSON serializable")
