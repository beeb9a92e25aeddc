"""The fixed set runs on every commit, and the other tests run in rotation."""

import json
import os
import re
import shutil
import subprocess
import sys

import pytest

from tests.support import retries, selection

SETTINGS = """[pytest]
addopts = -q -rp -p xdist -p no:cacheprovider --import-mode=importlib
markers =
    real_time
    long
    rotating
    seeded
    slow
    needs_root
pythonpath = ..
"""
OTHERS = """import pytest
def test_always(): ...
@pytest.mark.long
def test_long(): ...
@pytest.mark.seeded
def test_seeded(): ...
@pytest.mark.rotating(3)
@pytest.mark.parametrize("part", range(3))
def test_part(part): ...
"""
FILES = list(selection.EXTENDED)[: selection.SHARES]


@pytest.fixture
def suite(tmp_path):
    """The selection rules with empty tests: one in each share, and one of each other kind."""
    suite = tmp_path / "tests"
    (suite / "support").mkdir(parents=True)
    for name in (
        "conftest.py",
        "support/__init__.py",
        "support/retries.py",
        "support/selection.py",
    ):
        shutil.copy(selection.TESTS / name, suite / name)
    (suite / "pytest.ini").write_text(SETTINGS)
    (suite / "test_others.py").write_text(OTHERS)
    for number, name in enumerate(FILES):
        (suite / name).parent.mkdir(parents=True, exist_ok=True)
        (suite / name).write_text(
            f"import pytest\n@pytest.mark.real_time\ndef test_share_{number}(): ...\n"
        )
    return suite


