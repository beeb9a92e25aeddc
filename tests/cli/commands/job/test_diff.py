"""Line diffs of multiline fields, compared with diff(1)."""

import random
import subprocess

import pytest

from nomadpy.jobspec.diff_text import MAX_COMPARED_LINES, text_diff


@pytest.mark.parametrize("seed", range(20))
def test_the_lines_are_those_of_a_unified_diff(seed, tmp_path):
    rng = random.Random(seed)
    old = [f"line {number}\n" for number in range(40)]
    new = [f"new {line}" if rng.random() < 0.1 else line for line in old if rng.random() < 0.95]
    (tmp_path / "old").write_text("".join(old))
    (tmp_path / "new").write_text("".join(new))
    unified = subprocess.run(["diff", "-u", "old", "new"], cwd=tmp_path, capture_output=True)
    hunks = unified.stdout.decode().splitlines()[2:]
    expected = [f"{line[0]} {line[1:]}" for line in hunks if not line.startswith("@@")]
    assert [line for line in text_diff("".join(old), "".join(new)) if line != "..."] == expected


def test_changed_line_endings_are_visible():
    assert text_diff("a\r\nb\n", "a\nb") == ["- a\\r", "- b", "+ a", "+ b (no newline at end)"]


def test_one_change_in_a_huge_text_is_found():
    lines = ["same\n"] * MAX_COMPARED_LINES * 5
    old, new = ("".join([*lines, middle, *lines]) for middle in ("old\n", "new\n"))
    context = ["  same"] * 3
    assert text_diff(old, new) == ["...", *context, "- old", "+ new", *context, "..."]
