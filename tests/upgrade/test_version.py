"""Checkouts, archives, and packages all report the commit that they came from."""

import os
import re
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from packaging.version import Version

from nomadpy.version import RELEASE

ROOT = Path(__file__).parents[2]
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}

pytestmark = pytest.mark.real_time


def run(*command, cwd: Path, **variables: str) -> str:
    done = subprocess.run(
        command, cwd=cwd, env=ENVIRONMENT | variables, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def commit(repository: Path) -> str:
    """Create a commit, and return the version that it should have."""
    run("git", "add", "-A", cwd=repository)
    author = ("-c", "user.name=test", "-c", "user.email=test@localhost")
    run("git", *author, "commit", "-q", "--allow-empty", "-m", "Change", cwd=repository)
    return f"{RELEASE}+g" + run("git", "rev-parse", "HEAD", cwd=repository)[:8]


def version_in(directory: Path) -> str:
    """The version that the package in `directory` reports on a host without git."""
    script = "import nomadpy; print(nomadpy.__version__)"
    return run(sys.executable, "-BS", "-c", script, cwd=directory, PATH="/nonexistent")


def build(source: Path, target: str) -> Path:
    output = source.with_name(f"{source.name}-{target}")
    run(sys.executable, "-m", "hatchling", "build", "-t", target, "-d", output, cwd=source, HATCH_BUILD_NO_HOOKS="1")  # fmt: skip
    (package,) = output.iterdir()
    return package


def install(source: Path) -> Path:
    wheel = build(source, "wheel")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(wheel.parent)
    return wheel.parent


@pytest.fixture
def repository(tmp_path: Path) -> Path:
    """A repository with the project's packaging and version files."""
    path = tmp_path / "repository"
    (path / "nomadpy").mkdir(parents=True)
    for name in (
        "pyproject.toml",
        "README.md",
        ".gitattributes",
        ".gitignore",
        "nomadpy/__init__.py",
    ):
        shutil.copy(ROOT / name, path / name)
    # These tests may themselves run from an archive.
    source = (ROOT / "nomadpy/version.py").read_text()
    source = re.sub(r'(?m)^(_ARCHIVED_COMMIT = )"\w+"', r'\1"$Format:%H$"', source)
    (path / "nomadpy/version.py").write_text(source)
    run("git", "init", "-q", cwd=path)
    return path


def test_a_checkout_follows_its_commit_wherever_git_stores_it(repository: Path) -> None:
    first = commit(repository)
    assert version_in(repository) == first == str(Version(first))
    run("git", "pack-refs", "--all", cwd=repository)
    assert version_in(repository) == first
    second = commit(repository)
    assert version_in(repository) == second != first
    run("git", "worktree", "add", "-q", "-b", "older", "../worktree", "HEAD~", cwd=repository)
    assert version_in(repository.with_name("worktree")) == first
    run("git", "checkout", "-q", "--detach", "HEAD~", cwd=repository)
    assert version_in(repository) == first


def test_an_archive_and_a_wheel_built_from_it_name_the_commit(repository: Path) -> None:
    expected = commit(repository)
    run("git", "archive", "--prefix=archive/", "-o", "../archive.tar", "HEAD", cwd=repository)
    run("tar", "-xf", "archive.tar", cwd=repository.parent)
    archive = repository.with_name("archive")
    assert version_in(archive) == version_in(install(archive)) == expected


def test_a_wheel_built_from_a_source_distribution_is_complete_and_names_the_commit(
    repository: Path,
) -> None:
    (repository / "agent").mkdir()
    (repository / "agent/agent.py").touch()
    (repository / "nomadpy/agent").symlink_to("../agent")
    expected = commit(repository)
    run("tar", "-xf", build(repository, "sdist"), cwd=repository.parent)
    installed = install(repository.with_name(f"nomadpy-{expected}"))
    assert version_in(installed) == expected
    assert (installed / "nomadpy/agent/agent.py").is_file()


def test_a_wheel_with_uncommitted_changes_is_marked_dirty(repository: Path) -> None:
    expected = commit(repository)
    (repository / "README.md").write_text("changed")
    assert version_in(install(repository)) == f"{expected}.dirty"


def test_a_copy_inside_another_repository_does_not_claim_its_commit(repository: Path) -> None:
    commit(repository)
    shutil.copytree(repository / "nomadpy", repository / "vendor/nomadpy")
    assert version_in(repository / "vendor") == f"{RELEASE}+unknown"
