"""`./run release` changes the checkout only after its packages pass. tests/e2e/test_installed_package.py builds real ones."""

import os

import pytest

from tests.upgrade.release import NOTES_FILE, VERSION_FILE, git, release

pytestmark = pytest.mark.real_time


@pytest.fixture
def checkout(tmp_path, monkeypatch):
    for name in [name for name in os.environ if name.startswith("GIT_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", os.devnull)
    files = {VERSION_FILE: 'RELEASE = "0.9.0"\n', NOTES_FILE: "## Unreleased\n\nNews\n\n## 0.9.0\n"}
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(text)
    for command in (
        "init -q",
        "config user.name a",
        "config user.email a@b",
        "add .",
        "commit -ma",
    ):
        git(tmp_path, *command.split())
    return tmp_path


def build(clone, _version):
    return [clone / VERSION_FILE]


def test_a_release_is_committed_and_tagged_once(checkout):
    release(checkout, "0.10.0", build=build)
    assert git(checkout, "describe", "--dirty") == "v0.10.0"
    assert (checkout / "dist/0.10.0/version.py").read_text() == 'RELEASE = "0.10.0"\n'
    assert (checkout / NOTES_FILE).read_text().startswith("## 0.10.0\n\nNews")
    errors = {"0.10.0": "exists", "0.9.1": "higher", "1.0.0": "Unreleased", "v1": "look like"}
    for version, error in errors.items():
        with pytest.raises(SystemExit, match=error):
            release(checkout, version, build=build)


@pytest.mark.parametrize("heading", ["Unreleased", "0.10.0"])
def test_a_version_that_the_source_already_names_can_be_released(checkout, heading):
    with pytest.raises(SystemExit, match="has both"):
        release(checkout, "0.9.0", build=build)
    (checkout / VERSION_FILE).write_text('RELEASE = "0.10.0"\n')
    (checkout / NOTES_FILE).write_text(f"## {heading}\n\nNews\n\n## 0.9.0\n")
    git(checkout, "commit", "-am", "Start 0.10.0")
    release(checkout, "0.10.0", build=build)
    assert git(checkout, "tag", "--format=%(contents:body)") == "News"
    assert git(checkout, "describe", "--dirty") == "v0.10.0"


def test_a_failed_check_or_a_dry_run_changes_nothing(checkout):
    def fail(*_):
        raise AssertionError("the job did not run")

    before = git(checkout, "show-ref")
    release(checkout, "1.0.0", dry_run=True, build=build)
    with pytest.raises(AssertionError, match="did not run"):
        release(checkout, "1.0.0", build=fail)
    assert (git(checkout, "show-ref"), git(checkout, "status", "--porcelain")) == (before, "")
