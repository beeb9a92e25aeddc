"""Explains permission errors: a missing token, an invalid token, or a missing capability.

All three have the same response body, so the reason is in a header. If an agent does not send that header, the token is
looked up instead.
"""

import re
from collections.abc import Mapping
from typing import Protocol
from urllib.parse import unquote

from nomadpy.acl.missing_permission import EXPIRED, HEADER, LACKS, UNKNOWN
from nomadpy.api_client.errors import CliError

DENIED = "Permission denied"

_PATH_RULE = re.compile(r"(\w+) for (variable|key) ([\w~/*.-]+) in namespace ([\w-]+)")
_INVALID_TOKEN_MESSAGES = {
    EXPIRED: "Your token has expired. Request a new one, or log in again with `nomadpy login`.",
    UNKNOWN: (
        "The cluster does not recognize this token. It may be mistyped, deleted, expired, or from "
        "another cluster.\n"
        "Check NOMAD_TOKEN, -token or the context that you use."
    ),
}


class _Settings(Protocol):
    @property
    def token(self) -> str: ...


class _Response(Protocol):
    @property
    def status(self) -> int: ...

    @property
    def headers(self) -> dict[str, str]: ...


class Client(Protocol):
    """The part of the HTTP client that this module needs. Defined here to avoid a circular import."""

    @property
    def settings(self) -> _Settings: ...

    def raw(self, method: str, path: str) -> _Response:
        """Send a request and return the response, whatever its status. Raises CliError if there is no response."""


def advice_for(client: Client, text: str, headers: Mapping[str, str]) -> str:
    """Return the cause of a 403 response and the next step, or "" if the body already explains it."""
    return explained(client, unquote(headers.get(HEADER.lower(), ""))) if text == DENIED else ""


def explained(client: Client, reason: str) -> str:
    """Return the cause and next step for a reason from acl/missing_permission.py. "" means the reason is unknown."""
    missing = reason.removeprefix(LACKS) if reason.startswith(LACKS) else ""
    if not client.settings.token:
        needed = f", and this operation requires {missing}" if missing else ""
        return (
            f"No token was provided{needed}.\n"
            "Set NOMAD_TOKEN or -token to a token with the required permissions. "
            "To create a cluster's first token, run `nomadpy acl bootstrap`."
        )
    reason = reason or _diagnose_token(client)
    if reason in _INVALID_TOKEN_MESSAGES:
        return _INVALID_TOKEN_MESSAGES[reason]
    if not missing:
        return (
            "Your token is valid, but its policies do not allow this operation. To list them, run: "
            "nomadpy acl policy self"
        )
    advice = f"Your token lacks {missing}. To list its policies, run: nomadpy acl policy self"
    if rule := _PATH_RULE.fullmatch(missing):
        capability, kind, path, namespace = rule.groups()
        block = "kv" if kind == "key" else "variables"
        advice += (
            "\nThis policy would allow it:\n\n"
            f'  namespace "{namespace}" {{\n'
            f"    {block} {{\n"
            f'      path "{path}" {{ capabilities = ["{capability}"] }}\n'
            "    }\n"
            "  }"
        )
    if missing.startswith("alloc-node-exec"):
        advice += (
            "\nThis task is not isolated, so the command would run directly on the node. "
            'That requires capabilities = ["alloc-node-exec"], which the "write" policy does not '
            "include."
        )
    return advice


def _diagnose_token(client: Client) -> str:
    """Check whether the token is valid, for agents that do not report a reason."""
    try:
        response = client.raw("GET", "/v1/acl/token/self")
    except CliError:
        return ""
    if response.status != 403:
        return ""
    return unquote(response.headers.get(HEADER.lower(), "")) or UNKNOWN
