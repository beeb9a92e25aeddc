"""Errors that stop a command with a message and an exit code."""

import contextlib
import re
from collections.abc import Iterator, Mapping

_RPC_ERROR_PREFIX = re.compile(r"RPC Error:: \d{3},")
"""The prefix that the API adds to server errors that carry their own status code."""

_TEMPORARY = ("connection-lost", "not-leader", "proposal-timeout")
_FORMER_TEXT = {
    "acl-bootstrapped": "^ACL bootstrap already done",
    "acl-disabled": "^ACL support disabled$",
    "claim-conflict": 'of job "',
    "no-leader": "^No cluster leader$",
    "no-namespace": "nonexistent namespace",
    "no-node": "no node is available",
    "no-version": "not found",
    "node-not-connected": "No path to node",
    "not-found": "^(variable|key) not found$",
    "over-quota": "does not fit into quota",
    "rehearsal": "is a rehearsal",
    "stale-index": "^Enforcing job modify index",
    "stale-plan": "has changed since this plan",
    "unsupported": "is not served by this node",
    "volume-in-use": "is in use by allocation",
}
"""The codes and subcodes that clients act on, and their text on Nomad and on releases that do not send them."""


class CliError(Exception):
    """An error that stops the command. The message states what failed, why, and what to do next.

    `unreachable` is true if the agent did not respond, which may be temporary.
    """

    def __init__(self, message: str, *, status: int = 1, unreachable: bool = False) -> None:
        super().__init__(message)
        self.status = status
        self.unreachable = unreachable

    def has_code(self, _name: str, /) -> bool:
        """Return whether the agent responded with this code or subcode."""
        return False

    @property
    def is_temporary(self) -> bool:
        """Whether the same request is likely to succeed soon, as it does after a restart or an election."""
        return self.unreachable

    @property
    def is_rejection(self) -> bool:
        """Whether the request itself is at fault, so that no other agent would accept it either."""
        return False


class SSHLoginError(ConnectionError):
    """`ssh` exited before it had logged in."""


class ApiError(CliError):
    """An error response from the agent, with its HTTP status (`code`), text (`body`), and optional `advice`."""

    def __init__(
        self,
        code: int,
        body: str,
        doing: str,
        advice: str = "",
        headers: Mapping[str, str] | None = None,
    ) -> None:
        """headers: the response's, with lowercase names."""
        self.code, self.body, self.advice, headers = code, body, advice, headers or {}
        self.outcome, _, self.error_code = headers.get("x-nomadpy-error", "").partition(" ")
        self._subcode = headers.get("x-nomadpy-error-subcode", "")
        text = _RPC_ERROR_PREFIX.sub("", body.strip()) or f"empty response (HTTP {code})"
        hint = f"\n{advice}" if advice else ""
        if self.has_code("acl-disabled"):
            hint = (
                "\nACLs are not enabled on this cluster. "
                "Add `acl { enabled = true }` to each server's configuration and restart the servers."
            )
        elif self.has_code("acl-bootstrapped"):
            hint = (
                "\nSet NOMAD_TOKEN to a management token. "
                "If you have lost all of them, run `nomadpy context admin -use NAME` on a server, or write the reset index to "
                "DATA_DIR/server/acl-bootstrap-reset on the leader and try again."
            )
        elif "client token missing policies or roles" in body:
            hint = "\nChoose at least one policy or role. To list policies, run: nomadpy acl policy list"
        elif self.has_code("no-leader"):
            hint = (
                "\nAn election is in progress, or a majority of the servers are down. "
                "Check `nomadpy server members`."
            )
        super().__init__(f"Error {doing}: {text}{hint}")

    def has_code(self, name: str, /) -> bool:
        """See CliError."""
        has_text = re.search(_FORMER_TEXT[name], self.body) is not None
        return name in (self.error_code, self._subcode) or (has_text and not self._subcode)

    @property
    def is_temporary(self) -> bool:
        """See CliError."""
        return (
            self.code in (502, 503, 504)
            or self.error_code in _TEMPORARY
            or self.has_code("no-leader")
        )

    @property
    def is_rejection(self) -> bool:
        """See CliError."""
        return self.code < 500


class LocalFileError(CliError):
    """A file on this machine cannot be read or written, so retrying the request would not help."""


class UsageError(CliError):
    """The flags or arguments are invalid."""


@contextlib.contextmanager
def if_interrupted(advice: str) -> Iterator[None]:
    """Add a note to a KeyboardInterrupt, on the state that it leaves and how to continue."""
    try:
        yield
    except KeyboardInterrupt as interrupt:
        interrupt.add_note(advice)
        raise


@contextlib.contextmanager
def ignoring_status(*codes: int) -> Iterator[None]:
    """Suppress an ApiError that has one of these HTTP statuses."""
    try:
        yield
    except ApiError as error:
        if error.code not in codes:
            raise
