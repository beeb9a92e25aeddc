"""nomadpy from outside the checkout: installed from its wheel and from a git URL, it runs a node and a job."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from nomadpy.version import RELEASE
from tests.support.installed_package import CHECKOUT, check_package, run, scratch_directory, uv

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


@pytest.fixture
def directory() -> Iterator[Path]:
    with scratch_directory() as directory:
        yield directory


def repository(directory: Path) -> Path:
    """Copy the checkout into a new git repository. Building in place would remove files that other tests use."""
    home = directory / "repository"
    home.mkdir()
    listed = run("git", "ls-files", "-co", "--exclude-standard", cwd=CHECKOUT).splitlines()
    files = "\n".join(
        name for name in listed if (CHECKOUT / name).exists() or (CHECKOUT / name).is_symlink()
    )
    (directory / "files").write_text(files)
    run("tar", "-cf", directory / "all.tar", "-T", directory / "files", cwd=CHECKOUT)
    run("tar", "-xf", directory / "all.tar", cwd=home)
    run("git", "init", "-q", cwd=home)
    run("git", "add", "-A", cwd=home)
    author = ("-c", "user.name=nomadpy", "-c", "user.email=nomadpy@localhost")
    run("git", *author, "commit", "-q", "-m", "All", cwd=home)
    return home


@pytest.mark.parametrize("source", ["wheel", "git"])
def test_an_installed_package_runs_a_node_and_a_job(source: str, directory: Path) -> None:
    home = repository(directory)
    package = f"git+file://{home}"
    if source == "wheel":
        run(uv(), "build", "-q", "--wheel", "-o", directory / "wheels", home, cwd=directory)
        (built,) = (directory / "wheels").glob("*.whl")
        package = str(built)
    check_package(package, home, directory, RELEASE)
