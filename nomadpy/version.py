"""Derive the version from the git commit, as in 0.6.0+g4925dc58.

A commit has the same version as a checkout, a `git archive`, and an installed package. Build plugins such as hatch-vcs
cannot provide that: they freeze a checkout's version at installation, and need tags to version an archive. Reading the
repository's files also avoids a git subprocess at startup. The cost is that only a package build notices uncommitted changes.

The build backend loads this file by path, so it imports only the standard library.
"""

from __future__ import annotations

import contextlib
import re
from pathlib import Path

RELEASE = "0.6.0"
PREVIOUS_RELEASE = "0.5.0"
ROOT = Path(__file__).resolve().parents[1]

_ARCHIVED_COMMIT = "$Format:%H$"
"""`git archive` substitutes the commit; see .gitattributes."""
_COMMIT = re.compile(r"[0-9a-f]{40,64}")
_DIGITS = 8


def running_version(root: Path = ROOT) -> str:
    """Return the version of the package in the directory `root`. It ends in +unknown if nothing names the commit."""
    for metadata in (*root.glob("nomadpy-*.dist-info/METADATA"), root / "PKG-INFO"):
        if match := re.search(r"^Name: nomadpy\nVersion: (\S+)$", _read(metadata), re.MULTILINE):
            return match[1]
    commit = _ARCHIVED_COMMIT if _COMMIT.fullmatch(_ARCHIVED_COMMIT) else _checkout_commit(root)
    return f"{RELEASE}+g{commit[:_DIGITS]}" if _COMMIT.fullmatch(commit) else f"{RELEASE}+unknown"


def build_version(root: Path = ROOT) -> str:
    """Return the version of a package built from `root`, with .dirty appended if tracked files have changed."""
    is_dirty = (root / ".git").exists() and _git(root, "status", "--porcelain", "-uno")
    return running_version(root) + (".dirty" if is_dirty else "")


def revision(version: str) -> str:
    """Return the abbreviated commit in a version, or "" if it has none."""
    match = re.search(r"\+g([0-9a-f]+)", version)
    return match[1] if match else ""


def _checkout_commit(root: Path) -> str:
    git_dir = root / ".git"
    if not git_dir.exists():
        return ""
    if git_dir.is_file():  # a worktree or submodule
        git_dir = root / _read(git_dir).removeprefix("gitdir: ")
    head = _read(git_dir / "HEAD")
    if head.startswith("ref: "):
        name, shared = head.removeprefix("ref: "), git_dir / _read(git_dir / "commondir")
        packed = re.search(rf"^(\w+) {re.escape(name)}$", _read(shared / "packed-refs"), re.M)
        head = _read(shared / name) or (packed[1] if packed else "")
    # Only git can read other storage formats, such as reftable.
    return head if _COMMIT.fullmatch(head) else _git(root, "rev-parse", "HEAD")


def _read(path: Path) -> str:
    try:
        return path.read_text("utf-8", "replace").strip()
    except OSError:
        return ""


def _git(root: Path, *arguments: str) -> str:
    import subprocess

    with contextlib.suppress(OSError, subprocess.SubprocessError):
        command = ["git", "--no-optional-locks", "-C", str(root), *arguments]
        return subprocess.run(
            command, capture_output=True, text=True, timeout=30, check=True
        ).stdout.strip()
    return ""
