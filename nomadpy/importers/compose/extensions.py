"""Report the `x-nomadpy-` keys that do not exist."""

from __future__ import annotations

import difflib

from nomadpy.importers.source import Field

_PREFIX = "x-nomadpy-"
_KEYS = {
    "the top level": ("copy-images",),
    "a service": (
        "after-backup",
        "before-backup",
        "dispatch",
        "exclusive-gpus",
        "expose",
        "schedule",
        "secret-env",
    ),
    "a volume": ("replication", "shared"),
}


def report_unknown_keys(root: Field) -> None:
    """Compose ignores every `x-` key, so a typo would otherwise go unnoticed."""
    places = {name: place for place, names in _KEYS.items() for name in names}
    holders = [root], root["services"].entries().values(), root["volumes"].entries().values()
    for place, fields in zip(_KEYS, holders, strict=True):
        for key, entry in (pair for field in fields for pair in field.entries().items()):
            name = key.removeprefix(_PREFIX)
            if key.lower().startswith("x-nomad") and places.get(name) != place:
                (nearest,) = difflib.get_close_matches(name, places, n=1, cutoff=0)
                entry.skip(
                    f"no such key exists here; the nearest is {_PREFIX}{nearest}, for {places[nearest]}"
                )
