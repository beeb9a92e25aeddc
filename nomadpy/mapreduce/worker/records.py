"""Record keys, partitioning and ordering, and a merge sort that spills to disk."""

from __future__ import annotations

import contextlib
import heapq
import os
import re
import tempfile
import zlib
from collections.abc import Callable, Iterable, Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any

from .protocol import AttemptError, Recipe

MAX_LINE_BYTES = 16 * 1024 * 1024
MERGE_FILES = 64
SORT_FIELD = re.compile(r"([1-9][0-9]{0,2})(nr|rn|n|r|)")
_NUMBER = re.compile(rb"\s*([-+]?(?:\d+\.?\d*|\.\d+)(?:[eE][-+]?\d{1,4})?)")
_OBJECT_BYTES = 250  # Python's overhead for a line and its sort key
_INVERTED = str.maketrans("0123456789abcdef", "fedcba9876543210")


class Keys:
    """Partitions and orders records. A record is a line, including its newline."""

    def __init__(self, recipe: Recipe) -> None:
        self._recipe = recipe
        self._separator = os.fsencode(recipe.separator)
        self._sort_by = [(int(n) - 1, flags) for n, flags in SORT_FIELD.findall(recipe.sort_by)]

    def records(self, path: Path) -> Iterator[bytes]:
        """Yield a program's output records. As in Hadoop, a key-only line gets a separator and an empty value."""
        with path.open("rb") as file:
            while line := file.readline(MAX_LINE_BYTES + 1):
                if len(line) > MAX_LINE_BYTES:
                    raise AttemptError("the program wrote a line of more than 16 MiB")
                line = line.removesuffix(b"\n").removesuffix(b"\r")
                if line.count(self._separator) < self._recipe.key_fields:
                    line += self._separator
                yield line + b"\n"

    def partition(self, record: bytes) -> int:
        """Return the record's reducer number, which is the same in every process."""
        return self._partition(self._fields(record))

    def order(self, record: bytes) -> tuple[Any, ...]:
        """The sort key: the partition, the fields of `sort_by`, then the key's fields as bytes."""
        fields = self._fields(record)
        chosen = [_comparable(b"".join(fields[n : n + 1]), flags) for n, flags in self._sort_by]
        return (self._partition(fields), *chosen, *fields)

    def _fields(self, record: bytes) -> list[bytes]:
        return record.split(self._separator, self._recipe.key_fields)[:-1]

    def _partition(self, fields: list[bytes]) -> int:
        chosen = fields[: self._recipe.partition_fields or None]
        return zlib.crc32(self._separator.join(chosen)) % self._recipe.reducers


def _comparable(field: bytes, flags: str) -> bytes | str | Decimal:
    if "n" in flags:
        match = _NUMBER.match(field)
        number = Decimal(match[1].decode() if match else 0)
        return number.copy_negate() if "r" in flags else number
    # "z" sorts after every digit, so a prefix sorts after the longer fields that start with it.
    return field.hex().translate(_INVERTED) + "z" if flags else field


class Sorter:
    """A stable sort that uses about `memory_bytes`. `spilled` counts the records written to `folder`."""

    def __init__(self, order: Callable[[bytes], Any], folder: Path, memory_bytes: int) -> None:
        self._order = order
        self._directory = folder
        self._memory_bytes = memory_bytes
        self.spilled = 0

    def sort(self, records: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the records in sorted order."""
        runs: list[Path] = []
        held: list[bytes] = []
        held_bytes = 0
        for record in records:
            held.append(record)
            held_bytes += 2 * len(record) + _OBJECT_BYTES
            if held_bytes >= self._memory_bytes:
                runs.append(self._spill(sorted(held, key=self._order)))
                held, held_bytes = [], 0
        held.sort(key=self._order)
        return heapq.merge(self.merge(runs), held, key=self._order)

    def merge(self, runs: list[Path]) -> Iterator[bytes]:
        """Merge sorted files and delete them, keeping at most MERGE_FILES open."""
        while len(runs) > MERGE_FILES:
            groups = [runs[at : at + MERGE_FILES] for at in range(0, len(runs), MERGE_FILES)]
            runs = [self._spill(self.merge(group)) for group in groups]
        with contextlib.ExitStack() as stack:
            files = [stack.enter_context(run.open("rb")) for run in runs]
            for run in runs:
                run.unlink()
            yield from heapq.merge(*files, key=self._order)

    def _spill(self, records: Iterable[bytes]) -> Path:
        descriptor, name = tempfile.mkstemp(dir=self._directory)
        with open(descriptor, "wb") as file:
            for record in records:
                file.write(record)
                self.spilled += 1
        return Path(name)
