"""Tell damage from ordinary growth in a line such as "the counter is 41, but there are 42 orders". Pure.

Every request changes both numbers, but only a lost update changes them in a new proportion.
"""

import re
from collections.abc import Mapping, Sequence
from fractions import Fraction

_NUMBER = re.compile(r"(?:(?<![\w.-])-)?[0-9]{1,30}(?:\.[0-9]{1,30})?")

Change = tuple[Fraction, ...]


class Trends:
    """Follows the numbers in an invariant's lines, by the shape of each line."""

    def __init__(self) -> None:
        self._numbers: dict[str, Change] = {}
        self._usual: dict[str, list[Change]] = {}
        self.changes: dict[str, Change] = {}
        """How each line changed in the latest update."""

    def update(self, lines: Mapping[str, str]) -> set[str]:
        """Record the latest line of each shape, and return those whose change ordinary requests do not explain."""
        numbers = {
            shape: tuple(map(Fraction, _NUMBER.findall(line))) for shape, line in lines.items()
        }
        self.changes = {
            shape: tuple(new - old for new, old in zip(values, self._numbers[shape], strict=True))
            for shape, values in numbers.items()
            if shape in self._numbers and len(values) == len(self._numbers[shape])
        }
        self._numbers = numbers
        return {
            lines[shape]
            for shape, change in self.changes.items()
            if shape in self._usual and not _is_combination(change, self._usual[shape])
        }

    def learn(
        self, samples: Sequence[Mapping[str, Change]], checks: Sequence[Mapping[str, Change]]
    ) -> None:
        """Take `changes` that happened without failures as usual, for the lines where the samples predict the checks."""
        for shape in {shape for changes in samples for shape in changes}:
            usual = [changes[shape] for changes in samples if shape in changes]
            later = (changes[shape] for changes in checks if shape in changes)
            if all(_is_combination(change, usual) for change in later):
                self._usual[shape] = usual


def _is_combination(change: Change, others: Sequence[Change]) -> bool:
    """Return whether a vector is a linear combination of others, by Gaussian elimination."""
    rows = [*(other for other in others if len(other) == len(change)), change]
    while len(rows) > 1:
        pivot, *rows = rows
        column = next((index for index, value in enumerate(pivot) if value), None)
        if column is not None:
            rows = [
                tuple(a - b * row[column] / pivot[column] for a, b in zip(row, pivot, strict=True))
                for row in rows
            ]
    return not any(rows[0])
