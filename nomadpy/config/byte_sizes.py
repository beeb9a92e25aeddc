"""Parse byte sizes such as `100GB`, `1.5 GiB`, `512M` and `4096`."""

import re

_SIZE = re.compile(r"(\d{1,19}(?:\.\d+)?)\s*([kmgtpe]?)(i?)(b?)", re.IGNORECASE)
_STEPS = " kmgtpe"


def parse_size(text: str) -> int:
    """Return a size in bytes. As in Nomad, GB is decimal and GiB is binary. Raises ValueError."""
    match = _SIZE.fullmatch(text.strip())
    if match is None or (match[3] and not match[2]):
        raise ValueError(f'{text!r} is not a valid size; use a value such as "100GB" or "512MiB"')
    step = 1024 if match[3] else 1000
    return int(float(match[1]) * step ** _STEPS.index(match[2].lower() or " "))
