"""Find the real programs that long tests run against, and install missing ones from conda-forge."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

HOME = Path(os.environ.get("NOMADPY_PARTNERS", Path(sys.prefix) / "partners"))


def partner(name, package="", *, from_path=True):
    """Return the path of a program from PATH or `$NOMADPY_PARTNERS/NAME/bin`, installing it there if needed."""
    installed = HOME / name / "bin" / name
    if found := (from_path and shutil.which(name)) or shutil.which(installed):
        return Path(found)
    assert shutil.which("micromamba"), f"put {name} on PATH, or install micromamba to download it"
    subprocess.run(
        ["micromamba", "create", "-qy", "-p", HOME / name, "-c", "conda-forge", package or name],
        check=True,
    )
    return installed


def python_partner(name, requirement):
    """Return the path of a program from PyPI, installed in an environment of its own that every user can run."""
    installed = HOME / name / "bin" / name
    if not installed.exists():
        uv = shutil.which("uv", path=f"{Path(sys.executable).parent}:{os.environ['PATH']}")
        subprocess.run([uv, "venv", "-q", "-p", "/usr/bin/python3", HOME / name], check=True)
        subprocess.run([uv, "pip", "install", "-q", "-p", HOME / name, requirement], check=True)
    return installed
