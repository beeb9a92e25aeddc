"""Report fields that were not imported or that behave differently here.

The report names fields but never shows their values.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from difflib import get_close_matches
from typing import NamedTuple

from nomadpy.importers.source import Field

NOT_TAKEN = "not taken"


class Finding(NamedTuple):
    """One line of the report. `kind` is "not taken" (printed as "not imported") or "differs"."""

    place: str
    path: str
    kind: str
    reason: str

    def __str__(self) -> str:
        kind = "not imported" if self.kind == NOT_TAKEN else self.kind
        return ": ".join(part for part in (self.place, self.path, kind, self.reason) if part)


def findings(
    documents: Iterable[Field], reasons: Mapping[str, str], usual: str = ""
) -> list[Finding]:
    """Return every remark and every unread field.

    reasons: keyed by space-separated field keys. usual: the reason for all other keys.
    """
    by_key = {key.lower(): reason for keys, reason in reasons.items() for key in keys.split()} | {
        "": usual
    }
    found = (one for document in documents for one in _within(document, set(), by_key))
    return list(dict.fromkeys(found))


def _within(field: Field, known: set[str], reasons: Mapping[str, str]) -> Iterator[Finding]:
    """Yield the findings in a field. `known` holds the sibling keys that were looked up."""
    for kind, reason in field.remarks:
        yield Finding(field.place, field.path, kind, reason)
    if field.read or field.value in (None, [], {}):
        return
    if any(one.read or one.asked for one in field.walk()):
        for child in field.children():
            yield from _within(child, field.asked, reasons)
    else:
        key = field.path.rpartition(".")[2].partition("[")[0]
        reason = reasons.get(key.lower()) or reasons[""] or _guess(key, known)
        yield Finding(field.place, field.path, NOT_TAKEN, reason)


def _guess(key: str, known: set[str]) -> str:
    if key in known:
        return "this value has no equivalent, or another field overrides it"
    spelled = {one.lower(): one for one in sorted(known)}
    near = get_close_matches(key.lower(), spelled, n=1, cutoff=0.85)
    return (
        f'unknown field; did you mean "{spelled[near[0]]}"?'
        if near
        else "the importer does not support this field"
    )
