"""Errors that say whether the operation happened, each with an HTTP status.

After a `DefiniteError`, the operation did not happen and never will, so it is safe to retry. After an `IndefiniteError`, it may
have happened or may still happen, so retry only idempotent calls. When in doubt, an error is indefinite. Errors cross RPC as
(code, message, details) and are raised as the same class on the other side.
"""

from typing import Any, ClassVar

LOCAL_FAILURES = (MemoryError, OSError)
"""Failures that can differ between servers. They are never a command's result, which must be the same everywhere."""

ERROR_HEADER = "X-Nomadpy-Error"
"""If an HTTP request has this header, its error response has it too: `definite` or `indefinite`, and the error's code."""
SUBCODE_HEADER = "X-Nomadpy-Error-Subcode"
"""Accompanies ERROR_HEADER if the error has a subcode."""


class NomadError(Exception):
    """The base class of all errors that a caller can see. `status` is the HTTP status.

    `subcode` identifies a case that API clients handle; see api_client/errors.py. Unlike a new code, older agents can ignore it.
    """

    code: ClassVar[str] = "internal"
    status: int = 500

    def __init__(
        self, message: str, *, status: int | None = None, subcode: str = "", **details: Any
    ) -> None:
        if "[Errno " in message:
            from nomadpy.runtime.error_text import without_errno

            message = without_errno(message)
        super().__init__(message)
        self.message, self.subcode = message, subcode
        self.details: dict[str, Any] = details
        if status is not None:
            self.status = status

    def to_wire(self) -> dict[str, Any]:
        """Return the RPC wire form: code, message, status and details (msgpack values only)."""
        return {
            "code": self.code,
            "message": self.message,
            "status": self.status,
            "details": self.details,
        } | ({"subcode": self.subcode} if self.subcode else {})

    @staticmethod
    def from_wire(raw: dict[str, Any]) -> NomadError:
        """Rebuild the error; an unknown code (a newer peer's) becomes IndefiniteError."""
        kind = _by_code().get(str(raw.get("code")), IndefiniteError)
        details = {str(k): v for k, v in (raw.get("details") or {}).items()}
        details["subcode"] = str(raw.get("subcode", ""))
        return kind(str(raw.get("message", "")), status=int(raw.get("status", 500)), **details)


class DefiniteError(NomadError):
    """The operation did not happen and never will."""

    code = "definite"


class IndefiniteError(NomadError):
    """The operation may have happened, or may still happen."""

    code = "indefinite"


class InvalidRequestError(DefiniteError):
    """The request is malformed or invalid."""

    code = "invalid"
    status = 400


class ValidationError(DefiniteError):
    """A well-formed object is invalid. Nomad returns 500 for these."""

    code = "validation"
    status = 500


class NotFoundError(DefiniteError):
    """The object does not exist."""

    code = "not-found"
    status = 404


class PermissionDeniedError(DefiniteError):
    """The caller's certificate or token does not allow the operation. The message never says which."""

    code = "denied"
    status = 403

    def __init__(self, message: str = "Permission denied", **details: Any) -> None:
        super().__init__(message, **details)


class LoginDeniedError(DefiniteError):
    """A login's identity was rejected."""

    code = "login-denied"
    status = 401


class ProviderError(DefiniteError):
    """An identity provider is unreachable or returned an invalid response."""

    code = "identity-provider"
    status = 502


class ConflictError(DefiniteError):
    """A check-and-set or an enforced index failed."""

    code = "conflict"
    status = 409


class EventsGoneError(DefiniteError):
    """The requested events are no longer buffered."""

    code = "events-gone"
    status = 410


class TooLargeError(DefiniteError):
    """A body, frame or value exceeds its size limit."""

    code = "too-large"
    status = 413


class NotLeaderError(DefiniteError):
    """This server is not the leader, and nothing was appended to the log. The detail `leader_address` may be empty."""

    code = "not-leader"


class NoLeaderError(DefiniteError):
    """There is no leader, or it is unreachable."""

    code = "no-leader"

    def __init__(self, message: str = "No cluster leader", **details: Any) -> None:
        super().__init__(message, **details)


class UnreachableError(DefiniteError):
    """The connection failed, so the request was never sent."""

    code = "unreachable"


class ConnectionLostError(IndefiniteError):
    """The connection closed after the request was sent but before the response arrived."""

    code = "connection-lost"


class ProposalTimeoutError(IndefiniteError):
    """A Raft proposal timed out. The command may still commit."""

    code = "proposal-timeout"


class DeadlineError(IndefiniteError):
    """The peer did not respond in time."""

    code = "deadline"


class UnsupportedError(DefiniteError):
    """This agent does not support the method or feature."""

    code = "unsupported"
    status = 501


class ConfigError(DefiniteError):
    """The agent's configuration is invalid. The message includes the file and line if they are known."""

    code = "config"


class AddressError(ConfigError):
    """A string is not a valid server address."""

    code = "address"


class CorruptionError(DefiniteError):
    """Data on disk is corrupt and must not be repaired silently."""

    code = "corruption"


class LogFormatError(DefiniteError):
    """This server cannot read a log or snapshot format, or a write needs a format that the cluster has not finalized."""

    code = "log-format"
    status = 503


def _by_code() -> dict[str, type[NomadError]]:
    known: dict[str, type[NomadError]] = {}
    pending: list[type[NomadError]] = [NomadError]
    while pending:
        kind = pending.pop()
        known[kind.code] = kind
        pending.extend(kind.__subclasses__())
    return known
