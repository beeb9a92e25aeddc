"""Hold a variable's lock, as `nomadpy var lock` does.

A lease is measured from before its request is sent, so it always ends here before it ends on the servers.
"""

import contextlib
import contextvars
import functools
import threading
from collections.abc import Callable, Iterator
from datetime import timedelta

from nomadpy.api_client.client import Response
from nomadpy.models.access.variable import Variable
from nomadpy.runtime.errors import ConflictError, NomadError, NotFoundError
from nomadpy.sdk._cancellation import CURRENT, Canceled, CancelScope, Deadline
from nomadpy.sdk._constructors import nanoseconds
from nomadpy.sdk._errors import LockLostError, warn
from nomadpy.sdk._storage import read_variable, variable_path
from nomadpy.sdk._transport import RESPONSE_S, Transport, decode


class Lock:
    """An acquired lock. `index` increases with each holder, so it can serve as a fencing token."""

    def __init__(
        self, transport: Transport, variable: Variable, ttl: timedelta, lease: Deadline
    ) -> None:
        assert variable.lock is not None
        self.path = variable.path
        self.index = variable.modify_index
        self._transport = transport
        self._body = {"Lock": {"ID": variable.lock.id}}
        self._ttl = ttl
        self._lease = lease

    @property
    def held(self) -> bool:
        """Whether the lease is still valid."""
        return self._lease.remaining_s > 0

    def _send(self, operation: str, send: Callable[..., Response]) -> bool:
        """Return whether this process was still the holder."""
        timeout_s = min(self._ttl.total_seconds() / 4, RESPONSE_S)
        try:
            response = send(
                "PUT", variable_path(self.path), self._body, {operation: ""}, timeout_s=timeout_s
            )
        except ConflictError, NotFoundError:
            return False
        return response.status != 409

    def _keep_renewed(self, scope: CancelScope) -> None:
        CURRENT.set(scope)
        with contextlib.suppress(Canceled):
            while self.held:
                scope.sleep(max(self._lease.remaining_s - self._ttl.total_seconds() * 2 / 3, 0.5))
                lease = Deadline(self._ttl)
                # Failures are retried until the lease ends.
                with contextlib.suppress(NomadError):
                    is_renewed = self._send("lock-renew", self._transport.send_once) and self.held
                    self._lease = lease if is_renewed else Deadline(timedelta(0))

    def _release(self) -> bool:
        """Return whether the lock was held until now."""
        # After the lease, the servers release the lock themselves.
        remaining = timedelta(seconds=self._lease.remaining_s)
        send = functools.partial(self._transport.write, within=remaining)
        was_held, self._lease = self.held, Deadline(timedelta(0))
        try:
            # An empty context has no cancel scope, so a canceled operation still releases its lock.
            return contextvars.Context().run(self._send, "lock-release", send) and was_held
        except NomadError as error:
            warn(f'Could not release the lock on "{self.path}", so it will expire instead: {error}')
            return was_held


@contextlib.contextmanager
def hold(
    transport: Transport, path: str, ttl: timedelta, timeout: timedelta | None
) -> Iterator[Lock]:
    """See Client.lock."""
    lock, scope = _acquire(transport, path, ttl, Deadline(timeout)), CancelScope()
    renewer = threading.Thread(
        target=lock._keep_renewed, args=(scope,), name="nomadpy-lock", daemon=True
    )
    renewer.start()
    try:
        yield lock
    finally:
        scope.cancel()
        renewer.join()
        was_held = lock._release()
    if not was_held:
        raise LockLostError(
            f'Lost the lock on "{path}", so another process may have held it during the block.'
        )


def _acquire(transport: Transport, path: str, ttl: timedelta, deadline: Deadline) -> Lock:
    # The servers would replace 0 with their default, instead of rejecting it as too short.
    body = {"Lock": {"TTL": nanoseconds(ttl, "ttl") or 1}}
    while True:
        lease = Deadline(ttl)
        response = transport.write("PUT", variable_path(path), body, {"lock-acquire": ""})
        if response.status != 409:
            lock = Lock(transport, decode(response, Variable), ttl, lease)
            if lease.remaining_s > ttl.total_seconds() / 3:
                return lock
            # Retries used up most of the lease.
            lock._release()
        # Poll with reads, because each failed acquisition is a Raft write.
        while deadline.back_off() and read_variable(transport, path).lock is not None:
            pass
        if not deadline.remaining_s:
            raise ConflictError(f'The lock on "{path}" is held by another process.')
