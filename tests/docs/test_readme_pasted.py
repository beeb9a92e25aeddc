"""The README's setup, pasted into an interactive shell with a fresh checkout, an empty home and a fresh Debian's PATH."""

import contextlib
import os
import pty
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from nomadpy.demo.client import until
from nomadpy.demo.leftovers import end_processes_of, remove_folder
from tests.support.docs.doc_blocks import ROOT, blocks_of
from tests.support.docs.doc_steps import steps_of

LIMIT_S = 600
END = "everything was pasted"

TUTORIAL = ROOT / "docs/tutorial/getting-started.md"
# Symlinks that packages create on installation, and curl, which the tutorial requires.
EXTRA_TOOLS = ("awk", "which", "curl")

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


def checkout(directory: Path) -> None:
    """Copy the files that git tracks, including uncommitted changes."""
    tracked = subprocess.run(
        ["git", "ls-files", "-z"], cwd=ROOT, capture_output=True, check=True
    ).stdout
    for name in filter(None, tracked.decode().split("\0")):
        if (ROOT / name).exists():
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, directory / name, follow_symlinks=False)


def minimal_debian_path(directory: Path) -> str:
    """A folder with links to the programs that every Debian has, to curl, to uv and to Python."""
    rows = subprocess.run(
        ["dpkg-query", "-W", "-f", "${Package} ${Essential} ${Priority}\n"],
        capture_output=True,
        text=True,
        check=True,
    ).stdout.splitlines()
    packages = [
        row.split()[0]
        for row in rows
        if row.split()[-1] in ("required", "important") or " yes " in row
    ]
    files = subprocess.run(
        ["dpkg-query", "-L", *packages], capture_output=True, text=True, check=True
    ).stdout.splitlines()
    programs = {Path(file).name for file in files if Path(file).parent.name in ("bin", "sbin")}
    directory.mkdir()
    (directory / "python3").symlink_to(Path(sys.base_prefix, "bin", "python3"))
    (directory / "uv").symlink_to(Path(sys.executable).with_name("uv"))
    for name in sorted({*programs, *EXTRA_TOOLS} - {"python3"}):
        if executable := shutil.which(name, path="/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin"):
            (directory / name).symlink_to(executable)
    return str(directory)


def pasted_text() -> list[str]:
    """Return the README's setup, the tutorial's first command, and a request for the web UI."""
    readme = blocks_of(ROOT / "README.md")
    setup = [block.text for block in readme if Path(__file__).name in block.mark]
    return [
        *setup,
        f"{steps_of(TUTORIAL)[0].command} > /dev/null 2>&1 &\n",
        "curl -s --retry 60 --retry-connrefused --retry-delay 1 127.0.0.1:4646/ui/ | grep /ui/assets/\n",
        "kill $! && wait $!\n",
    ]


def test_the_readme_leads_to_a_running_agent_with_a_web_ui(tmp_path: Path) -> None:
    clone, home, transcript = tmp_path / "nomadpy", tmp_path / "home", tmp_path / "said"
    home.mkdir()
    checkout(clone)
    before = {path.name for path in clone.iterdir()}
    pasted = [*pasted_text(), f"echo {END.replace(' ', '_')} | tr _ ' '\n"]
    inherited = {
        k: v
        for k, v in os.environ.items()
        if not k.startswith(("NOMAD", "PYTEST", "VIRTUAL_ENV", "PYTHON"))
    }
    environment = inherited | {
        "HOME": str(home),
        "PATH": minimal_debian_path(tmp_path / "bin"),
        "TERM": "dumb",
        "PS1": "$ ",
        "PROMPT_COMMAND": 'code=$?; [ $code = 0 ] || echo "[exit code $code]"',
    }
    controller, terminal = pty.openpty()
    with transcript.open("wb") as output:
        shell = subprocess.Popen(
            ["bash", "--norc", "-i"],
            cwd=clone,
            env=environment,
            stdin=terminal,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    os.close(terminal)
    try:
        for text in pasted:
            # A terminal buffers 4 KiB, so the rest waits until the shell has read some.
            os.write(controller, text.encode())
        with contextlib.suppress(TimeoutError):
            until(
                lambda: END in transcript.read_text(errors="replace") or shell.poll() is not None,
                seconds=LIMIT_S,
                what="the end of the README",
            )
        text = transcript.read_text(errors="replace")
        assert END in text, text
        assert "[exit code" not in text, text
        assert "Traceback" not in text, text
        # Nothing is left but what the next reader needs.
        assert {path.name for path in clone.iterdir()} - before <= {".venv"}, text
    finally:
        os.close(controller)
        shell.send_signal(signal.SIGHUP)
        shell.wait(10)
        end_processes_of(tmp_path)
        remove_folder(tmp_path)
