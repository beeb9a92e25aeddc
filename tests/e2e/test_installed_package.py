"""nomadpy from outside the checkout: installed from its wheel and from a git URL, it runs a node and a job."""

from __future__ import annotations

import contextlib
import os
import shutil
import ssl
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from nomadpy.demo.client import until
from nomadpy.demo.leftovers import end_processes_of, remove_folder

CHECKOUT = Path(__file__).parents[2]
PATIENCE_S = 60

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


@pytest.fixture
def folder() -> Iterator[Path]:
    made = Path(tempfile.mkdtemp(prefix="nomadpy-installed-"))
    yield made
    end_processes_of(made)
    remove_folder(made)


def run(*words: str | Path, cwd: Path, **more: str) -> str:
    """Run a program that knows nothing of this checkout."""
    ours = ("NOMAD_", "NOMADPY_", "PYTHON", "VIRTUAL_ENV", "GIT_", "UV_")
    clean = {name: text for name, text in os.environ.items() if not name.startswith(ours)}
    done = subprocess.run(
        [str(word) for word in words],
        cwd=cwd,
        env={**clean, **more},
        capture_output=True,
        text=True,
        # An installation builds the web interface, which takes minutes on a busy machine.
        timeout=400,
        check=False,
    )
    assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
    return done.stdout


def uv() -> str:
    beside = Path(sys.executable).with_name("uv")
    found = str(beside) if beside.exists() else shutil.which("uv")
    assert found, "./run installs uv into the virtual environment"
    return found


def repository(folder: Path) -> Path:
    """A git repository with the checkout as it is now. Building in the checkout would take away what other tests use."""
    home = folder / "repository"
    home.mkdir()
    listed = run("git", "ls-files", "-co", "--exclude-standard", cwd=CHECKOUT).splitlines()
    files = "\n".join(
        name for name in listed if (CHECKOUT / name).exists() or (CHECKOUT / name).is_symlink()
    )
    (folder / "files").write_text(files)
    run("tar", "-cf", folder / "all.tar", "-T", folder / "files", cwd=CHECKOUT)
    run("tar", "-xf", folder / "all.tar", cwd=home)
    run("git", "init", "-q", cwd=home)
    run("git", "add", "-A", cwd=home)
    who = ("-c", "user.name=nomadpy", "-c", "user.email=nomadpy@localhost")
    run("git", *who, "commit", "-q", "-m", "All", cwd=home)
    return home


@pytest.mark.parametrize("source", ["wheel", "git"])
def test_an_installed_package_runs_a_node_and_a_job(source: str, folder: Path) -> None:
    home = repository(folder)
    package = f"git+file://{home}"
    if source == "wheel":
        run(uv(), "build", "-q", "--wheel", "-o", folder / "wheels", home, cwd=folder)
        (built,) = (folder / "wheels").glob("*.whl")
        package = str(built)
    place = folder / "environment"
    run(uv(), "venv", "-q", "--python", sys.executable, place, cwd=folder)
    run(uv(), "pip", "install", "-q", package, cwd=folder, VIRTUAL_ENV=str(place))
    (packages,) = place.glob("lib/python*/site-packages")
    names = {one.name.partition("-")[0] for one in packages.glob("*nomad*")} | {
        one.name for one in packages.iterdir() if one.name in ("agent", "tests", "bench")
    }
    assert names == {"nomadpy"}
    assert (packages / "nomadpy/demo/shop/jobs/web.hcl").is_file()

    program = place / "bin" / "nomadpy"
    commit = run("git", "rev-parse", "HEAD", cwd=home)[:8]
    assert f"+g{commit}\n" in run(program, "version", cwd=folder)
    address = "127.0.0.78" if source == "wheel" else "127.0.0.79"
    data = folder / "data"
    run(program, "cluster", "init", "-no-service", "-raw-exec", "-bind", address, "-data-dir", data, cwd=folder)  # fmt: skip
    try:
        lines = (data / "config" / "admin.env").read_text().splitlines()
        known = dict(line.removeprefix("export ").split("=", 1) for line in lines)
        run(program, "job", "init", "-short", "example.hcl", cwd=folder)
        until(
            lambda: "ready" in run(program, "node", "status", cwd=folder, **known),
            seconds=PATIENCE_S,
            what="a ready node",
        )
        trusted = ssl.create_default_context(cafile=known["NOMAD_CACERT"])
        with urllib.request.urlopen(f"{known['NOMAD_ADDR']}/ui/", context=trusted) as page:
            assert b"<script" in page.read()
        run(program, "job", "run", "-detach", "example.hcl", cwd=folder, **known)
        until(
            lambda: "running" in run(program, "job", "allocs", "example", cwd=folder, **known),
            seconds=PATIENCE_S,
            what="the job to run",
        )
        run(program, "job", "stop", "-purge", "example", cwd=folder, **known)
    finally:
        pid = int((data / "agent.lock").read_text())
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, 15)
            until(lambda: not Path(f"/proc/{pid}").exists(), seconds=PATIENCE_S, what="its end")
