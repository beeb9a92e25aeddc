"""Map verified claims to the variables that selectors and bind names use. Pure.

A mapping refers to a claim by name, or to a nested claim by JSON pointer, such as `/user/team`
or `/groups/0`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from nomadpy.models.access.auth_method import AuthMethodConfig
from nomadpy.runtime.errors import InvalidRequestError

Raw = Mapping[str, Any]
"""Claims as JSON has them."""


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
    """Return the mapped claims; a claim that is not there is left out.

    Raises InvalidRequestError that names a claim which is no text, number, boolean, or list of them.
    """
    value: dict[str, str] = {}
    for source, name in (config.claim_mappings or {}).items():
        found = _find(raw, source)
        if found is None:
            continue
        text = _text(found)
        if text is None:
            raise InvalidRequestError(
                f"error converting claim '{source}' to string: it is {_kind(found)}; map it with "
                "ListClaimMappings, or select a member, as in /claim/member"
            )
        value[name] = text
    lists: dict[str, list[str]] = {}
    for source, name in (config.list_claim_mappings or {}).items():
        found = _find(raw, source)
        if found is None:
            continue
        texts = [_text(one) for one in (found if isinstance(found, list) else [found])]
        if None in texts:
            raise InvalidRequestError(
                f'"{source}" list claim could not be converted to string list: it contains '
                f"{_kind(found)}"
            )
        lists[name] = [text for text in texts if text]
    return Claims(value, lists)


def _find(raw: Raw, source: str) -> Any:
    if not source.startswith("/"):
        return raw.get(source)
    found: Any = raw
    for part in source[1:].split("/"):
        part = part.replace("~1", "/").replace("~0", "~")
        if isinstance(found, Mapping):
            found = found.get(part)
        elif isinstance(found, list) and part.isascii() and part.isdecimal() and len(part) < 10:
            found = found[int(part)] if int(part) < len(found) else None
        else:
            return None
    return found


def _text(found: Any) -> str | None:
    """The text of a scalar, numbers without their fraction; None for anything else."""
    if isinstance(found, str):
        return found
    if isinstance(found, bool):
        return "true" if found else "false"
    if isinstance(found, int):
        return str(found)
    if isinstance(found, float) and abs(found) < 1 << 63:
        return str(int(found))
    return None


def _kind(found: Any) -> str:
    if isinstance(found, Mapping):
        return "an object"
    return "a list" if isinstance(found, list) else "a value with no string form"
