"""Split text into user-perceived characters, so that an accented letter or a joined emoji counts as one."""

from __future__ import annotations

import unicodedata

_JOINER = "\u200d"


def graphemes(text: str) -> list[str]:
    """Split text into grapheme clusters."""
    if text.isascii() and "\r" not in text:
        return list(text)
    out: list[str] = []
    flags = 0
    """The number of immediately preceding regional indicators, which pair up into flags."""
    for char in text:
        is_flag = "\U0001f1e6" <= char <= "\U0001f1ff"
        before = out[-1][-1] if out else ""
        joins = (
            before == _JOINER
            or char == _JOINER
            or "\U0001f3fb" <= char <= "\U0001f3ff"
            or (is_flag and flags % 2 == 1)
            or (before == "\r" and char == "\n")
            or unicodedata.category(char) in ("Mn", "Me", "Mc")
        )
        if out and joins:
            out[-1] += char
        else:
            out.append(char)
        flags = flags + 1 if is_flag else 0
    return out