def run(suite, turn, *arguments, **env):
    """Return the tests that passed, and the output."""
    inherited = {k: v for k, v in os.environ.items() if not k.startswith(("NOMADPY_", "PYTEST_"))}
    printed = subprocess.run(
        [sys.executable, "-m", "pytest", *arguments],
        cwd=suite,
        env={**inherited, **env, "NOMADPY_TURN": str(turn), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        check=True,
    ).stdout
    return set(re.findall(r"^PASSED \S+::test_(\S+)", printed, re.MULTILINE)), printed


@pytest.mark.slow
def test_the_fixed_set_has_the_first_part_and_no_extended_file(suite):
    assert run(suite, "")[0] == {"always", "seeded", "part[0]"}


@pytest.mark.slow
@pytest.mark.parametrize("turn", [2, 3])
def test_without_git_a_turn_runs_all_e2e_files_and_a_share_of_the_rest(suite, turn):
    e2e = {f"share_{number}" for number, name in enumerate(FILES) if name.startswith("e2e/")}
    assert run(suite, turn)[0] == {"seeded", f"part[{1 + turn % 2}]", f"share_{turn}", *e2e}


def commit(root, path, day):
    (root / path).parent.mkdir(parents=True, exist_ok=True)
    (root / path).write_text(path)
    env = os.environ | {"GIT_COMMITTER_DATE": f"2026-01-{day:02}T12:00:00Z"}
    git = ["git", "-c", "user.name=Test", "-c", "user.email=test@example.org"]
    for arguments in (["init", "-q"], ["add", path], ["commit", "--no-gpg-sign", "-qm", path]):
        subprocess.run([*git, *arguments], cwd=root, env=env, check=True)


@pytest.mark.slow
def test_a_turn_runs_its_share_and_the_e2e_files_for_what_changed(suite):
    commit(suite.parent, "nomadpy/stacks/plan.py", day=1)
    commit(suite.parent, "agent/images/node.py", day=2)
    images = f"share_{FILES.index('e2e/test_images.py')}"
    assert run(suite, 1)[0] == {"seeded", "part[2]", "share_1", images}


@pytest.mark.slow
def test_changes_count_from_the_base_or_else_from_recent_commits(tmp_path, monkeypatch):
    monkeypatch.setenv("NOMADPY_BASE", "")
    commit(tmp_path, "old", day=1)
    assert selection.changed_paths(tmp_path) is None
    commit(tmp_path, "a", day=2)
    commit(tmp_path, "b", day=2)
    assert selection.changed_paths(tmp_path) == ["a", "b"]
    monkeypatch.setenv("NOMADPY_BASE", "HEAD^")
    assert selection.changed_paths(tmp_path) == ["b"]
    monkeypatch.setenv("NOMADPY_BASE", "0" * 40)
    assert selection.changed_paths(tmp_path) is None


def test_a_file_is_affected_by_itself_and_by_shared_fixtures_but_not_by_the_manual():
    assert selection.affected_files(["tests/e2e/test_csi.py"]) == {"e2e/test_csi.py"}
    assert selection.affected_files(["tests/e2e/conftest.py"]) == set(selection.SUBJECTS)
    assert selection.affected_files(["docs/how-to/images.md"]) == set()


def test_every_rotating_e2e_file_has_subjects_that_exist():
    assert set(selection.SUBJECTS) == {
        name for name in selection.EXTENDED if name.startswith("e2e/")
    }
    root = selection.TESTS.parent
    paths = [*root.glob("agent/**/*.py"), *root.glob("nomadpy/**/*.py")]
    code = "\n".join(str(path.relative_to(root)) for path in paths)
    assert [
        part for part in " ".join(selection.SUBJECTS.values()).split() if part not in code
    ] == []


SPEEDS = """import pytest
def test_fast(): ...
@pytest.mark.slow
def test_slow(): ...
@pytest.mark.real_time
def test_real(): ...
@pytest.mark.needs_root
def test_privileged(): ...
"""


def add_speeds(suite, user_id):
    (suite / "test_speeds.py").write_text(f"import os\nos.geteuid = lambda: {user_id}\n{SPEEDS}")


@pytest.mark.slow
def test_the_quick_and_slow_runs_divide_the_fixed_set(suite):
    add_speeds(suite, user_id=0)
    quick, slow = (run(suite, "", "--speed", speed)[0] for speed in ("quick", "slow"))
    assert slow == {"slow", "real"}
    assert quick == run(suite, "")[0] - slow


@pytest.mark.slow
def test_one_pass_runs_the_slow_half_of_the_fixed_set_and_a_turn(suite):
    add_speeds(suite, user_id=0)
    assert run(suite, 2, "--speed", "slow")[0] == {"slow", "real"} | run(suite, 2)[0]


@pytest.mark.slow
def test_after_the_deadline_only_the_fixed_set_starts_and_the_rest_is_reported(suite):
    add_speeds(suite, user_id=0)
    passed, printed = run(suite, 2, "--speed", "slow", "-n", "1", NOMADPY_DEADLINE="1")
    assert passed == {"slow", "real"}
    assert re.search(r"^\d tests would have started after NOMADPY_DEADLINE", printed, re.MULTILINE)


@pytest.mark.slow
def test_an_ordinary_user_is_told_how_to_run_the_tests_that_need_root(suite):
    add_speeds(suite, user_id=1000)
    passed, printed = run(suite, "", "--speed", "quick")
    assert passed == {"always", "seeded", "part[0]", "fast"}
    assert re.search(r"^1 tests need root.*: sudo ./run test$", printed, re.MULTILINE)


def test_every_quick_file_exists():
    assert [name for name in selection.QUICK if not (selection.TESTS / name).exists()] == []


RETRIED = """import pathlib, pytest
pytestmark = pytest.mark.real_time
state = []
def test_first_step(): state.append("deployed")
def test_second_step():
    attempts = pathlib.Path("attempts")
    attempts.write_text(attempts.read_text() + "x" if attempts.exists() else "x")
    attempt = len(attempts.read_text())
    state.append("attempted")
    assert {condition}, "first attempt"
def test_later_step(): assert "deployed" in state
"""


@pytest.fixture
def recheck(suite, tmp_path, monkeypatch, capfd):
    """Return a function that runs a file as CI does, then the retried test, and returns the exit code and the output."""
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    (suite / "pytest.ini").write_text(SETTINGS.replace("-q ", "-q -p pytest_rerunfailures "))
    log = tmp_path / "retries"

    def recheck(condition, *arguments, steps_s=None):
        (suite / "test_steps.py").write_text(RETRIED.format(condition=condition))
        run(suite, "", "test_steps.py", *arguments, CI="1", NOMADPY_RETRY_LOG=str(log))
        (retry,) = retries.read(log)
        assert retry.steps == ["test_steps.py::test_first_step", "test_steps.py::test_second_step"]
        if steps_s:
            log.write_text(json.dumps(retry._replace(seconds=steps_s)._asdict()))
        retries.main([str(log), "--list"])
        assert "first attempt" in capfd.readouterr().out
        return retries.main([str(log)]), capfd.readouterr().out

    return recheck


@pytest.mark.slow
def test_a_flaky_step_does_not_fail_ci_even_if_it_flakes_again(recheck):
    code, printed = recheck("'deployed' in state and attempt not in (1, 3)", "-n", "1")
    assert code == 0
    assert "Flaky: test_steps.py::test_second_step" in printed


@pytest.mark.slow
def test_a_test_that_always_needs_its_retry_after_an_earlier_step_fails_ci(recheck):
    code, printed = recheck("state != ['deployed', 'attempted']")
    assert code == 1
    assert "FAILED: test_steps.py::test_second_step" in printed


@pytest.mark.slow
def test_a_step_is_not_blamed_if_there_is_no_time_for_the_earlier_ones(recheck, monkeypatch):
    monkeypatch.setattr(retries, "ROUNDS", 1)
    code, printed = recheck("'deployed' in state and attempt > 1", steps_s=1e6)
    assert code == 0
    assert "Undecided: test_steps.py::test_second_step" in printed


def test_a_repetition_that_exceeds_the_time_limit_is_stopped_and_not_blamed(tmp_path, capfd):
    (tmp_path / "pytest.py").write_text("import time; time.sleep(600)")
    retry = retries.Retry("test", [], True, ["test"], 0, sys.executable, str(tmp_path), {})
    assert retries.check([retry], limit_s=0.3)
    assert "Undecided: test" in capfd.readouterr().out


@pytest.mark.slow
def test_an_extended_file_runs_when_it_is_named(suite):
    assert run(suite, "", FILES[1])[0] == {"share_1"}


@pytest.mark.slow
def test_a_parallel_run_reports_what_it_left_out_and_how_to_repeat_it(suite):
    _, printed = run(suite, 40, "-n", "1")
    assert "1 tests take over a minute" in printed
    assert "2 tests are in ./run test" in printed
    assert "NOMADPY_TURN=40 repeats" in printed


def test_every_seed_that_once_failed_runs_in_the_fixed_set_or_in_some_turn(monkeypatch):
    monkeypatch.setattr(selection, "LONG", False)
    monkeypatch.delenv("NOMADPY_SEEDS", raising=False)
    selected = []
    for turn in (None, *range(selection.SHARES)):
        monkeypatch.setattr(selection, "TURN", turn)
        selected += selection.seeds(0, failed=tuple(range(9)))
    assert sorted(selected) == list(range(9))


def test_the_feature_of_each_extended_file_is_also_covered_by_the_fixed_set():
    for name, covering in selection.EXTENDED.items():
        assert "mark.real_time" in (selection.TESTS / name).read_text(), name
        assert covering not in selection.EXTENDED
        assert "def test_" in (selection.TESTS / covering).read_text(), covering
