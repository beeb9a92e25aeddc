"""The previous release, extracted from git history, for upgrade and downgrade faults."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path
from typing import TYPE_CHECKING, ClassVar

from jepsen_style.equipment import Equipment
from jepsen_style.undo import UndoList

if TYPE_CHECKING:
    from jepsen_style.cluster import OwnCluster

COMMIT = "0b19932c"
VERSION = "0.1.0"
"""The version that COMMIT reports. Later versions append their commit."""
CHECKOUT = Path(__file__).resolve().parents[2]


class PreviousRelease(Equipment):
    """Runs every node on the previous release, except those named in `upgraded`."""

    need: ClassVar[str] = "release"
    about: ClassVar[str] = f"the previous release, commit {COMMIT}"

    def __init__(self, folder: Path, undo: UndoList) -> None:
        super().__init__(folder, undo)
        self.upgraded: set[str] = set()

    @classmethod
    def missing(cls) -> str:
        if shutil.which("git") is None:
            return "needs git"
        if _git("cat-file", "-e", f"{COMMIT}^{{commit}}").returncode:
            return f"needs commit {COMMIT} in the git history"
        return ""

    def up(self, cluster: OwnCluster) -> None:  # noqa: ARG002
        self.folder.mkdir(parents=True)
        archive = _git("archive", COMMIT, "nomadpy", "agent")
        if archive.returncode:
            raise RuntimeError(f"git archive {COMMIT} failed: {archive.stderr.decode().strip()}")
        tar = subprocess.run(
            ["tar", "-x", "-C", str(self.folder)], input=archive.stdout, capture_output=True
        )
        if tar.returncode:
            raise RuntimeError(f"cannot extract commit {COMMIT}: {tar.stderr.decode().strip()}")

    def environment(self, name: str) -> dict[str, str]:
        if name in self.upgraded:
            return {}
        paths = [str(self.folder), os.environ.get("PYTHONPATH", "")]
        return {"PYTHONPATH": os.pathsep.join(filter(None, paths))}


def _git(*arguments: str) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(["git", "-C", str(CHECKOUT), *arguments], capture_output=True)
