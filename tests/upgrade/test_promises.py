"""Every name of every release still exists, and every released log format has a recorded data directory."""

import re
import subprocess

from nomadpy.fsm.formats import HIGHEST
from tests.support.docs.doc_blocks import ROOT
from tests.upgrade.public_names import present, promised

FIRST_RELEASED_FORMAT = 3
RECORDED_FORMATS = {
    "7652b5c": 3,
    "9a9fe5c": 4,
    "dcb6dd5": 5,
    "9f52bb4": 6,
    "02d11ef": 7,
    "8e9a4e0": 8,
    "bda6292": 9,
    "8e78bb1": 10,
    "d3f5f84": 10,
    "2f6839c": 11,
    "2b10440": 11,
    "221f390": 12,
    "f042360": 12,
    "a8e1baa": 13,
    "cc75a02": 13,
    "8c33f22": 13,
    "6dcfe89": 14,
    "e29ff51": 14,
    "36d8479": 15,
    "8cf0ff6": 15,
}
"""The log format of each commit that has a data directory in recorded/."""


def test_no_command_flag_route_method_or_setting_of_a_release_is_gone() -> None:
    before, now = promised(), present()
    assert len(before) > 500
    assert sorted(before.keys() - now.keys()) == []
    assert {symbol: gone for symbol, parts in before.items() if (gone := parts - now[symbol])} == {}


def git(*words: str) -> str:
    return subprocess.run(
        ["git", *words], cwd=ROOT, capture_output=True, text=True, check=False
    ).stdout


def test_every_format_is_recorded_and_the_table_of_releases_has_the_right_ones() -> None:
    # The highest format is recorded when it is released.
    assert set(RECORDED_FORMATS.values()) - {HIGHEST} == set(range(FIRST_RELEASED_FORMAT, HIGHEST))
    recorded = (ROOT / "tests/upgrade/recorded").glob("*.tar.xz")
    assert set(RECORDED_FORMATS) == {file.name.partition(".")[0] for file in recorded}
    notes = (ROOT / "docs/reference/release-notes.md").read_text("utf-8")
    releases = re.findall(r"^\| [\d.]+ \| `([0-9a-f]+)` \| (\d+) \|", notes, re.MULTILINE)
    assert releases
    table = [*RECORDED_FORMATS.items(), *releases]
    # An archive or a shallow clone has no history to compare with.
    if (ROOT / ".git").exists() and git("cat-file", "-t", table[0][0]):
        for commit, number in table:
            assert f"\nHIGHEST = {number}\n" in git("show", f"{commit}:nomadpy/fsm/formats.py"), (
                commit
            )
