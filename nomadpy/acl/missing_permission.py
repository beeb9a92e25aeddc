"""Describe the permission that a denied caller is missing, in policy terms. Pure.

The description depends only on the request, so it never reveals whether an object exists.
"""

from collections.abc import Sequence

from nomadpy.runtime.errors import PermissionDeniedError

MAX_PLACE = 128
"""The maximum length of a name echoed in a reason. Names come from requests, and no valid name is longer."""

HEADER = "X-Nomadpy-Reason"
"""The HTTP header that explains a denial. A WebSocket client that sends it receives the reason in the close frame."""

UNKNOWN, EXPIRED = "token unknown", "token expired"
"""Denial reasons that concern the token itself."""
LACKS = "lacks "
"""The prefix of all other reasons."""

_SCOPES = {
    "namespace": "in namespace",
    "node_pool": "for node pool",
    "host_volume": "for host volume",
    "variables": "for",
}
_LEVELS = ("read", "write", "list")


def refusal(needs: Sequence[str], place: str = "") -> PermissionDeniedError:
    """Return the error for a caller that has none of these capabilities (see rpc/authorization.py) in `place`."""
    return PermissionDeniedError(reason=f"{LACKS}{_describe_capability(needs, place[:MAX_PLACE])}")


def variable_refusal(operation: str, namespace: str, path: str) -> PermissionDeniedError:
    """Return the error for a denied operation on a variable."""
    resource = f"variable {path[:MAX_PLACE]} in namespace {namespace[:MAX_PLACE]}"
    return PermissionDeniedError(reason=f"{LACKS}{operation} for {resource}")


def key_refusal(capability: str, namespace: str, key: str) -> PermissionDeniedError:
    """Return the error for a caller that lacks a capability for a KV key."""
    resource = f"key {key[:MAX_PLACE]} in namespace {namespace[:MAX_PLACE]}"
    return PermissionDeniedError(reason=f"{LACKS}{capability} for {resource}")


def service_refusal(namespace: str, name: str) -> PermissionDeniedError:
    """Return the error for a caller that cannot register external services with this name."""
    rule = f'service "{name[:MAX_PLACE]}" {{ policy = "write" }}'
    return PermissionDeniedError(reason=f"{LACKS}{rule} in namespace {namespace[:MAX_PLACE]}")


def denial(block: str, name: str) -> PermissionDeniedError:
    """Return the error for a caller with a rule such as `runs "NAME" { policy = "deny" }`."""
    return PermissionDeniedError(
        reason=f'{LACKS}access to {block} "{name[:MAX_PLACE]}", which one of its policies denies'
    )


def _describe_capability(needs: Sequence[str], scope: str) -> str:
    kinds = [need.partition(":")[::2] for need in needs]
    if not kinds or kinds[0][0] == "management":
        return "management permissions"
    where = _SCOPES.get(kinds[0][0])
    if where is None:
        return " or ".join(_rule(kind, requested) for kind, requested in kinds)
    words = " or ".join(requested for _, requested in kinds)
    return f"{words} {where} {scope}"


def _rule(kind: str, capabilities: str) -> str:
    if capabilities in _LEVELS:
        return f'{kind} {{ policy = "{capabilities}" }}'
    return f'{kind} {{ capabilities = ["{capabilities}"] }}'
