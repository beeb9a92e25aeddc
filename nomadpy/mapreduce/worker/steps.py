"""The steps of one attempt: map, sort and combine; or fetch, merge and reduce."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from pathlib import Path

from . import shuffle
from .programs import Programs
from .protocol import BUILT_IN, CHUNK_BYTES, Recipe
from .records import Keys, Sorter


class Steps:
    """Works in `folder`. Its methods raise AttemptError, FetchError and OSError."""

    def __init__(self, recipe: Recipe, folder: Path, programs: Programs) -> None:
        self._recipe = recipe
        self._directory = folder
        self._programs = programs
        self._keys = Keys(recipe)
        self._sorter = Sorter(self._keys.order, folder, recipe.sort_bytes)
        self._counts: Counter[str] = Counter()

    def counters(self) -> dict[str, int]:
        """The built-in counters and those of the programs, by "GROUP,NAME"."""
        built_in = {**self._counts, "Spilled records": self._sorter.spilled}
        return {
            **self._programs.counters,
            **{f"{BUILT_IN},{name}": n for name, n in built_in.items()},
        }

    def map(self, split: Path) -> Path:
        """Return the mapper's output."""
        return self._run("Map", "mapper", self._recipe.mapper, split)

    def keep(self, output: Path, target: Path) -> None:
        """Sort, combine and partition a mapper's output for the shuffle."""
        records = self._sorter.sort(self._keys.records(output))
        if self._recipe.combiner and output.stat().st_size:
            combined = self._run("Combine", "combiner", self._recipe.combiner, self._file(records))
            # A combiner that uses a hash table may emit records in any order.
            records = self._sorter.sort(self._keys.records(combined))
        shuffle.store(target, records, self._keys.partition)

    def reduce(self, partition: int, sources: dict[str, list[str]]) -> Path:
        """Return the reducer's output. sources: the attempts of all maps, by the address of their worker."""
        addresses = sorted(sources)
        first = partition % max(len(addresses), 1)  # so that reducers begin at different workers
        for address in addresses[first:] + addresses[:first]:
            shuffle.fetch(address, sources[address], partition, self._directory)
        # A key's values stay in input order, regardless of which workers mapped them.
        runs = sorted(self._directory / name for names in sources.values() for name in names)
        self._counts["Shuffled bytes"] = sum(run.stat().st_size for run in runs)
        merged = self._file(self._sorter.merge(runs))
        return self._run("Reduce", "reducer", self._recipe.reducer, merged)

    def _run(self, step: str, role: str, command: str, source: Path) -> Path:
        self._counts[f"{step} input records"] = _count_lines(source)
        output = self._programs.run(role, command, source)
        self._counts[f"{step} output records"] = _count_lines(output)
        return output

    def _file(self, records: Iterable[bytes]) -> Path:
        path = self._directory / "sorted"
        with path.open("wb") as file:
            file.writelines(records)
        return path


def _count_lines(path: Path) -> int:
    """Count the lines, and add any missing final newline so that parts can be concatenated."""
    count, last = 0, b"\n"
    with path.open("r+b") as file:
        while chunk := file.read(CHUNK_BYTES):
            count, last = count + chunk.count(b"\n"), chunk[-1:]
        if last != b"\n":
            file.write(b"\n")
            count += 1
    return count
