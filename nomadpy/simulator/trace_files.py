"""Read cluster traces from CSV files, including those saved by a spreadsheet."""

import csv
import re
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from nomadpy.hcl.text_files import read_text

_SEPARATORS = ",;\t"
_HEADER_WITHIN_LINES = 20
# Three zeros are not taken as decimals: 64.000 and 64,000 mean different numbers in different countries.
_INTEGER = re.compile(r"(\d{1,18})(?:[.,]00?)?")


class Row(NamedTuple):
    """One record. `cells` is keyed by column name, in lowercase with underscores."""

    line: int
    cells: dict[str, str]

    def text(self, column: str) -> str:
        """Return a cell; "" where the row has none."""
        return self.cells.get(column, "")

    def number(self, column: str) -> int:
        """Return a cell as a whole number. Raises ValueError that names line, column and value."""
        match = _INTEGER.fullmatch(self.text(column))
        if match is None:
            raise ValueError(
                f"line {self.line}: {column} is {self.text(column)[:40]!r}; write a whole number in digits only"
            )
        return int(match[1])


def read_rows(path: Path, columns: Sequence[str]) -> list[Row]:
    """Return the rows below the first line that names all `columns`, without empty ones. Raises OSError, ValueError."""
    lines = read_text(path.read_bytes()).split("\n")
    try:
        header_line, separator, names = _header(lines, columns)
        reader = csv.reader(lines[header_line:], delimiter=separator, skipinitialspace=True)
        rows = []
        for record in reader:
            line, cells = header_line + reader.line_num, [cell.strip() for cell in record]
            if any(cells[len(names) :]):
                raise ValueError(f"line {line} has more cells than the header")
            if any(cells):
                rows.append(Row(line, dict(zip(names, cells, strict=False))))
    except csv.Error as cause:
        raise ValueError(str(cause)) from cause
    if not rows:
        raise ValueError("there are no rows below the header")
    return rows


def _header(lines: list[str], columns: Sequence[str]) -> tuple[int, str, list[str]]:
    for number, line in enumerate(lines[:_HEADER_WITHIN_LINES], 1):
        for separator in _SEPARATORS:
            cells = next(csv.reader([line], delimiter=separator, skipinitialspace=True))
            names = ["_".join(cell.lower().split()) for cell in cells]
            if set(columns) <= set(names):
                return number, separator, names
    raise ValueError(f"there is no header with the columns {', '.join(columns)}")
