"""The HTTP client shared by all commands, built on http.client with a persistent connection."""

import errno
import functools
import http.client
import json
import os
import selectors
import socket
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import quote, urlencode, urlsplit

from nomadpy.api_client.connection_settings import CONNECT_S, DEFAULT_ADDRESS
from nomadpy.api_client.connection_settings import Settings as Settings
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.progress import Kind, Listener, ProgressEvent, log_event

if TYPE_CHECKING:
    import ssl

    from nomadpy.api_client.failover import Failover
    from nomadpy.api_client.ssh_tunnel import Tunnel

ANSWER_S = 330.0  # the longest blocking query plus jitter
_DEAD_HOST_S = 12
_PIPELINE_TIMEOUT_S = 5.0
_READ_AHEAD_MAX_AGE_S = 2.0
_SMALL_BODY_BYTES = 32 << 10
_READ_ONLY_PUTS = (
    "/v1/cluster/plan",
    "/v1/search",
    "/v1/validate/",
    "/v1/jobs/parse",
    "/v1/jobs/statuses",
    "/v1/stacks/secrets/match",
    "/v1/images/lookup",
)
_MAX_SOCKET_PATH_BYTES = 107
_TLS_CLOSED = ("SSLEOFError", "SSLZeroReturnError")
_IN_TARGETS = "%/?&=:@!$'()*+,;~[]"

Query = dict[str, Any]
_RequestKey = tuple[str, str, bytes | None]


class Response(NamedTuple):
    """A complete HTTP response."""

    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def nomad_index(self) -> int:
        """The X-Nomad-Index header, or 0 if it is missing."""
        text = self.headers.get("x-nomad-index", "0")
        return int(text) if text.isdecimal() else 0


class Read(NamedTuple):
    """A GET or, with a body, a PUT that changes nothing."""

    path: str
    query: Query | None = None
    body: Any = None


