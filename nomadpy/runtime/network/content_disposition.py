"""Read a Content-Disposition header. aiohttp's own parser drops leading slashes, and fails on semicolons."""

import re
from email.message import Message
from email.utils import collapse_rfc2231_value

MAX_LENGTH = 2048
"""Enough for both forms of the longest file name. `email` takes quadratic time for a value with many semicolons."""
_QUOTED = re.compile(r'"(?:[^"\\]|\\.)*+"?', re.DOTALL)
_MIXED = "a name has both numbered and plain parts"


def parameter_of(disposition: str, name: str) -> str | None:
    """Return a parameter, or None if it is missing. Raises ValueError.

    `name*` comes first (RFC 6266, section 4.3). .NET sends both forms, and its plain one is not the real name.
    """
    if len(disposition) > MAX_LENGTH:
        raise ValueError(
            f"a Content-Disposition header exceeds {MAX_LENGTH} characters; use a shorter name"
        )
    if _has_mixed_parts(disposition, name):
        raise ValueError(f"{_MIXED}: {disposition!a}")
    headers = Message()
    try:
        headers["Content-Disposition"] = disposition.encode().decode()
        parameters = headers.get_params([], header="Content-Disposition")
        values = [value for key, value in parameters if key.lower() == name]
        for value in values:
            if isinstance(value, tuple):
                # Some of Python's codecs return lone surrogates.
                return collapse_rfc2231_value(value, errors="strict").encode().decode()
    except UnicodeError as cause:
        raise ValueError(f"a name is not UTF-8: {disposition!a}") from cause
    except TypeError as cause:
        raise ValueError(f"{_MIXED}: {disposition!a}") from cause
    return values[0] if values else None


def _has_mixed_parts(disposition: str, name: str) -> bool:
    """Whether both `name*` and `name*0` appear. Newer versions of `email` silently drop the first."""
    part = rf";\s*+{re.escape(name)}\*(\d*+)\*?\s*+="
    numbers = re.findall(part, _QUOTED.sub("", disposition), re.IGNORECASE)
    return "" in numbers and any(numbers)
