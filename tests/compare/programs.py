"""Find the two programs that are compared."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

VERSION = "1.11.3"
VARIABLE = "NOMADPY_COMPARE_NOMAD"
NOMADPY = [sys.executable, "-m", "nomadpy"]
_PREFIX = Path(sys.prefix) / f"nomad-{VERSION}"


class NomadUnavailableError(Exception):
    """The message says how to provide Nomad."""


def find_nomad() -> str:
    """Return the path of Nomad: from the environment variable, from PATH, or installed into the virtual environment."""
    if chosen := os.environ.get(VARIABLE):
        if not _is_nomad(chosen):
            raise NomadUnavailableError(f"{VARIABLE}={chosen} is not Nomad {VERSION}")
        return os.path.abspath(shutil.which(chosen) or chosen)
    installed = str(_PREFIX / "bin" / "nomad")
    for candidate in (shutil.which("nomad"), installed):
        if candidate and _is_nomad(candidate):
            return candidate
    advice = f"Put it on PATH, or set {VARIABLE} to its path."
    if shutil.which("micromamba") is None:
        raise NomadUnavailableError(
            f"Nomad {VERSION} was not found, and micromamba is not available to install it. {advice}"
        )
    print(f"Installing Nomad {VERSION} from conda-forge into {_PREFIX}", file=sys.stderr)
    command = ["micromamba", "create", "-qy", "-p", str(_PREFIX), "-c", "conda-forge"]
    if subprocess.run([*command, f"nomad={VERSION}"]).returncode or not _is_nomad(installed):
        raise NomadUnavailableError(f"micromamba could not install Nomad {VERSION}. {advice}")
    return installed


def _is_nomad(path: str) -> bool:
    try:
        done = subprocess.run(
            [path, "version"],
            capture_output=True,
            text=True,
            env={"CHECKPOINT_DISABLE": "1", "PATH": os.environ["PATH"]},
        )
    except OSError:
        return False
    return done.stdout.split()[:2] == ["Nomad", f"v{VERSION}"]