class Client:
    """Sends requests to one agent, or to any server of a context. On failure, `doing` completes the message "Error ..."."""

    def __init__(
        self, settings: Settings, *, answer_s: float = ANSWER_S, listener: Listener = log_event
    ) -> None:
        """`answer_s` is the read timeout. `listener` receives the progress of operations that use this client."""
        self.settings, self.listener = settings, listener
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
        self._route = self.settings
        """The settings of the latest connection."""
        self._is_pinned = self._is_connecting = False
        self._ahead: dict[_RequestKey, tuple[float, Response]] = {}
        """The unused responses of `read_ahead`, each after its expiration time."""
        self._can_pipeline = True

    @functools.cached_property
    def failover(self) -> Failover | None:
        """The context's servers. Set it to None to use only its address. Without TLS, no other server could be verified."""
        if not self.settings.context or self._parts.scheme != "https":
            return None
        from nomadpy.api_client.failover import for_settings

        return for_settings(self.settings)

    def report(self, text: str, kind: Kind = "info", subject: str = "") -> None:
        """Send an event to the listener."""
        self.listener(ProgressEvent(text, kind, subject))

    def warn(self, text: str) -> None:
        """Report a problem that does not stop the operation."""
        self.report(text, "warning")

    def locate(self) -> Settings:
        """Update a context's servers, and return the settings of one that responds, or else the client's own."""
        if self.failover is not None:
            self.close()
            with suppress(OSError, http.client.HTTPException):
                connection, route = self.failover.connect(self.settings, self._dial)
                connection.close()
                return route
        return self.settings

    def get(
        self, path: str, query: Query | None = None, *, doing: str = "querying the agent"
    ) -> Any:
        """Send a GET and return the JSON body. Raises ApiError for any status other than 2xx."""
        return self.request("GET", path, query=query, doing=doing)[0]

    def get_indexed(
        self, path: str, query: Query | None = None, *, doing: str = "querying the agent"
    ) -> tuple[Any, int]:
        """Send a GET and return the JSON body and the index for a subsequent blocking query."""
        return self.request("GET", path, query=query, doing=doing)

    def put(
        self, path: str, body: Any = None, query: Query | None = None, *, doing: str = "writing"
    ) -> Any:
        """Send a PUT and return the JSON body, or None if it is empty."""
        return self.request("PUT", path, body=body, query=query, doing=doing)[0]

    def delete(self, path: str, query: Query | None = None, *, doing: str = "deleting") -> Any:
        """Send a DELETE and return the JSON body, or None if it is empty."""
        return self.request("DELETE", path, query=query, doing=doing)[0]

    def request(
        self, method: str, path: str, *, body: Any = None, query: Query | None = None, doing: str
    ) -> tuple[Any, int]:
        """Return a response's JSON body and index. Raises ApiError, or CliError if there is no response."""
        response = self.raw(method, path, data=_encoded(body), query=query)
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

    def failed(self, answer: Response, doing: str) -> ApiError:
        """Convert a response to an error. Explaining a permission error may require looking up the token."""
        text, advice = answer.body.decode("utf-8", "replace"), ""
        if answer.status == 403:
            from nomadpy.api_client.permission_errors import advice_for

            advice = advice_for(self, text, answer.headers)
        return ApiError(answer.status, text, doing, advice, answer.headers)

    def raw(
        self,
        method: str,
        path: str,
        *,
        data: bytes | None = None,
        query: Query | None = None,
        headers: dict[str, str] | None = None,
    ) -> Response:
        """Send a request and return the response, whatever its status. Raises CliError if there is no response."""
        if self.settings.context and _is_write(method, path):
            _announce(self.settings.context)
        if _is_write(method, path) or (query or {}).get("index"):
            self._ahead.clear()
        elif self._ahead and not headers:
            early = self._ahead.pop(self._key(method, path, query, data), None)
            if early and time.monotonic() < early[0]:  # noqa: TID251
                return early[1]
        self._pin_if_needed(path, query, data)
        if self._connection is not None and _was_closed(self._connection):
            self.close()
        # Only reads are retried: the agent may have closed an idle connection, or another server can respond.
        may_retry = method == "GET" and (self._connection is not None or self._can_fail_over())
        while True:
            try:
                response = self._send(method, path, data, query, headers)
                self._has_responded = True
                answer = Response(response.status, _lower(response), response.read())
            except (OSError, http.client.HTTPException) as error:
                was_connected = self._connection is not None
                self.close()
                if not (may_retry and was_connected and _is_lost(error)):
                    raise self._unreachable(error) from error
                may_retry = False
                continue
            except KeyboardInterrupt:
                self.close()  # The caller's cleanup cannot use a connection with a response pending.
                raise
            if answer.status >= 500 and self._can_fail_over():
                self.close()  # This server may be cut off from the leader.
            return answer

    @contextmanager
    def read_ahead(self, reads: Iterable[Read]) -> Iterator[None]:
        """Send the reads of cluster state that a block is about to make, in order and in one round trip.

        Each response is used once, and only before the next write or blocking query. This raises no errors: the block repeats
        a read that has failed.
        """
        keys = (
            self._key("GET" if body is None else "PUT", path, query, _encoded(body))
            for path, query, body in reads
        )
        missing = [key for key in keys if key not in self._ahead]
        assert not any(_is_write(method, target.partition("?")[0]) for method, target, _ in missing)
        try:
            if len(missing) > 1 and self._can_pipeline:
                self._pipeline(missing)
            yield
        finally:
            for key in missing:
                self._ahead.pop(key, None)

    def _key(self, method: str, path: str, query: Query | None, data: bytes | None) -> _RequestKey:
        return method, self._target(path, dict(sorted((query or {}).items()))), data

    def _pipeline(self, keys: list[_RequestKey]) -> None:
        from nomadpy.api_client.routes.pipelining import exchange

        connection = self._connection
        if connection is None or connection.sock is None or _was_closed(connection):
            return
        try:
            connection.sock.settimeout(min(_PIPELINE_TIMEOUT_S, self._read_timeout_s))
            responses = list(exchange(connection, keys, self._headers()))
            connection.sock.settimeout(self._read_timeout_s)
        except OSError, http.client.HTTPException:
            self.close()
            self._can_pipeline = False  # A proxy may not support it.
            return
        except BaseException:
            self.close()
            raise
        expires_s = time.monotonic() + _READ_AHEAD_MAX_AGE_S  # noqa: TID251
        for key, (response, body) in zip(keys, responses, strict=True):
            if response.status not in (200, 403, 404):
                break  # Later responses would be older than this read's repetition.
            self._ahead[key] = expires_s, Response(response.status, _lower(response), body)

    @contextmanager
    def stream(
        self,
        path: str,
        query: Query | None = None,
        *,
        doing: str,
        timeout_s: float | None = None,
        method: str = "GET",
    ) -> Iterator[Iterator[bytes]]:
        """Stream a response's body over a dedicated connection."""
        self._pin_if_needed(path, query, None)
        connection = self._open(timeout_s=timeout_s)
        try:
            connection.request(method, self._target(path, query), headers=self._headers())
            response = connection.getresponse()
            if response.status != 200:
                raise self.failed(
                    Response(response.status, _lower(response), response.read()), doing
                )
            yield iter(lambda: response.read1(65536), b"")
        except (OSError, http.client.HTTPException) as error:
            raise self._unreachable(error) from error
        finally:
            connection.close()

    def upload(
        self, path: str, chunks: Iterable[bytes], query: Query, headers: dict[str, str]
    ) -> Response:
        """Like `raw`, for a POST whose body is streamed over a dedicated connection."""
        if self.settings.context:
            _announce(self.settings.context)
        self._pin_if_needed(path, query, None)
        connection = self._open(timeout_s=self._read_timeout_s)
        try:
            if self._can_fail_over() and not self.settings.ssh:
                _detect_dead_host(connection.sock, int(headers["Content-Length"]))
            try:
                connection.request(
                    "POST", self._target(path, query), chunks, self._headers() | headers
                )
            except OSError as error:
                # An agent that rejects a request stops reading it, and its response has the reason.
                if not _is_lost(error):
                    raise
            response = connection.getresponse()
            self._has_responded = True
            return Response(response.status, _lower(response), response.read())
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
        self._is_pinned = False
        connection = self._open(timeout_s=CONNECT_S)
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
        if self._connection is None or self._connection.sock is None:
            self._connection = None
            self._connection = self._connect(timeout_s=self._read_timeout_s)
        if self._can_fail_over() and not self.settings.ssh:
            _detect_dead_host(self._connection.sock, len(data or b""))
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
        token = {"X-Nomad-Token": self.settings.token} if self.settings.token else {}
        return token | {"X-Nomadpy-Error": "wanted"}

    def _can_fail_over(self) -> bool:
        return self.failover is not None and self.failover.has_alternatives and not self._is_pinned

    def _pin_if_needed(self, path: str, query: Query | None, data: bytes | None) -> None:
        """Send a request about the agent itself only to the context's own address."""
        if self.failover is not None:
            from nomadpy.api_client.failover import is_about_agent

            self._is_pinned = is_about_agent(self._target(path, query), data)
            if self._is_pinned and self.failover.has_alternatives:
                self.close()

    def _open(self, *, timeout_s: float | None) -> http.client.HTTPConnection:
        try:
            return self._connect(timeout_s=timeout_s)
        except (OSError, http.client.HTTPException) as error:
            raise self._unreachable(error) from error

    def _connect(self, *, timeout_s: float | None) -> http.client.HTTPConnection:
        """Return an open connection with this read timeout. Raises OSError, HTTPException and CliError."""
        self._route, self._is_connecting = self.settings, True
        if self.failover is None:
            connection = self._dial(self.settings, CONNECT_S)
        else:
            connection, self._route = self.failover.connect(
                self.settings, self._dial, pinned=self._is_pinned
            )
        try:
            if connection.sock is None:
                connection.connect()
        except BaseException:
            connection.close()
            raise
        self._is_connecting = False
        connection.sock.settimeout(timeout_s)
        return connection

    def _dial(self, route: Settings, timeout_s: float) -> http.client.HTTPConnection:
        parts = self._parts if route is self.settings else urlsplit(route.address)
        if parts.scheme == "unix":
            return _UnixConnection(parts.path)
        try:
            host = parts.hostname or "127.0.0.1"
            port = parts.port or (443 if parts.scheme == "https" else 80)
        except ValueError as cause:
            raise CliError(
                f"Invalid address {route.address}: {cause}.\nCheck NOMAD_ADDR."
            ) from cause
        if parts.scheme == "http":
            connection = _PlainConnection(host, port, timeout_s)
        else:
            connection = _TLSConnection(
                host, port, timeout_s, self._tls_context(route), route.server_name or host
            )
        if route.ssh:
            from nomadpy.api_client.ssh_tunnel import Tunnel

            connection.open_tunnel = lambda: Tunnel(route.ssh, route.ssh_options, host, port)
        return connection

    def _tls_context(self, settings: Settings) -> ssl.SSLContext:
        import ssl

        from nomadpy.pki.pem import client_context, load_certificate, verifying_context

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
        settings, general, others = self._route, self._connection_error(error), ""
        if self.failover is not None and self.failover.has_alternatives:
            if self._is_pinned:
                others = "\nThis request is about that agent, so it was not sent to another server."
            elif self._is_connecting:
                servers = ", ".join(server.address for server in self.failover.known.servers)
                others = f"\nNone of the cluster's servers could be used: {servers}."
            else:
                return CliError(
                    f"Got no complete response from {settings.ssh or settings.address}: {error}.\n"
                    "Check whether the command took effect, and try again. Another server is used if this one is down.",
                    unreachable=True,
                )
        untrusted = type(error).__name__ == "SSLCertVerificationError"
        if settings.ssh and not untrusted:
            return CliError(
                f"Cannot reach the agent at {settings.address} through {settings.ssh}.\n"
                f"Check that `ssh {settings.ssh}` works, that its sshd allows TCP forwarding, and that the agent is running.{others}",
                unreachable=True,
            )
        if not settings.context:
            return general
        save = f"nomadpy context save -replace -context {settings.context}"
        advice = f"Check that the agent is running. To use another of the cluster's hosts, run: {save} -address URL {settings.context}"
        if untrusted:
            advice = f"If the CA was rotated, run: {save} -ca-cert FILE {settings.context}"
        cause = str(general).partition("\n")[0]
        return CliError(
            f'{cause}{others}\nThe context is "{settings.context}". {advice}',
            unreachable=general.unreachable or (bool(others) and not untrusted),
        )

    def _connection_error(self, error: Exception) -> CliError:
        address = self._route.address
        name = type(error).__name__
        if isinstance(error, ConnectionRefusedError | FileNotFoundError):
            return CliError(
                f"Cannot connect to the agent at {address}: connection refused.\n"
                "Check that the agent is running and that NOMAD_ADDR is correct. For a local test cluster, run: nomadpy agent -dev",
                unreachable=True,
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
                unreachable=True,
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
                unreachable=True,
            )
        if isinstance(error, http.client.IncompleteRead):
            return CliError(
                f"The response from {address} was cut off.\nTry again.", unreachable=True
            )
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
            return CliError(text, unreachable=True)
        return CliError(f"Cannot connect to the agent at {address}: {error}.\nCheck NOMAD_ADDR.")


