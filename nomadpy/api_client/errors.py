"""Errors that stop a command with a message and an exit code."""

from __future__ import annotations

import re

_RPC_ERROR_PREFIX = re.compile(r"RPC Error:: \d{3},")
"""The prefix that the API adds to server errors that carry their own status code."""


class CliError(Exception):
    """An error that stops the command. The message states what failed, why, and what to do next.

    `away` is true if the agent did not respond, which may be temporary.
    """

    def __init__(self, message: str, *, status: int = 1, away: bool = False) -> None:
        super().__init__(message)
        self.status = status
        self.away = away


class SSHLoginError(ConnectionError):
    """`ssh` exited before it had logged in."""


class ApiError(CliError):
    """An error response from the agent, with its HTTP status (`code`), text (`body`), and optional `advice`."""

    def __init__(self, code: int, body: str, doing: str, advice: str = "") -> None:
        text = _RPC_ERROR_PREFIX.sub("", body.strip()) or f"empty response (HTTP {code})"
        hint = f"\n{advice}" if advice else ""
        if body == "ACL support disabled":
            hint = (
                "\nACLs are not enabled on this cluster. "
                "Add `acl { enabled = true }` to each server's configuration and restart the servers."
            )
        elif body.startswith("ACL bootstrap already done"):
            hint = (
                "\nSet NOMAD_TOKEN to a management token. "
                "If you have lost all of them, run `nomadpy context admin -use NAME` on a server, or write the reset index to "
                "DATA_DIR/server/acl-bootstrap-reset on the leader and try again."
            )
        elif "client token missing policies or roles" in body:
            hint = "\nChoose at least one policy or role. To list policies, run: nomadpy acl policy list"
        elif body == "No cluster leader":
            hint = (
                "\nAn election is in progress, or a majority of the servers are down. "
                "Check `nomadpy server members`."
            )
        super().__init__(f"Error {doing}: {text}{hint}")
        self.code = code
        self.body = body
        self.advice = advice


class UsageError(CliError):
    """The flags or arguments are invalid."""
