"""Find the commands and routes whose cost grows faster than their answer.

    ./run bench growth [PATTERN...] [--all] [--scale 10]

Each sample runs on a cluster of a usual size, and again after it has grown. The table shows each cost at the larger size and
how many times it grew. "Excess" is the largest of those factors, divided by the answer's. Commands run in this process, so the
interpreter's startup does not hide their growth. The exit code is 1 if a sample fails, or has an unexplained excess.
"""

import argparse
import re
import shutil
import sys
import textwrap
from typing import NamedTuple

from bench import growth_samples, interrupt
from bench.growth_cluster import USUAL, Cluster, empty_cluster
from bench.growth_meter import Cost, SampleError, run_command
from bench.growth_samples import Entry

MAX_EXCESS = 2.0
NOISE = {"cpu_ms": 3.0, "memory_kb": 200.0, "sent_kb": 4.0, "requests": 2.0}
"""For each cost, the increase that is too small to count."""


class Growth(NamedTuple):
    """One sample's costs at both sizes."""

    sample: str
    usual: Cost
    large: Cost

    def factor(self, field: str) -> float:
        usual: float = getattr(self.usual, field)
        large: float = getattr(self.large, field)
        return large / usual if usual else 1.0

    @property
    def excess(self) -> float:
        """How many times faster than the answer the fastest growing cost grew."""
        factors = [
            self.factor(field)
            for field, noise in NOISE.items()
            if getattr(self.large, field) - getattr(self.usual, field) > noise
        ]
        return max(factors, default=1.0) / max(self.factor("answer_kb"), 1.0)


class Run:
    """Measures the entries' samples on one cluster. `failures` has the error of each sample that failed."""

    def __init__(self, cluster: Cluster, entries: list[Entry], *, is_verbose: bool) -> None:
        self.failures: dict[str, str] = {}
        self._cluster = cluster
        self._samples = [sample for entry in entries for sample in entry.samples]
        self._is_verbose = is_verbose
        self._subjects: dict[str, str] = {}

    def compare(self, scale: int) -> list[Growth]:
        """Return the growth of each sample from the usual size to `scale` times that."""
        self._grow_to(1)
        usual = {sample: cost for sample in self._samples if (cost := self._measure(sample))}
        self._grow_to(scale)
        rows = []
        for sample, usual_cost in usual.items():
            if not (cost := self._measure(sample)):
                continue
            row = Growth(sample, usual_cost, cost)
            is_suspect = row.excess > MAX_EXCESS and sample not in growth_samples.EXPECTED_GROWTH
            # The agent's background work may have fallen into the first measurement.
            if is_suspect and (again := self._measure(sample)):
                row = row._replace(large=Cost(*map(min, cost, again, strict=True)))
            rows.append(row)
        return rows

    def _grow_to(self, scale: int) -> None:
        sizes = "; ".join(f"{count * scale} {name}" for name, count in USUAL.items())
        print(f"Measuring with {sizes}.", file=sys.stderr)
        self._subjects = self._cluster.grow_to(scale)._asdict()

    def _measure(self, sample: str) -> Cost | None:
        try:
            if preparation := growth_samples.PREPARATIONS.get(sample):
                shutil.rmtree(growth_samples.INPUT, ignore_errors=True)
                run_command(growth_samples.fill(preparation, self._subjects))
            cost = self._cluster.meter.measure(growth_samples.fill(sample, self._subjects))
        except SampleError as error:
            self.failures[sample] = f"It {error}"
            cost = None
        if self._is_verbose:
            print(sample, cost or self.failures[sample], file=sys.stderr)
        return cost


def print_growth(rows: list[Growth]) -> None:
    titles = ("CPU ms", "Memory KB", "Sent KB", "Requests", "Answer KB")
    print("Excess", *(f"{title:>14}" for title in titles), " Sample")
    for row in rows:
        cells = (
            f"{value:8.{1 if value < 100 else 0}f} {row.factor(field):4.1f}x"
            for field, value in row.large._asdict().items()
        )
        print(f"{row.excess:6.1f}", *cells, "", row.sample)
        if reason := growth_samples.EXPECTED_GROWTH.get(row.sample):
            print(f"{'':83}Expected: {reason}")


def print_not_run(entries: list[Entry], failures: dict[str, str]) -> None:
    names_by_reason: dict[str, list[str]] = {}
    for entry in entries:
        if entry.reason:
            names_by_reason.setdefault(entry.reason, []).append(entry.name)
    for reason, names in names_by_reason.items():
        print(f"\nNot run ({len(names)}). {reason}:")
        print(textwrap.indent(textwrap.fill(", ".join(names), 140, break_on_hyphens=False), "  "))
    for sample, error in failures.items():
        print(f"\nFailed: {sample}\n  {error}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument(
        "patterns", nargs="*", help="regular expressions that select commands and routes by name"
    )
    parser.add_argument("--all", action="store_true", help="also show samples without an excess")
    parser.add_argument("--scale", type=int, default=10, help="the larger size, as a multiple")
    parser.add_argument("--verbose", action="store_true", help="print each measurement as it ends")
    options = parser.parse_args()
    if options.scale < 2:
        parser.error("--scale must be at least 2")
    pattern = "|".join(options.patterns)
    entries = [entry for entry in growth_samples.entries() if re.search(pattern, entry.name)]
    if not entries:
        parser.error(f"no command or route matches {pattern}")
    interrupt.install_handlers()
    with empty_cluster() as cluster:
        run = Run(cluster, entries, is_verbose=options.verbose)
        rows = run.compare(options.scale)
    failures = run.failures
    rows.sort(key=lambda row: row.excess, reverse=True)
    excessive = [row for row in rows if row.excess > MAX_EXCESS]
    print_growth(rows if options.all or pattern else excessive)
    print_not_run(entries, failures)
    unexplained = [row for row in excessive if row.sample not in growth_samples.EXPECTED_GROWTH]
    print(
        f"\nOf {len(rows)} samples, {len(excessive)} have an excess above {MAX_EXCESS:g}, "
        f"and {len(unexplained)} of those are unexplained. {len(failures)} more failed."
    )
    return 1 if unexplained or failures else 0


if __name__ == "__main__":
    sys.exit(main())
