"""What a run of the tests leaves out has its turn in another, and the run says what it is."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import rotation

SETTINGS = """[pytest]
pythonpath = .
addopts = -q -rp -p xdist -p no:cacheprovider --import-mode=importlib
markers =
    real_time
    long
    rotating
"""
OTHERS = """import pytest
def test_always(): ...
@pytest.mark.long
def test_long(): ...
@pytest.mark.rotating(3)
@pytest.mark.parametrize("part", range(3))
def test_part(part): ...
"""


@pytest.fixture
def suite(tmp_path: Path) -> Path:
    """Our rules of choice with a few empty tests: one in each shift, and one of each other kind."""
    for name in ("conftest.py", "rotation.py"):
        shutil.copy(rotation.TESTS / name, tmp_path)
    (tmp_path / "pytest.ini").write_text(SETTINGS)
    (tmp_path / "test_others.py").write_text(OTHERS)
    for number, (name, *_) in enumerate(rotation.SHIFTS):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(
            f"import pytest\n@pytest.mark.real_time\ndef test_shift_{number}(): ...\n"
        )
    return tmp_path


def run(suite: Path, turn: int, *words: str) -> tuple[set[str], str]:
    """The tests that passed, and all that was printed."""
    kept = {k: v for k, v in os.environ.items() if not k.startswith(("NOMADPY_", "PYTEST_"))}
    printed = subprocess.run(
        [sys.executable, "-m", "pytest", *words],
        cwd=suite,
        env={**kept, "NOMADPY_TURN": str(turn), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        check=True,
    ).stdout
    return set(re.findall(r"^PASSED \S+::test_(\S+)", printed, re.MULTILINE)), printed


@pytest.mark.parametrize("turn", range(len(rotation.SHIFTS)))
def test_a_run_takes_one_shift_and_one_part(suite: Path, turn: int) -> None:
    assert run(suite, turn)[0] == {"always", f"part[{turn % 3}]", f"shift_{turn}"}


def test_a_file_that_is_named_runs_in_any_shift(suite: Path) -> None:
    assert run(suite, 0, rotation.SHIFTS[1][0])[0] == {"shift_1"}


def test_a_parallel_run_says_what_it_left_out_and_how_to_repeat_it(suite: Path) -> None:
    _, printed = run(suite, 40, "-n", "1")
    assert "1 tests take over a minute" in printed
    assert f"1 tests of {rotation.SHIFTS[1][0]} have their turn in other runs" in printed
    assert "NOMADPY_TURN=40 repeats" in printed


def test_every_seed_that_once_failed_has_its_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rotation, "LONG", False)
    monkeypatch.delenv("NOMADPY_SEEDS", raising=False)
    taken = []
    for turn in range(3):
        monkeypatch.setattr(rotation, "turn", lambda turn=turn: turn)
        taken += rotation.seeds(0, failed=(1, 2, 3, 4))
    assert sorted(taken) == [1, 2, 3, 4]


def test_each_file_of_a_shift_has_real_processes_and_no_turns_of_its_own() -> None:
    """A part of a module could fall on the runs of other shifts only, and never run."""
    for shift in rotation.SHIFTS:
        for name in shift:
            text = (rotation.TESTS / name).read_text()
            assert "mark.real_time" in text, name
            assert "mark.rotating" not in text, name
