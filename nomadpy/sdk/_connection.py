"""The CLI's HTTP client, extended with interruption and with errors that say whether a request took effect."""

import contextlib
import http.client
import socket

from nomadpy.api_client.client import Client, Settings
from nomadpy.api_client.errors import ApiError, CliError, LocalFileError, UsageError
from nomadpy.runtime import errors
from nomadpy.sdk._cancellation import current_scope

BY_STATUS: dict[int, type[errors.NomadError]] = {
    400: errors.ValidationError,
    401: errors.PermissionDeniedError,
    403: errors.PermissionDeniedError,
    404: errors.NotFoundError,
    409: errors.ConflictError,
    410: errors.EventsGoneError,
    429: errors.UnreachableError,
}
_BY_CODE: dict[str, type[errors.NomadError]] = {
    "conflict": errors.ConflictError,
    "denied": errors.PermissionDeniedError,
    "invalid": errors.ValidationError,
    "no-leader": errors.UnreachableError,
    "not-found": errors.NotFoundError,
    "not-leader": errors.UnreachableError,
    "unreachable": errors.UnreachableError,
    "validation": errors.ValidationError,
}
TRANSIENT = (errors.UnreachableError, errors.ConnectionLostError)
"""The errors that are worth a retry."""


class Connection(Client):
    """One thread's connection. A failure to connect raises a DefiniteError, because nothing was sent."""

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings)
        self._socket: socket.socket | None = None

    @property
    def has_connected(self) -> bool:
        """Whether it has ever reached an agent."""
        return self._socket is not None

    def set_timeout(self, timeout_s: float) -> None:
        """Set the read timeout of later requests and streams."""
        self._read_timeout_s = timeout_s
        if self._connection is not None and self._connection.sock is not None:
            self._connection.sock.settimeout(timeout_s)

    def interrupt(self) -> None:
        """Wake the thread that is reading."""
        if self._socket is not None:
            with contextlib.suppress(OSError):
                # SSLSocket.shutdown would also turn off encryption under the other thread.
                socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def open_socket(self) -> socket.socket:
        """See Client."""
        return self._connect(timeout_s=None).sock

    def classify(self, error: CliError) -> errors.NomadError:
        """Convert the error of the latest request."""
        if isinstance(error, LocalFileError | UsageError):
            return errors.ValidationError(str(error))
        if not isinstance(error, ApiError):
            return errors.ConnectionLostError(str(error))
        outcome, code = error.outcome, error.error_code
        kind: type[errors.NomadError]
        if outcome == "definite" or (not outcome and error.is_rejection):
            kind = BY_STATUS.get(error.code) or _BY_CODE.get(code, errors.DefiniteError)
        elif error.is_temporary or code == "deadline" or error.code > 501:
            # Proxies and older agents send no header.
            kind = errors.ConnectionLostError
        else:
            kind = errors.IndefiniteError
        return kind(str(error), status=error.code)

    def _connect(self, *, timeout_s: float | None) -> http.client.HTTPConnection:
        with contextlib.ExitStack() as on_error:
            try:
                connection = super()._connect(timeout_s=timeout_s or self._read_timeout_s)
                on_error.callback(connection.close)
            except (CliError, http.client.InvalidURL) as error:
                raise errors.ValidationError(str(error)) from None
            except (OSError, http.client.HTTPException) as error:
                raise errors.UnreachableError(str(self._unreachable(error))) from None
            self._socket = connection.sock
            current_scope().sleep(0)
            on_error.pop_all()
        return connection
