"""The parts of `./run test-long` cover every test, and remember their results per commit."""

import re

import pytest

from tests.support import long_parts
from tests.support.long_parts import PARTS, RELEASE_SET, ROTATION_PARTS, TESTS


def test_every_test_file_is_in_one_part_and_no_part_is_empty():
    files = long_parts.files_by_part()
    assigned = [path for paths in files.values() for path in paths]
    assert sorted(assigned) == sorted(TESTS.rglob("test_*.py"))
    assert [part for part, paths in files.items() if not paths] == []


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Return a function that runs the command on a version, and returns its exit code and the parts that it started."""

    def run(version, *arguments, failing=()):
        started = []
        monkeypatch.setattr(long_parts, "build_version", lambda: version)
        monkeypatch.setattr(
            long_parts, "run_part", lambda part: started.append(part) or part not in failing
        )
        return long_parts.main(list(arguments), tmp_path), started

    return run


def test_a_second_run_repeats_only_the_parts_that_have_not_passed_on_this_commit(run, capsys):
    assert run("1+gaa", failing=["agent"]) == (1, list(PARTS))
    assert "agent                FAILED in 0 min" in capsys.readouterr().out
    assert run("1+gaa", "--status") == (1, [])
    assert run("1+gaa") == (0, ["agent"])
    assert run("1+gaa", "--status") == (0, [])
    assert run("1+gbb", "--status") == (1, [])


def test_results_for_uncommitted_code_do_not_count(run):
    assert run("1+gaa.dirty") == (0, list(PARTS))
    assert run("1+gaa.dirty", "--status") == (1, [])
    assert run("1+gaa", "--status") == (1, [])


def test_an_unknown_part_is_rejected_before_anything_runs(run):
    with pytest.raises(SystemExit, match=r"no part named 'drils'.*drill-default"):
        run("1+gaa", "agent", "drils")


@pytest.mark.parametrize(
    ("codes", "passed"), [((0, 5), True), ((0, 1), False), ((5, 5), False), ((2, 0), False)]
)
def test_a_part_passes_only_if_it_ran_tests_and_none_failed(monkeypatch, codes, passed):
    remaining = list(codes)
    monkeypatch.setattr(long_parts.subprocess, "call", lambda _command: remaining.pop())
    assert long_parts.run_part("agent") is passed


def test_every_pattern_matches_a_file():
    patterns = " ".join(PARTS.values()).split()
    assert [pattern for pattern in patterns if not any(TESTS.glob(pattern))] == []


def test_the_release_set_resumes_and_prints_the_time_of_each_part(run, capsys):
    assert run("1+gaa", "release", failing=["readme"]) == (1, list(RELEASE_SET))
    printed = capsys.readouterr().out
    assert re.findall(r"^(\S+) \w+ in \d+ s$", printed, re.MULTILINE) == list(RELEASE_SET)
    assert f"{len(RELEASE_SET) - 1} of {len(RELEASE_SET)} parts passed" in printed
    assert run("1+gaa", "release") == (0, ["readme"])
    assert run("1+gaa", "release") == (0, [])


def test_the_rotation_reaches_every_other_part_before_it_repeats_one(run):
    others = sorted(PARTS.keys() - RELEASE_SET.keys())
    commits = range(0, len(others), ROTATION_PARTS)
    started = [part for commit in commits for part in run(f"1+g{commit}", "rotation")[1]]
    assert sorted(started[: len(others)]) == others


def test_the_rotation_starts_with_a_part_that_has_only_failed(run):
    run("1+gaa", failing=["agent"])
    assert run("1+gbb", "rotation")[1][0] == "agent"


def test_the_release_set_has_every_test_file_that_the_readme_names():
    named = re.findall(r"tests/(\S+\.py)", (TESTS.parent / "README.md").read_text())
    files = long_parts.files_by_part()
    assert named
    assert {TESTS / name for name in named} <= {
        path for part in RELEASE_SET for path in files[part]
    }
