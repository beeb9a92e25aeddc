"""Send requests from any thread, and retry them without applying a write twice."""

import contextlib
import os
from collections import deque
from collections.abc import Callable, Generator, Iterator
from datetime import timedelta
from typing import Any

import msgspec

from nomadpy.api_client.client import Query, Response, Settings
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.settings import resolve_settings
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.errors import (
    ConnectionLostError,
    IndefiniteError,
    NomadError,
    PermissionDeniedError,
    UnreachableError,
    ValidationError,
)
from nomadpy.sdk._cancellation import Deadline, current_scope
from nomadpy.sdk._connection import TRANSIENT, Connection
from nomadpy.sdk._constructors import nanoseconds

MAX_RETRY_MINUTES = 5
"""Well below the time for which servers remember a write (fsm/dedup.py)."""
RESPONSE_S = 30.0
STREAM_SILENCE_S = 75.0
"""Streams send a heartbeat at least every 30 seconds."""
PAGE_SIZE = 500
MAX_IDLE_CONNECTIONS = 8

_entropy = SystemEntropy()


def discover_settings(flags: dict[str, Any]) -> tuple[Settings, str]:
    """Return the settings for these CLI flags and, inside a task, the path of its workload identity."""

    given = {name: value for name, value in flags.items() if value is not None}
    if given.get("address") == "":
        raise ValidationError("The address is empty. Omit it to use the default cluster.")
    env, token_file = os.environ, ""
    chosen = (
        given.keys() & {"address", "context"} or env.get("NOMAD_ADDR") or env.get("NOMADPY_CONTEXT")
    )
    if not chosen and (task_socket := env.get("NOMAD_UNIX_ADDR")):
        given["address"] = task_socket
        token_file = os.path.join(env.get("NOMAD_SECRETS_DIR", "/secrets"), "nomad_token")
    settings = resolve_settings(given)
    return settings, "" if settings.token else token_file


