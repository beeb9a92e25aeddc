"""Report fields that were not imported or that behave differently here.

The report names fields but never shows their values.
"""

import hashlib
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from difflib import get_close_matches
from fnmatch import fnmatchcase
from typing import NamedTuple

from nomadpy.importers.compose.loading.variables import UNSET
from nomadpy.importers.source import BLOCKER, Field

NOT_TAKEN = "not taken"
ACCEPTED = "accepted"
CLOSED_PORT = (
    "this restriction cannot be applied, so only the cluster's nodes and tasks can use the published port; "
    "remove it to open the port to everyone"
)
_MAX_REPEATS = 3
_MAX_UNSET_NAMES = 10


class Finding(NamedTuple):
    """One line of the report. `kind` is "blocker", "not taken" (printed as "not imported"), "accepted", "differs" or "skipped"."""

    place: str
    path: str
    kind: str
    reason: str

    @property
    def key(self) -> str:
        """Identifies the finding, wherever in the file its field is."""
        return hashlib.sha256(ascii(self[1:]).encode()).hexdigest()[:8]

    @property
    def name(self) -> str:
        """What the user accepts it by."""
        return (self.path or self.place).replace(" ", ".")

    @property
    def stops(self) -> bool:
        """Whether it stops a deployment, and fails `-strict`."""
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


def omit_harmless(fields: Iterable[Field], harmless: Mapping[str, str]) -> None:
    """Report the unread fields that cannot affect data, access or whether the application works as skipped.

    harmless: the reasons, keyed by space-separated patterns for the end of a path without its list indexes.
    """
    for field in fields:
        if field.read or field.value in (None, [], {}):
            continue
        if not any(part.read or part.asked for part in field.walk()):
            path = "." + re.sub(r"\[\d+\]", "", field.path).replace(" ", ".").lower()
            for patterns, reason in harmless.items():
                if any(fnmatchcase(path, f"*.{end}") for end in patterns.lower().split()):
                    field.omit(reason)
                    break
        if not field.read:
            omit_harmless(field.children(), harmless)


def accepting(report: Iterable[Finding], names: Collection[str]) -> list[Finding]:
    """Mark the findings that the user accepts, by their name or by its last key."""
    return [
        finding._replace(kind=ACCEPTED)
        if finding.stops and (finding.name in names or finding.name.rpartition(".")[2] in names)
        else finding
        for finding in report
    ]


def by_severity(report: Iterable[Finding]) -> list[Finding]:
    """Put the blockers first, and then the fields that were not imported."""
    return sorted(report, key=lambda finding: (finding.kind != BLOCKER, not finding.stops))


def condensed(report: list[Finding]) -> list[Finding]:
    """Merge a remark that many fields share into one line. Each field that stops a deployment keeps its own."""
    groups: dict[object, list[Finding]] = {}
    for finding in report:
        groups.setdefault(finding[2:], []).append(finding)
    lines = []
    for finding in report:
        group = groups[finding[2:]]
        if finding.stops or len(group) <= _MAX_REPEATS:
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
