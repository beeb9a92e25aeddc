"""Attribute the output of a failing invariant to the attempts that caused it. Pure.

Damage stays in the data, so an invariant that has failed once keeps failing. What tells later violations apart is its output:
a line names a request's ID, a new fragment appears, or a count goes up.
"""

import re
from collections.abc import Collection, Hashable, Mapping

MAX_FRAGMENTS = 10_000
MIN_CANARIES = 2
"""A canary is a request that an earlier attempt sent without a failure. If this many are damaged at once, the latest
attempt has erased stored data, for example by killing a service that keeps it in memory."""
_MAX_TEXT = 200
_NUMBER = re.compile(r"[0-9]+")
_VARIABLE_WORD = re.compile(r"[\w.-]*[0-9][\w.-]*")
_SEPARATOR = re.compile(r"[,;\[\]{}]")


def shape_of(text: str) -> str:
    """Return a text without its numbers and IDs."""
    return " ".join(_VARIABLE_WORD.sub("#", text[:_MAX_TEXT]).split())


class Violations[Owner: Hashable]:
    """Follows one invariant's output."""

    def __init__(self) -> None:
        self._named: dict[Owner, str] = {}
        self._blamed: dict[int, Owner] = {}
        self._owners: dict[str, list[Owner]] = {}
        self._lines: dict[str, str] = {}
        self._first_lines: dict[tuple[Owner, str], str] = {}
        self.names_ids = False
        """Whether the output has ever named a request."""
        self.noise: set[str] = set()
        """The shapes of fragments that change without a failure, such as a time or a total."""

    @property
    def ids(self) -> frozenset[int]:
        """The requests that the latest output with IDs names."""
        return frozenset(self._blamed)

    def update(
        self,
        output: str,
        current: Owner,
        by_id: Mapping[int, Owner],
        canaries: Collection[int] = (),
    ) -> set[str]:
        """Record the latest output, which is "" if the invariant holds. Return the shapes that changed or appeared.

        current: the latest attempt, which is blamed for whatever names no ID. canaries: as in MIN_CANARIES.
        """
        excerpts: dict[int, str] = {}
        lines: dict[str, str] = {}
        for line in output.splitlines()[:MAX_FRAGMENTS]:
            if named := _excerpts(line, by_id):
                for request_id, excerpt in named.items():
                    excerpts.setdefault(request_id, excerpt)
            else:
                fragments = filter(None, map(str.strip, _SEPARATOR.split(line)))
                lines.update(dict.fromkeys(fragments, line.strip()[:_MAX_TEXT]))
        # An output without IDs may be an error of the check itself, after which the same IDs return.
        if excerpts or not output:
            self._blame(excerpts, current, by_id, canaries)
        self._named = {}
        for request_id, excerpt in excerpts.items():
            self._named.setdefault(self._blamed[request_id], excerpt)
        gone = {shape_of(text): text for text in self._owners if text not in lines}
        owners = {}
        for text in list(lines)[:MAX_FRAGMENTS]:
            shape = shape_of(text)
            if text in self._owners:
                owners[text] = self._owners[text]
            elif (previous := gone.pop(shape, None)) is None:
                owners[text] = [current]
            elif shape in self.noise:
                owners[text] = self._owners[previous]
            elif _total(text) < _total(previous):
                owners[text] = self._owners[previous][:-1] or self._owners[previous]
            else:
                owners[text] = [*self._owners[previous], current]
        changed = set(map(shape_of, owners.keys() - self._owners.keys()))
        for text in owners.keys() - self._owners.keys():
            self._first_lines.setdefault((owners[text][-1], shape_of(text)), lines[text])
        self._owners = owners
        self._lines = lines
        self.names_ids = self.names_ids or bool(self._named)
        return changed

    def diagnosis(self, owner: Owner) -> str:
        """Return "" unless an attempt is to blame for the latest output, or else the line with which that began."""
        if owner in self._named:
            return self._named[owner]
        for text, owners in reversed(self._owners.items()):
            # A fragment that also changes with named IDs is their heading or total, whose timing adds nothing.
            if owner in owners and self._named.keys().isdisjoint(owners):
                return self._first_lines.get((owner, shape_of(text)), self._lines[text])
        return ""

    def _blame(
        self,
        ids: Collection[int],
        current: Owner,
        by_id: Mapping[int, Owner],
        canaries: Collection[int],
    ) -> None:
        new = set(ids) - self._blamed.keys()
        is_erased = len(new.intersection(canaries)) >= MIN_CANARIES
        self._blamed = {
            request_id: self._blamed.get(request_id, current if is_erased else by_id[request_id])
            for request_id in ids
        }


def _excerpts(line: str, ids: Collection[int]) -> dict[int, str]:
    """Return the text around each of the IDs that a line names."""
    excerpts: dict[int, str] = {}
    for match in _NUMBER.finditer(line):
        if len(match[0]) < 20 and int(match[0]) in ids:
            start = 0 if len(line) <= _MAX_TEXT else max(0, match.start() - _MAX_TEXT // 2)
            excerpts.setdefault(int(match[0]), line[start : start + _MAX_TEXT].strip())
    return excerpts


def _total(text: str) -> int:
    return sum(int(digits[:20]) for digits in _NUMBER.findall(text))
