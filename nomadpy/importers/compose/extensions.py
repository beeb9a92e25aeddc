"""Report the `x-nomadpy-` keys that do not exist."""

import difflib

from nomadpy.importers.report import NOT_TAKEN
from nomadpy.importers.source import Field

_PREFIX = "x-nomadpy-"
_KEYS = {
    "the top level": ("accept", "copy-images"),
    "a service": (
        "after-backup",
        "before-backup",
        "dispatch",
        "exclusive-gpus",
        "expose",
        "resize",
        "schedule",
        "secret-env",
        "update-group",
        "watch",
    ),
    "a volume": ("replication", "shared"),
}
_PLACES = {name: place for place, names in _KEYS.items() for name in names}


def report_unknown_keys(root: Field) -> None:
    """Compose ignores every `x-` key, so a typo or a missing value would otherwise go unnoticed."""
    holders = [root], root["services"].entries().values(), root["volumes"].entries().values()
    for place, fields in zip(_KEYS, holders, strict=True):
        for field in fields:
            _report_keys_of(field, place)


def _report_keys_of(field: Field, place: str) -> None:
    for key, entry in field.entries().items():
        if not key.lower().startswith("x-nomad"):
            continue
        name = key.removeprefix(_PREFIX)
        if not entry:
            entry.remarks.append((NOT_TAKEN, "it has no value; give it one, or remove it"))
        elif _PLACES.get(name) != place:
            (nearest,) = difflib.get_close_matches(name, _PLACES, n=1, cutoff=0)
            entry.skip(
                f"no such key exists here; the nearest is {_PREFIX}{nearest}, for {_PLACES[nearest]}"
            )
