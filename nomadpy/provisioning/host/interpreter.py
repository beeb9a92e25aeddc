"""Move an environment to the Python that runs this code, after a distribution upgrade has replaced its own.

The environment keeps its path and its version of nomadpy. It gains a second directory under lib/, and processes that are
still running keep the first.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import platform
import re
import shutil
import sys
import tempfile
from importlib import metadata
from pathlib import Path

from nomadpy.provisioning.host import files, versions, wheels
from nomadpy.provisioning.host.process import HostError, Report, attempt, run

_LIBRARY = "lib/python{}.{}".format(*sys.version_info)
_IS_PORTABLE = re.compile(r"^Tag: \S+-(none|abi3)-", re.MULTILINE)


def is_broken(environment: Path) -> bool:
    """Return whether the environment's interpreter is gone, or no longer finds nomadpy."""
    return attempt(environment / "bin/python", "-IBc", "import nomadpy").returncode != 0


def is_outdated(environment: Path) -> bool:
    """Return whether `rebuild` would change the environment."""
    is_linked = (environment / "bin/python").resolve() == Path(sys.executable).resolve()
    return not (is_linked and _has_library(environment))


def rebuild(report: Report, environment: Path, uploads: Path | None = None) -> None:
    """Raises HostError, and then leaves the environment as it was. uploads: the CLI's requirements, and any offline wheels."""
    with (environment / ".rebuild.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        for abandoned in environment.glob(".rebuild-*"):
            shutil.rmtree(abandoned, ignore_errors=True)
        if not is_outdated(environment):
            return
        report(f"Rebuilding {environment} for Python {platform.python_version()}")
        if not _has_library(environment):
            with tempfile.TemporaryDirectory(prefix=".rebuild-", dir=environment) as staging:
                _build_library(report, environment, Path(staging), uploads)
                shutil.rmtree(environment / _LIBRARY, ignore_errors=True)
                files.rename(Path(staging, _LIBRARY), environment / _LIBRARY)
        python, config = Path(sys.executable).resolve(), environment / "pyvenv.cfg"
        kept = re.sub(r"(?m)^(home|version|executable)\w* =.*\n", "", config.read_text())
        files.write(
            config, f"home = {python.parent}\nversion = {platform.python_version()}\n{kept}"
        )
        for link in (*environment.glob("bin/python3*"), environment / "bin/python"):
            versions.point(link, python)


def before_start(environment: Path) -> None:
    """Rebuild an environment for systemd. While the old Python works, only one attempt may delay the agent's start."""
    os.umask(0o022)
    advice = "From the machine that manages the cluster, run: nomadpy cluster repair USER@HOST"
    marker = environment / versions.NO_INDEX
    if marker.exists() and not is_broken(environment):
        sys.exit(f"Warning: the agent uses a Python that the distribution has replaced. {advice}")
    try:
        files.write(marker, "")
        rebuild(print, environment)
        files.remove(marker)
    except (HostError, OSError) as error:
        sys.exit(f"{error}\nCannot rebuild nomadpy for this host's new Python. {advice}")


def _has_library(environment: Path) -> bool:
    return (environment / _LIBRARY / "site-packages/nomadpy").exists()


def _build_library(report: Report, environment: Path, staging: Path, uploads: Path | None) -> None:
    """Copy the packages, including plugins, and reinstall those that were compiled for one version of Python."""
    if not (source := max(environment.glob("lib/python*/site-packages/nomadpy"), default=None)):
        raise HostError(f"{environment} has no copy of nomadpy. Install it there by hand.")
    locked = source / "requirements.txt"
    if uploads and not locked.exists():  # The first releases had no locked list.
        locked = uploads / locked.name
    requirements, site = locked.read_text(), staging / _LIBRARY / "site-packages"
    versions.create_environment(staging)
    bytecode = shutil.ignore_patterns("__pycache__")
    shutil.copytree(
        source.parent,
        site,
        symlinks=True,
        ignore=bytecode,
        copy_function=os.link,
        dirs_exist_ok=True,
    )
    for info in list(site.glob("*.dist-info")):
        package = metadata.Distribution.at(info)
        if _IS_PORTABLE.search(package.read_text("WHEEL") or ""):
            continue
        if f"\n{re.sub(r'[._]', '-', package.name.lower())}==" not in f"\n{requirements}":
            report(
                f"Warning: {package.name} was compiled for the old Python. If a plugin needs it, "
                f"install it again with `{environment}/bin/python -m pip`, and restart the agent"
            )
        for path in [(site / file).resolve() for file in package.files or ()]:
            if path.is_relative_to(site.resolve()):
                path.unlink(missing_ok=True)
                with contextlib.suppress(OSError):  # Python would import an empty directory.
                    os.removedirs(path.parent)
        shutil.rmtree(info, ignore_errors=True)
    offline_dir = uploads if uploads and any(uploads.glob("*.whl")) else None
    if offline_dir:
        requirements = wheels.without_hashes(requirements)
    wheels.install(report, staging, requirements, offline_dir=offline_dir)
    run(
        staging / "bin/python",
        "-IBm",
        "nomadpy",
        "version",
        doing="starting nomadpy with the new Python",
    )