class _PlainConnection(http.client.HTTPConnection):
    """An HTTP connection that can go through an SSH tunnel."""

    def __init__(self, host: str, port: int, timeout_s: float) -> None:
        super().__init__(host, port, timeout=timeout_s)
        self._timeout_s = timeout_s
        self._ssh: Tunnel | None = None
        self.open_tunnel: Callable[[], Tunnel] | None = None

    def connect(self) -> None:
        if self.open_tunnel:
            self._ssh = self.open_tunnel()
            self.sock = self._ssh.socket
        else:
            super().connect()


class _TLSConnection(_PlainConnection):
    """A TLS connection whose expected server name can differ from the host."""

    default_port = 443

    def __init__(
        self, host: str, port: int, timeout_s: float, context: ssl.SSLContext, name: str
    ) -> None:
        super().__init__(host, port, timeout_s)
        self._context = context
        self._name = name

    def connect(self) -> None:
        super().connect()
        self.sock = self._context.wrap_socket(
            self.sock, server_hostname=self._name, do_handshake_on_connect=self._ssh is None
        )
        if self._ssh is not None:
            self._ssh.handshake(self.sock, self._timeout_s)


class _UnixConnection(http.client.HTTPConnection):
    """An HTTP connection over a Unix socket."""

    def __init__(self, path: str) -> None:
        super().__init__("localhost", timeout=CONNECT_S)
        self._path = path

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


