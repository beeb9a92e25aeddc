"""Compare observations with Nomad's recordings and with the manual's table of deliberate differences."""

import json
import re
import tomllib
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.compare.registry import Observations

RECORDINGS = Path(__file__).parent / "recordings"
MANUAL = Path(__file__).parents[2] / "docs/reference/differences.md"
DELIBERATE = Path(__file__).with_name("deliberate.toml")
ABSENT = "<absent>"


@dataclass(frozen=True)
class Difference:
    """key: `PROBE/OBSERVATION`."""

    key: str
    nomad: Any
    nomadpy: Any

    def __str__(self) -> str:
        return f"{self.key}\n    Nomad:   {self.nomad!r}\n    nomadpy: {self.nomadpy!r}"


def recording(probe: str) -> Observations:
    path = RECORDINGS / f"{probe}.json"
    if not path.exists():
        raise FileNotFoundError(f"{probe} has no recording: run ./run compare {probe}")
    return json.loads(path.read_text(encoding="utf-8"))


def record(probe: str, observations: Observations) -> None:
    text = json.dumps(observations, indent=1, sort_keys=True, ensure_ascii=False)
    (RECORDINGS / f"{probe}.json").write_text(f"{text}\n", encoding="utf-8")


def between(probe: str, nomad: Observations, nomadpy: Observations) -> list[Difference]:
    pairs = {key: (nomad.get(key, ABSENT), nomadpy.get(key, ABSENT)) for key in nomad | nomadpy}
    return [
        Difference(f"{probe}/{key}", theirs, ours)
        for key, (theirs, ours) in sorted(pairs.items())
        # As JSON, because Python considers 1 and True equal.
        if json.dumps(theirs, sort_keys=True) != json.dumps(ours, sort_keys=True)
    ]


def table_subjects(text: str) -> set[str]:
    """Return the first column of the table in the text's first section."""
    rows = [line for line in text.partition("\n## ")[0].splitlines() if line.startswith("|")][2:]
    return {row.split("|")[1].strip() for row in rows}


def listed(manual: str | None = None, observations: str | None = None) -> list[str]:
    """Return the key patterns of all deliberate differences. Raises ValueError unless they match the manual's rows."""
    text = MANUAL.read_text(encoding="utf-8") if manual is None else manual
    subjects = table_subjects(text)
    by_subject = tomllib.loads(observations or DELIBERATE.read_text(encoding="utf-8"))
    if mismatched := subjects ^ {subject for subject, patterns in by_subject.items() if patterns}:
        raise ValueError(f"not in both {MANUAL.name} and {DELIBERATE.name}: {sorted(mismatched)}")
    return [pattern for patterns in by_subject.values() for pattern in patterns]


def matches(pattern: str, key: str) -> bool:
    """`*` stands for any text; every other character is literal."""
    return re.fullmatch(".*".join(map(re.escape, pattern.split("*"))), key, re.DOTALL) is not None


def unlisted(differences: list[Difference], patterns: list[str]) -> list[Difference]:
    return [
        difference
        for difference in differences
        if not any(matches(p, difference.key) for p in patterns)
    ]


def stale(
    differences: Mapping[str, list[Difference]], patterns: list[str], all_probes: list[str]
) -> list[str]:
    """Return the patterns that match no difference. differences: by probe, for those that ran.

    A pattern that could match a probe that did not run is given the benefit of the doubt.
    """
    keys = [
        difference.key
        for probe_differences in differences.values()
        for difference in probe_differences
    ]
    skipped = [name for name in all_probes if name not in differences]
    return [
        pattern
        for pattern in patterns
        if not any(matches(pattern, key) for key in keys)
        and not any(matches(pattern.partition("/")[0], name) for name in skipped)
    ]
