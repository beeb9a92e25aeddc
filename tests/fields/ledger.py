"""Read `effects.tsv`, which names a test of each field's effect."""

import functools
from pathlib import Path
from typing import NamedTuple

PATH = Path(__file__).with_name("effects.tsv")


class Entry(NamedTuple):
    """test: a pytest ID below tests/. proof: `agent`, `mutation` or `named`; see README.md."""

    field: str
    proof: str
    test: str


@functools.cache
def entries() -> list[Entry]:
    lines = PATH.read_text(encoding="utf-8").splitlines()
    return [Entry(*line.split("\t")) for line in lines[1:]]


def fields_tested_by(file: str) -> list[str]:
    return [entry.field for entry in entries() if entry.test.startswith(f"{file}::")]
