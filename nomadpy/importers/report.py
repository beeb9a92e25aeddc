"""Report fields that were not imported or that behave differently here.

The report names fields but never shows their values.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Mapping
from difflib import get_close_matches
from typing import NamedTuple

from nomadpy.importers.compose.variables import UNSET
from nomadpy.importers.source import BLOCKER, Field

NOT_TAKEN = "not taken"
CLOSED_PORT = (
    "this restriction cannot be applied, so only the cluster's nodes and tasks can use the published port; "
    "remove it to open the port to everyone"
)
_MAX_REPEATS = 3
_MAX_UNSET_NAMES = 10


class Finding(NamedTuple):
    """One line of the report. `kind` is "blocker", "not taken" (printed as "not imported"), "differs" or "skipped"."""

    place: str
    path: str
    kind: str
    reason: str

    @property
    def key(self) -> str:
        """Identifies the finding, wherever in the file its field is."""
        return hashlib.sha256(ascii(self[1:]).encode()).hexdigest()[:8]

    @property
    def fails_strict(self) -> bool:
        """Whether `-strict` rejects an import that has it."""
        return self.kind in (BLOCKER, NOT_TAKEN)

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
    collected = (item for document in documents for item in _within(document, set(), by_key))
    return list(dict.fromkeys(collected))


def by_severity(report: Iterable[Finding]) -> list[Finding]:
    """Put the blockers first, and then the fields that were not imported."""
    return sorted(report, key=lambda finding: (finding.kind != BLOCKER, not finding.fails_strict))


def condensed(report: list[Finding]) -> list[Finding]:
    """Merge a remark that many fields share into one line. Each field that is not imported keeps its own."""
    groups: dict[object, list[Finding]] = {}
    for finding in report:
        groups.setdefault(finding[2:], []).append(finding)
    lines = []
    for finding in report:
        group = groups[finding[2:]]
        if finding.kind == NOT_TAKEN or len(group) <= _MAX_REPEATS:
            lines.append(finding)
        elif finding is group[0]:
            lines.append(finding._replace(reason=f"{finding.reason} (also {_listed(group[1:])})"))
    return lines


def _listed(group: list[Finding]) -> str:
    if group[0].reason != UNSET:
        return ", ".join(dict.fromkeys(finding.path or finding.place for finding in group))
    names = list(
        dict.fromkeys(finding.path.rpartition(".")[2] or finding.place for finding in group)
    )
    hidden = len(names) - _MAX_UNSET_NAMES
    return ", ".join(names[:_MAX_UNSET_NAMES]) + (f" and {hidden} more" if hidden > 0 else "")


def _within(field: Field, known: set[str], reasons: Mapping[str, str]) -> Iterator[Finding]:
    """Yield the findings in a field. `known` holds the sibling keys that were looked up."""
    for kind, reason in field.remarks:
        yield Finding(field.place, field.path, kind, reason)
    if field.read or field.value in (None, [], {}):
        return
    if any(child.read or child.asked for child in field.walk()):
        for child in field.children():
            yield from _within(child, field.asked, reasons)
    else:
        key = field.path.rpartition(".")[2].partition("[")[0]
        reason = reasons.get(key.lower()) or reasons[""] or _guess(key, known)
        yield Finding(field.place, field.path, NOT_TAKEN, reason)


def _guess(key: str, known: set[str]) -> str:
    if key in known:
        return "this value has no equivalent, or another field overrides it"
    spelled = {name.lower(): name for name in sorted(known)}
    close_matches = get_close_matches(key.lower(), spelled, n=1, cutoff=0.85)
    return (
        f'unknown field; did you mean "{spelled[close_matches[0]]}"?'
        if close_matches
        else "the importer does not support this field"
    )
