"""The parts of `./run test-long` cover every test, and remember their results per commit."""

import itertools
import re

import pytest

from tests.support import long_parts
from tests.support.long_parts import EVEN_RELEASES, PARTS, RELEASE_SET, TESTS
from tests.upgrade.release import NOTES_FILE, VERSION_FILE, set_version


def files_with_tests():
    """Go by the content, because a file's name can keep pytest from collecting it."""
    definition = re.compile(r"^(async )?def test_", re.MULTILINE)
    files = {path for path in TESTS.rglob("*.py") if definition.search(path.read_text())}
    # This file runs the ones that it names, with other versions of Docker.
    wrapper = (TESTS / "e2e/test_current_versions.py").read_text()
    return files - {TESTS / name for name in re.findall(r'"tests/(e2e/\w+_checks\.py)"', wrapper)}


def test_every_test_file_is_in_one_part_and_no_part_is_empty():
    files = long_parts.files_by_part()
    assigned = [path for paths in files.values() for path in paths]
    assert sorted(assigned) == sorted({*TESTS.rglob("test_*.py"), *files_with_tests()})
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


def test_every_test_file_runs_in_any_two_consecutive_releases(run, tmp_path, monkeypatch):
    checkout = tmp_path / "checkout"
    notes = checkout / NOTES_FILE
    for name in (NOTES_FILE, VERSION_FILE):
        (checkout / name).parent.mkdir(parents=True)
        (checkout / name).write_text(
            (TESTS.parent / name).read_text().replace("Unreleased", "90.0.0")
        )
    monkeypatch.setattr(long_parts, "NOTES", notes)
    files, tested = long_parts.files_by_part(), []
    for version in ("90.0.1", "90.2.0", "92.0.0", "92.0.2"):
        notes.write_text(f"{notes.read_text()}\n## Unreleased\n\n- A change.\n")
        _, started = run(version, "release", "rotation")
        tested.append({path for part in started for path in files[part]})
        set_version(checkout, version)
    expected = files_with_tests()
    assert TESTS / "host/checks.py" in expected
    for earlier, later in itertools.pairwise(tested):
        assert expected - earlier - later == set()


def test_the_halves_of_the_rotation_have_about_as_many_parts():
    others = PARTS.keys() - RELEASE_SET.keys()
    assert others > EVEN_RELEASES
    assert 0.4 < len(EVEN_RELEASES) / len(others) < 0.6


def test_the_rotation_resumes(run):
    first, *_ = long_parts.rotation()
    assert run("1+gaa", "rotation", failing=[first]) == (1, long_parts.rotation())
    assert run("1+gaa", "rotation") == (0, [first])


def test_the_host_part_runs_its_files_in_the_vm(monkeypatch):
    commands = []
    monkeypatch.setattr(
        long_parts.subprocess, "call", lambda command: commands.append(command) or 1
    )
    assert not long_parts.run_part("host")
    ((script, target),) = commands
    recipe = script.read_text().partition(f"    {target})")[2].partition(";;")[0]
    assert re.findall(r"tests/(\S+\.py)", recipe) == PARTS["host"].split()


def test_the_release_set_has_every_test_file_that_the_readme_names():
    named = re.findall(r"tests/(\S+\.py)", (TESTS.parent / "README.md").read_text())
    files = long_parts.files_by_part()
    assert named
    assert {TESTS / name for name in named} <= {
        path for part in RELEASE_SET for path in files[part]
    }
