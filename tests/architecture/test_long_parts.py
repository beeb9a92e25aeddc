"""The parts of `./run test-long` cover every test, and remember their results per commit."""

import pytest

from tests.support import long_parts
from tests.support.long_parts import PARTS, TESTS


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
    assert "agent             FAILED in 0 min" in capsys.readouterr().out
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
