"""Let one command at a time change something, such as a stack.

The lock is a variable lock that a thread renews, so the servers release it soon after its holder is killed.
"""

import contextlib
import getpass
import socket
import threading
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any, ClassVar, Self

from nomadpy.api_client.client import Client, Read
from nomadpy.api_client.errors import ApiError, CliError, ignoring_status
from nomadpy.api_client.monitoring.retrying_reads import RetryingReader
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.printable import one_line

DEFAULT_TIMEOUT_S = 3600.0
TTL_S = 15
_RENEW_S = 3.0
_POLL_S = 1.0
Row = dict[str, Any]


class BusyError(CliError):
    """Other work did not finish in time."""


def local_user() -> str:
    """Return USER@HOST. A CI container's user may have no name."""
    try:
        return f"{getpass.getuser()}@{socket.gethostname()}"
    except KeyError, OSError:
        return socket.gethostname()


class CommandLock:
    """A context manager that releases the lock. Call `hold` before reading what it protects. Methods raise CliError."""

    busy_error: ClassVar[type[BusyError]] = BusyError

    def __init__(
        self,
        client: Client,
        *,
        timeout_s: float = DEFAULT_TIMEOUT_S,
        waits: bool = True,
        origin: str = "",
        sleep: Callable[[float], object] | None = None,
    ) -> None:
        """waits: False proceeds despite other work. origin: shown to those who wait, instead of USER@HOST."""
        self.waits = waits
        self._client = client
        self._timeout_s = timeout_s
        self.origin = origin
        self._deadline_s = 0.0
        self._closed, self._mutex = threading.Event(), threading.Lock()
        self._sleep = sleep or self._closed.wait
        self._namespace = self._variable = self._subject = self._lock_id = self._reported = ""
        self._items: dict[str, str] = {}
        self._renewer: threading.Thread | None = None
        self._needs_namespace = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error_type: object = None, *_: object) -> None:
        self._closed.set()
        if self._renewer is None:
            return
        self._renewer.join()
        # An interrupt can leave a response unread, so the connection is new after an error.
        connection = self._connect() if error_type else contextlib.nullcontext(self._client)
        # An unreleased lock expires.
        with contextlib.suppress(CliError), connection as client:
            released = self._send(client, "lock-release", {"Lock": {"ID": self._lock_id}})
            query = {"namespace": self._namespace, "cas": released["ModifyIndex"]}
            client.delete(self._path, query)

    def hold(self, namespace: str, variable: str, subject: str) -> None:
        """Wait for the lock, unless this was already called. A token that cannot take it gets a warning.

        subject: what the lock protects, as messages name it in the middle of a sentence.
        """
        if not self._variable:
            self._namespace, self._variable, self._subject = namespace, variable, subject
            reads = [Read("/v1/acl/token/self"), Read(self._path, {"namespace": namespace})]
            with self._client.read_ahead(reads):
                self._items = {"holder": self._holder(), "id": SystemEntropy().uuid()}
                self._acquire()

    def confirm(self) -> None:
        """Raise CliError if the lock expired, as when a laptop sleeps, and another command has taken it since."""
        if self._needs_namespace:
            self._acquire()
        elif self._renewer and not self._retry(lambda: self._renew(self._client)) and self.waits:
            raise CliError(
                f"This command lost contact with the cluster, and another one has locked {self._subject} "
                "since, so its plan is out of date."
            )

    def pause(self, reason: str) -> None:
        """Report what the command is waiting for, and sleep briefly. Raises BusyError after the timeout."""
        if not self._reported:
            self._deadline_s = SystemClock.monotonic() + self._timeout_s
        if (remaining_s := self._deadline_s - SystemClock.monotonic()) <= 0:
            raise self.busy_error(
                f"No changes were made. {reason} Try again later, or run the command with -ignore-lock."
            )
        if reason != self._reported:
            self._reported = reason
            self._client.report(f"{reason} Waiting; to proceed anyway, add -ignore-lock.")
        self._sleep(min(_POLL_S, remaining_s))

    @property
    def _path(self) -> str:
        return f"/v1/var/{self._variable}"

    def _acquire(self) -> None:
        self._needs_namespace = False
        while reason := self._retry(self._attempt):
            if not self.waits:
                self._client.warn(f"{reason} Proceeding anyway.")
                return
            self.pause(reason)
        self._reported = ""
        if self._lock_id:
            self._renewer = threading.Thread(target=self._keep, name="command-lock", daemon=True)
            self._renewer.start()

    def _attempt(self) -> str:
        """Return who has the lock, or "" if the command can proceed."""
        locked = f"{self._subject[0].upper()}{self._subject[1:]} is locked by"
        stored = self._read(self._client)
        if stored.get("Lock"):
            if self._is_ours(stored):  # The response to an earlier attempt was lost.
                self._lock_id = stored["Lock"]["ID"]
                return ""
            holder = (stored.get("Items") or {}).get("holder", "another command")[:200]
            since = datetime.fromtimestamp(stored["ModifyTime"] / 1e9, UTC)
            return one_line(f"{locked} {holder}, who started at {since:%H:%M:%S} UTC.")
        try:
            self._lock(self._client)
        except ApiError as error:
            if error.code == 409:
                return f"{locked} another command."
            if error.has_code("no-namespace"):
                self._needs_namespace = True
            elif error.code == 403 or error.has_code("over-quota"):
                cause = (
                    "this token cannot write" if error.code == 403 else "the quota has no space for"
                )
                self._client.warn(
                    f'Other commands will not wait for this one, because {cause} "{self._variable}".'
                )
            else:
                raise
        return ""

    def _lock(self, client: Client) -> None:
        body = {"Items": self._items, "Lock": {"TTL": f"{TTL_S}s", "LockDelay": "1ms"}}
        self._lock_id = self._send(client, "lock-acquire", body)["Lock"]["ID"]

    def _keep(self) -> None:
        with self._connect() as client:
            while not self._closed.wait(_RENEW_S):
                # `confirm` reports a lasting failure.
                with contextlib.suppress(CliError):
                    self._renew(client)

    def _renew(self, client: Client) -> bool:
        """Return whether the lock is held. An expired one is taken again if nobody else has had it."""
        with self._mutex:
            try:
                self._send(client, "lock-renew", {"Lock": {"ID": self._lock_id}})
            except ApiError as error:
                if error.code not in (404, 409):
                    raise
                if not self._is_ours(stored := self._read(client)):
                    return False
                if stored.get("Lock"):
                    raise CliError(
                        f"The lock on {self._subject} is expiring.", unreachable=True
                    ) from error
                self._lock(client)
            return True

    def _is_ours(self, variable: Row) -> bool:
        return variable.get("Items") == self._items

    def _read(self, client: Client) -> Row:
        with ignoring_status(403, 404):
            query = {"namespace": self._namespace}
            return client.get(self._path, query, doing=f"reading {self._path}") or {}
        return {}

    def _send(self, client: Client, operation: str, body: Row) -> Row:
        query = {"namespace": self._namespace, operation: True}
        return dict(client.put(self._path, body, query, doing=f"locking {self._subject}"))

    def _retry[T](self, request: Callable[[], T]) -> T:
        return RetryingReader(self._client, self._client.warn).retry(request)

    def _connect(self) -> contextlib.closing[Client]:
        return contextlib.closing(Client(self._client.settings, answer_s=TTL_S / 3))

    def _holder(self) -> str:
        origin = self.origin or local_user()
        with contextlib.suppress(ApiError):
            token = self._client.get("/v1/acl/token/self") or {}
            if self._client.settings.token and token.get("Name"):
                return f"{token['Name']} ({origin})"
        return origin
