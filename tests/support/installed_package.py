"""Install a package outside the checkout, and check that it runs a node and a job."""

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

from nomadpy.demo.client import until
from nomadpy.demo.leftovers import end_processes_of, remove_folder

CHECKOUT = Path(__file__).parents[2]
TIMEOUT_S = 60


@contextlib.contextmanager
def scratch_directory() -> Iterator[Path]:
    path = Path(tempfile.mkdtemp(prefix="nomadpy-installed-"))
    try:
        yield path
    finally:
        end_processes_of(path)
        remove_folder(path)


def run(*words: str | Path, cwd: Path, **kwargs: str) -> str:
    """Run a program that knows nothing of this checkout."""
    ours = ("NOMAD_", "NOMADPY_", "PYTHON", "VIRTUAL_ENV", "GIT_", "UV_")
    clean = {name: text for name, text in os.environ.items() if not name.startswith(ours)}
    done = subprocess.run(
        [str(word) for word in words],
        cwd=cwd,
        env={**clean, "NOMADPY_CONFIG_DIR": str(cwd / "contexts"), **kwargs},
        capture_output=True,
        text=True,
        # An installation builds the web UI, which takes minutes on a busy machine.
        timeout=400,
        check=False,
    )
    assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
    return done.stdout


def uv() -> str:
    sibling = Path(sys.executable).with_name("uv")
    path = str(sibling) if sibling.exists() else shutil.which("uv")
    assert path, "./run installs uv into the virtual environment"
    return path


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


def check_license_notices(built_ui: Path) -> None:
    """Check that every library in the UI's bundle comes with its license."""
    sections = (built_ui / "THIRD-PARTY-LICENSES.md").read_text().split("\n## ")[1:]
    notices = {section.split()[0]: section for section in sections}
    assert notices.keys() >= {"preact", "@codemirror/view", "@xterm/xterm"}
    missing = [name for name, notice in notices.items() if "copyright" not in notice.lower()]
    # These two are directories of the preact package.
    assert set(missing) <= {"jsx-runtime", "preact-hooks"}, f"no license notice for {missing}"


def check_package(package: str, home: Path, folder: Path, release: str) -> None:
    """home: the repository that it was built from. directory: an empty directory."""
    directory = folder / "environment"
    run(uv(), "venv", "-q", "--python", sys.executable, directory, cwd=folder)
    locked = folder / "requirements.txt"
    run(uv(), "export", "-q", "--frozen", "--no-dev", "--no-emit-project", "-o", locked, cwd=home)
    run(uv(), "pip", "install", "-q", "-r", locked, cwd=folder, VIRTUAL_ENV=str(directory))
    run(uv(), "pip", "install", "-q", "--no-deps", package, cwd=folder, VIRTUAL_ENV=str(directory))
    (packages,) = directory.glob("lib/python*/site-packages")
    names = {path.name.partition("-")[0] for path in packages.glob("*nomad*")} | {
        path.name for path in packages.iterdir() if path.name in ("agent", "tests", "bench")
    }
    assert names == {"nomadpy"}
    assert (packages / "nomadpy/demo/shop/jobs/web.hcl").is_file()
    assert (packages / "nomadpy/py.typed").is_file()
    check_license_notices(packages / "nomadpy/ui/dist")

    program = directory / "bin" / "nomadpy"
    commit = run("git", "rev-parse", "HEAD", cwd=home)[:8]
    assert f"{release}+g{commit}\n" in run(program, "version", cwd=folder)
    address = "127.0.0.78" if package.endswith(".whl") else "127.0.0.79"
    data = folder / "data"
    run(program, "cluster", "init", "-no-service", "-raw-exec", "-bind", address, "-data-dir", data, cwd=folder)  # fmt: skip
    try:
        lines = (data / "config" / "admin.env").read_text().splitlines()
        known = dict(line.removeprefix("export ").split("=", 1) for line in lines)
        run(program, "job", "init", "-short", "example.hcl", cwd=folder)
        until(
            lambda: "ready" in run(program, "node", "status", cwd=folder, **known),
            seconds=TIMEOUT_S,
            what="a ready node",
        )
        trusted = ssl.create_default_context(cafile=known["NOMAD_CACERT"])
        with urllib.request.urlopen(f"{known['NOMAD_ADDR']}/ui/", context=trusted) as page:
            assert b"<script" in page.read()
        with urllib.request.urlopen(f"{known['NOMAD_ADDR']}/ui/docs/", context=trusted) as page:
            assert b"nomadpy manual" in page.read()
        run(program, "job", "run", "-detach", "example.hcl", cwd=folder, **known)
        until(
            lambda: "running" in run(program, "job", "allocs", "example", cwd=folder, **known),
            seconds=TIMEOUT_S,
            what="the job to run",
        )
        run(program, "job", "stop", "-purge", "example", cwd=folder, **known)
    finally:
        pid = int((data / "agent.lock").read_text())
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, 15)
            until(lambda: not Path(f"/proc/{pid}").exists(), seconds=TIMEOUT_S, what="its end")