class Transport:
    """A pool of connections to one agent, or to the servers of a context. Every method raises NomadError."""

    def __init__(self, settings: Settings, token_file: str, retry_for: timedelta) -> None:
        if nanoseconds(retry_for, "retry_for") > MAX_RETRY_MINUTES * 60e9:
            raise ValidationError(
                f"retry_for is limited to {MAX_RETRY_MINUTES} minutes, because a later retry could apply a write twice."
            )
        self.settings = Connection(settings).settings
        self._token_file = token_file
        self._retry_for = retry_for
        self._idle: deque[Connection] = deque()
        self._pid = os.getpid()
        self._has_connected = False

    def close(self) -> None:
        """Close the idle connections."""
        with contextlib.suppress(IndexError):
            while True:
                self._idle.pop().close()

    @contextlib.contextmanager
    def connection(
        self, timeout_s: float = RESPONSE_S, *, reuse: bool = False
    ) -> Iterator[Connection]:
        """Lend a connection, and convert the block's CliError."""
        connection = self._take_idle() if reuse else Connection(self.settings)
        connection.set_timeout(timeout_s)
        if self._token_file:
            # The agent replaces the file when it renews the identity.
            with contextlib.suppress(OSError), open(self._token_file, encoding="ascii") as file:
                connection.settings = self.settings._replace(token=file.read().strip())
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(connection.close)
            try:
                with current_scope().on_cancel(connection.interrupt):
                    yield connection
            except CliError as cause:
                error = connection.classify(cause)
                if (
                    error.status in (401, 403)
                    and self._token_file
                    and not connection.settings.token
                ):
                    error = PermissionDeniedError(
                        f"Permission denied: this task cannot read its workload identity in {self._token_file}. "
                        "Add `identity { file = true }` to the task, and set its `user` if its image has one."
                    )
                raise error from None
            if reuse and len(self._idle) < MAX_IDLE_CONNECTIONS:
                cleanup.pop_all()
                self._idle.append(connection)

    @contextlib.contextmanager
    def converting_errors(self) -> Iterator[None]:
        """Convert the CliError of a block that needs no connection of its own."""
        try:
            yield
        except CliError as cause:
            raise Connection(self.settings).classify(cause) from None

    def _take_idle(self) -> Connection:
        if self._pid != os.getpid():
            # A forked process would read its parent's responses.
            self.close()
            self._pid = os.getpid()
        try:
            return self._idle.pop()
        except IndexError:
            return Connection(self.settings)

    def send_once(
        self,
        method: str,
        path: str,
        body: object = None,
        query: Query | None = None,
        *,
        timeout_s: float = RESPONSE_S,
    ) -> Response:
        """Return a 2xx response, or a 409 with a JSON body, which may hold secrets and must not become a message."""
        data = None if body is None else msgspec.json.encode(body)
        with self.connection(timeout_s, reuse=True) as connection:
            response = connection.raw(method, path, data=data, query=query)
            self._has_connected = True
            is_conflict = response.status == 409 and response.body.startswith(b"{")
            if response.status >= 300 and not is_conflict:
                raise connection.failed(response, f"in {method} {path}")
            return response

    def retry[T](
        self,
        attempt: Callable[[], T],
        *,
        is_write: bool = False,
        is_idempotent: bool = True,
        is_long: bool = False,
        within: timedelta = timedelta.max,
    ) -> T:
        """Repeat a request while it fails temporarily. Once a write may have happened, every error is indefinite.

        is_long: the time for retries starts at the first failure, because one attempt can take longer.
        """
        limit = min(self._retry_for, within)
        deadline = None if is_long else Deadline(limit)
        in_doubt = False
        while True:
            try:
                return attempt()
            except NomadError as error:
                deadline = deadline or Deadline(limit)
                in_doubt |= is_write and isinstance(error, IndefiniteError)
                # An address that has never worked is probably wrong, so waiting would only delay the message.
                may_retry = is_idempotent if in_doubt else self._has_connected
                if isinstance(error, TRANSIENT) and may_retry and deadline.back_off():
                    continue
                if in_doubt:
                    raise IndefiniteError(
                        f"The write may have been applied, so check before you repeat it. {error}",
                        status=error.status,
                    ) from None
                if isinstance(error, ConnectionLostError):
                    raise UnreachableError(error.message, status=error.status) from None
                raise

    def call[T](
        self, route: Callable[[Connection], T], *, is_write: bool = False, wait_s: float = 0
    ) -> T:
        """Call an idempotent function of the API client, with retries. wait_s: how long it may block."""

        def attempt() -> T:
            with self.connection(RESPONSE_S + wait_s, reuse=True) as connection:
                try:
                    return route(connection)
                finally:
                    self._has_connected |= connection.has_connected

        return self.retry(attempt, is_write=is_write, is_long=True)

    def get(self, path: str, query: Query | None = None) -> Response:
        """Send a GET."""
        return self.retry(lambda: self.send_once("GET", path, query=query))

    def read[T](self, kind: type[T], path: str, query: Query | None = None) -> T:
        """Send a GET and decode the response."""
        return decode(self.get(path, query), kind)

    def write(
        self,
        method: str,
        path: str,
        body: object = None,
        query: Query | None = None,
        *,
        timeout_s: float = RESPONSE_S,
        within: timedelta = timedelta.max,
    ) -> Response:
        """Send a write to a route that honors `idempotency_token`. timeout_s limits each attempt, and `within` the retries."""
        query = {"idempotency_token": _entropy.uuid(), **(query or {})}
        # Servers recognize a retry only if its body is identical.
        frozen = None if body is None else msgspec.Raw(msgspec.json.encode(body))
        return self.retry(
            lambda: self.send_once(method, path, frozen, query, timeout_s=timeout_s),
            is_write=True,
            within=within,
        )

    def pages[T](self, kind: type[list[T]], path: str, **filters: str) -> Generator[T]:
        """Yield a list's items, fetching each page when it is needed."""
        query: Query = {name: value or None for name, value in filters.items()}
        while True:
            response = self.get(path, {**query, "per_page": PAGE_SIZE})
            yield from decode(response, kind)
            query["next_token"] = response.headers.get("x-nomad-nexttoken")
            if not query["next_token"]:
                return

    def lines(self, path: str, resume: Callable[[], Query]) -> Generator[bytes]:
        """Yield a stream's complete lines. Whenever it ends or breaks, reconnect with the query from `resume`."""
        deadline: Deadline | None = None
        while True:
            try:
                with (
                    self.connection(STREAM_SILENCE_S) as connection,
                    connection.stream(path, resume(), doing=f"in GET {path}") as chunks,
                ):
                    self._has_connected, unfinished = True, b""
                    for chunk in chunks:
                        *lines, unfinished = (unfinished + chunk).split(b"\n")
                        deadline = None
                        yield from lines
                reason = f"The agent closed the stream {path}."
            except TRANSIENT as error:
                reason = error.message
            deadline = deadline or Deadline(self._retry_for)
            if not (self._has_connected and deadline.back_off()):
                raise UnreachableError(reason)


def decode[T](response: Response, kind: type[T]) -> T:
    """Decode a JSON response. An empty one is null."""
    try:
        return msgspec.json.decode(response.body or b"null", type=kind)
    except msgspec.DecodeError as error:
        raise IndefiniteError(
            f"Unexpected response: {error}. Check that the address is that of a nomadpy agent."
        ) from None
