"""Parse byte sizes such as `100GB`, `1.5 GiB`, `512M` and `4096`."""

from __future__ import annotations

import re

_SIZE = re.compile(r"(\d+(?:\.\d+)?)\s*([kmgtpe]?)(i?)(b?)", re.IGNORECASE)
_STEPS = " kmgtpe"


def parse_size(text: str) -> int:
    """Return a size in bytes. As in Nomad, GB is decimal and GiB is binary. Raises ValueError."""
    found = _SIZE.fullmatch(text.strip())
    if found is None or (found[3] and not found[2]):
        raise ValueError(f'{text!r} is not a valid size; use a value such as "100GB" or "512MiB"')
    step = 1024 if found[3] else 1000
    return int(float(found[1]) * step ** _STEPS.index(found[2].lower() or " "))