def _is_lost(error: Exception) -> bool:
    """Return whether a connection broke. The caller's own read timeout has no errno."""
    if isinstance(error, ConnectionError) or type(error).__name__ in _TLS_CLOSED:
        return True
    return isinstance(error, OSError) and error.errno in (errno.ETIMEDOUT, errno.EHOSTUNREACH)


def _detect_dead_host(connection: socket.socket, body_bytes: int) -> None:
    """Make a request fail soon after its host disappears, although a blocking query is silent for minutes."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    options = {
        "TCP_KEEPIDLE": _DEAD_HOST_S // 4,
        "TCP_KEEPALIVE": _DEAD_HOST_S // 4,  # The name on macOS.
        "TCP_KEEPINTVL": _DEAD_HOST_S // 4,
        "TCP_KEEPCNT": 3,
        # This would also end an upload that a healthy agent is slow to read.
        "TCP_USER_TIMEOUT": _DEAD_HOST_S * 1000 if body_bytes <= _SMALL_BODY_BYTES else 0,
    }
    for name, value in options.items():
        if hasattr(socket, name):
            connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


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


def _encoded(body: Any) -> bytes | None:
    return None if body is None else json.dumps(body, default=_base64).encode()


def _base64(value: object) -> str:
    """Encode a job's []byte field (a dispatch payload) for JSON."""
    import base64

    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    raise TypeError(f"{type(value).__name__} is not JSON serializable")
