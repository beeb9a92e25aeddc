"""Every name of every release still exists, and every released log format has a recorded data directory."""

from __future__ import annotations

import re
import subprocess

from nomadpy.fsm.formats import HIGHEST
from tests.support.docs.doc_blocks import DOCUMENTS, ROOT
from tests.upgrade.public_names import present, promised

FIRST_RELEASED_FORMAT = 3


def test_no_command_flag_route_method_or_setting_of_a_release_is_gone() -> None:
    before, now = promised(), present()
    assert len(before) > 500
    assert sorted(before.keys() - now.keys()) == []
    assert {symbol: gone for symbol, parts in before.items() if (gone := parts - now[symbol])} == {}


def git(*words: str) -> str:
    return subprocess.run(
        ["git", *words], cwd=ROOT, capture_output=True, text=True, check=False
    ).stdout


def test_the_table_of_formats_names_the_commits_of_the_recorded_data() -> None:
    manual = "".join(page.read_text("utf-8") for page in DOCUMENTS)
    table = re.findall(r"^\| (\d+) \| `([0-9a-f]{7})` \|", manual, re.MULTILINE)
    # The highest format is recorded when it is released.
    assert {int(n) for n, _ in table} - {HIGHEST} == set(range(FIRST_RELEASED_FORMAT, HIGHEST))
    recorded = (ROOT / "tests/upgrade/recorded").glob("*.tar.xz")
    assert {commit for _, commit in table} == {file.name.partition(".")[0] for file in recorded}
    # An archive or a shallow clone has no history to compare with.
    if (ROOT / ".git").exists() and git("cat-file", "-t", table[0][1]):
        for number, commit in table:
            assert f"\nHIGHEST = {number}\n" in git("show", f"{commit}:nomadpy/fsm/formats.py"), (
                commit
            )
