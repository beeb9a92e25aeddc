"""Split text into user-perceived characters, so that an accented letter or a joined emoji counts as one."""

import unicodedata


def graphemes(text: str) -> list[str]:
    """Split text into grapheme clusters."""
    return list(map(str, unicodedata.iter_graphemes(text)))
