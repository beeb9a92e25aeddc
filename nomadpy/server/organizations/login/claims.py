"""Map verified claims to the variables that selectors and bind names use. Pure.

A mapping refers to a claim by name, or to a nested claim by JSON pointer, such as `/user/team`
or `/groups/0`.
"""

from collections.abc import Mapping
from typing import Any

import msgspec

from nomadpy.models.access.auth_method import AuthMethodConfig
from nomadpy.runtime.errors import InvalidRequestError

Raw = Mapping[str, Any]
"""Claims as decoded from JSON."""


class Claims(msgspec.Struct, frozen=True):
    """The values available to selectors: `value.NAME` is a string, and `list.NAME` is a list of
    strings.
    """

    value: dict[str, str] = {}
    lists: dict[str, list[str]] = msgspec.field(default_factory=dict, name="list")


def with_user_info(identity: Raw, user_info: Raw) -> Raw:
    """Overlay the UserInfo claims on the ID token's, keeping the signed identity unchanged."""
    signed = {name: identity[name] for name in ("iss", "sub") if name in identity}
    return {**identity, **user_info, **signed}


def map_claims(config: AuthMethodConfig, raw: Raw) -> Claims:
    """Return the mapped claims, omitting missing ones.

    Raises InvalidRequestError for a claim that is not a string, number, boolean or list of those.
    """
    value: dict[str, str] = {}
    for source, name in (config.claim_mappings or {}).items():
        claim = _find(raw, source)
        if claim is None:
            continue
        text = _text(claim)
        if text is None:
            raise InvalidRequestError(
                f"error converting claim '{source}' to string: it is {_kind(claim)}; map it with "
                "ListClaimMappings, or select a member, as in /claim/member"
            )
        value[name] = text
    lists: dict[str, list[str]] = {}
    for source, name in (config.list_claim_mappings or {}).items():
        claim = _find(raw, source)
        if claim is None:
            continue
        texts = [_text(item) for item in (claim if isinstance(claim, list) else [claim])]
        if None in texts:
            raise InvalidRequestError(
                f'"{source}" list claim could not be converted to string list: it contains '
                f"{_kind(claim)}"
            )
        lists[name] = [text for text in texts if text]
    return Claims(value, lists)


def _find(raw: Raw, source: str) -> Any:
    if not source.startswith("/"):
        return raw.get(source)
    value: Any = raw
    for part in source[1:].split("/"):
        part = part.replace("~1", "/").replace("~0", "~")
        if isinstance(value, Mapping):
            value = value.get(part)
        elif isinstance(value, list) and part.isascii() and part.isdecimal() and len(part) < 10:
            value = value[int(part)] if int(part) < len(value) else None
        else:
            return None
    return value


def _text(value: Any) -> str | None:
    """Convert a scalar to a string, truncating numbers to integers. Return None for other types."""
    if isinstance(value, str):
        return value
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int):
        return str(value)
    if isinstance(value, float) and abs(value) < 1 << 63:
        return str(int(value))
    return None


def _kind(value: Any) -> str:
    if isinstance(value, Mapping):
        return "an object"
    return "a list" if isinstance(value, list) else "a value with no string form"
