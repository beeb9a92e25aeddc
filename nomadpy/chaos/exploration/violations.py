"""Attribute the output of a failing invariant to the attempts that caused it. Pure.

Damage stays in the data, so an invariant that has failed once keeps failing. What tells later violations apart is its output:
a line names a request's ID, a new fragment appears, a count goes up, or numbers that grow together move apart.
"""

import re
from collections.abc import Collection, Hashable, Mapping, Sequence

from nomadpy.chaos.exploration.trends import Trends

MAX_FRAGMENTS = 10_000
MIN_CANARIES = 2
"""A canary is a request that an earlier attempt sent without a failure. If this many are damaged at once, the latest
attempt has erased stored data, for example by killing a service that keeps it in memory."""
MAX_DIAGNOSES = 5
_MAX_TEXT = 200
_NUMBER = re.compile(r"[0-9]+")
_VARIABLE_WORD = re.compile(r"[\w.-]*[0-9][\w.-]*")
_SEPARATOR = re.compile(r"[,;\[\]{}]")


def shape_of(text: str) -> str:
    """Return a text without its numbers and IDs."""
    return " ".join(_VARIABLE_WORD.sub("#", text[:_MAX_TEXT]).split())


def distinct(lines: Sequence[str]) -> list[str]:
    """Return the first line of each shape, up to MAX_DIAGNOSES."""
    by_shape: dict[str, str] = {}
    for line in lines:
        by_shape.setdefault(shape_of(line), line)
    return list(by_shape.values())[:MAX_DIAGNOSES]


class Violations[Owner: Hashable]:
    """Follows one invariant's output."""

    def __init__(self) -> None:
        self._named: dict[Owner, list[str]] = {}
        self._independent: set[str] = set()
        self._blamed: dict[int, Owner] = {}
        self._owners: dict[str, list[Owner]] = {}
        self._lines: dict[str, str] = {}
        self._first_lines: dict[tuple[Owner, str], str] = {}
        self.names_ids = False
        """Whether the output has ever named a request."""
        self.noise: set[str] = set()
        """The shapes of fragments that change without a failure, such as a time or a total."""
        self.trends = Trends()
        self.lists_kinds = False
        """Whether the output has ever shown one attempt's kind of problem along with another's."""

    @property
    def shapes(self) -> set[str]:
        """The shapes of the latest output's fragments, and of its lines with IDs."""
        named = (line for lines in self._named.values() for line in lines)
        return set(map(shape_of, (*self._owners, *named)))

    @property
    def unnamed_shapes(self) -> set[str]:
        """The shapes of the latest output's fragments, with "" for any lines with IDs."""
        return set(map(shape_of, self._owners)) | ({""} if self._named else set())

    def inherit(self, previous: Violations[Owner]) -> None:
        """Keep what was learned about the same invariant on an earlier deployment."""
        self.noise = previous.noise
        self.trends = previous.trends
        self.lists_kinds = previous.lists_kinds

    def ignore(self, shapes: Collection[str]) -> None:
        """Treat the changes of these fragments as noise, unless they leave their line's trend."""
        self.noise.update(shapes)
        self._independent.difference_update(shapes)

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
        excerpts: dict[int, list[str]] = {}
        lines: dict[str, str] = {}
        earlier_ids = self.ids
        for line in output.splitlines()[:MAX_FRAGMENTS]:
            if named := excerpts_of(line, by_id):
                for request_id, excerpt in named.items():
                    excerpts.setdefault(request_id, []).append(excerpt)
            else:
                fragments = filter(None, map(str.strip, _SEPARATOR.split(line)))
                lines.update(dict.fromkeys(fragments, line.strip()[:_MAX_TEXT]))
        # An output without IDs may be an error of the check itself, after which the same IDs return.
        is_current = bool(excerpts) or not output
        if is_current:
            self._blame(excerpts, current, by_id, canaries)
            self._named = {}
        for request_id, texts in excerpts.items():
            self._named.setdefault(self._blamed[request_id], []).extend(texts)
        departures = self.trends.update({shape_of(line): line for line in lines.values()})
        gone = {shape_of(text): text for text in self._owners if text not in lines}
        owners = {}
        for text in list(lines)[:MAX_FRAGMENTS]:
            shape = shape_of(text)
            previous = text if text in self._owners else gone.pop(shape, None)
            earlier = self._owners[previous] if previous else []
            is_departure = lines[text] in departures and shape in self.noise
            if previous and not is_departure and (previous == text or shape in self.noise):
                owners[text] = earlier
            elif previous and not is_departure and _total(text) < _total(previous):
                owners[text] = earlier[:-1] or earlier
            else:
                owners[text] = [*earlier, current]
                self._first_lines.setdefault((current, shape), lines[text])
                if self.ids == earlier_ids:
                    self._independent.add(shape)
        changed = set(map(shape_of, owners.keys() - self._owners.keys()))
        self._owners = owners
        self._lines = lines
        self.names_ids = self.names_ids or bool(self._named)
        if is_current or not self._named:
            self.lists_kinds = self.lists_kinds or len(set(self._first_owners().values())) > 1
        return changed

    def diagnoses(self, owner: Owner) -> list[str]:
        """Return a line for each kind of problem in the latest output that an attempt is to blame for, as it began."""
        lines = list(self._named.get(owner, ()))
        for text, owners in reversed(self._owners.items()):
            shape = shape_of(text)
            # A fragment that changes only with named IDs is their heading or total, whose timing adds nothing.
            is_total = shape not in self._independent and not self._named.keys().isdisjoint(owners)
            if owner in owners and not is_total:
                lines.append(self._first_lines.get((owner, shape), self._lines[text]))
                break
        return distinct(lines)

    def _first_owners(self) -> dict[str, Owner]:
        first: dict[str, Owner] = {}
        for text, owners in self._owners.items():
            first.setdefault(shape_of(text), owners[0])
        for owner, lines in self._named.items():
            for line in lines:
                first.setdefault(shape_of(line), owner)
        return first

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


def excerpts_of(line: str, ids: Collection[int]) -> dict[int, str]:
    """Return the text around each of the IDs that a line names."""
    excerpts: dict[int, str] = {}
    for match in _NUMBER.finditer(line):
        if len(match[0]) < 20 and int(match[0]) in ids:
            start = 0 if len(line) <= _MAX_TEXT else max(0, match.start() - _MAX_TEXT // 2)
            excerpts.setdefault(int(match[0]), line[start : start + _MAX_TEXT].strip())
    return excerpts


def _total(text: str) -> int:
    return sum(int(digits[:20]) for digits in _NUMBER.findall(text))
