"""Show an auth method without its secrets, in responses and events."""

import msgspec

from nomadpy.hcl.durations import format_duration
from nomadpy.models.access.auth_method import (
    AuthMethod,
    sanitized,
)

_TEXT_DURATIONS = ("ExpirationLeeway", "NotBeforeLeeway", "ClockSkewLeeway")


def shown_method(method: AuthMethod) -> dict[str, object]:
    """Return an auth method in API form, without secrets. Durations use Go's format, with "" for none."""
    result: dict[str, object] = msgspec.to_builtins(sanitized(method))
    result["MaxTokenTTL"] = _duration(method.max_token_ttl)
    config = result["Config"]
    if isinstance(config, dict):
        config |= {name: _duration(config[name]) for name in _TEXT_DURATIONS}
    return result


def _duration(ns: int) -> str:
    return format_duration(ns) if ns else ""
