"""Keep one virtual environment per version under /opt/nomadpy/versions, with symlinks that select among them.

The `nomadpy` script names its own environment's interpreter, so a process that starts through `current` keeps importing
its own version after the link changes. A manual installation is an environment in /opt/nomadpy itself, and the links can
point to it too.
"""

from __future__ import annotations

import base64
import contextlib
import os
import shlex
import shutil
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from importlib import metadata
from pathlib import Path

from nomadpy.provisioning.host import files, packages, wheels
from nomadpy.provisioning.host.process import HostError, Report, run

ROOT = Path("/opt/nomadpy")
VERSIONS = ROOT / "versions"
CURRENT = ROOT / "current"
PREVIOUS = ROOT / "previous"
FALLBACK = ROOT / "fallback"
"""The last good version. It exists only from a switch until the new version is confirmed or rolled back."""
PROGRAM = CURRENT / "bin/nomadpy"
COMMAND = Path("/usr/local/bin/nomadpy")
UPLOADS = ROOT / "uploads"
NO_INDEX = ".no-index"
"""Marks an environment whose host may not reach a package index."""

_COMPLETE = ".complete"
_MIN_FREE_MB = 600
_CHECK = "bin/nomadpy-check-python"
# A server's user owns its home directory, so root must not read pip's configuration from there.
_CHECK_SCRIPT = """#!/bin/sh
# Rebuild this environment if a distribution upgrade has brought another Python.
[ {environment}/bin/python -ef /usr/bin/python3 ] || HOME=/root exec /usr/bin/python3 -IBu - {environment} <<'END'
import pathlib, sys
environment = pathlib.Path(sys.argv[1])
sys.path.append(str(max(environment.glob("lib/python*/site-packages/nomadpy")).parent))
from nomadpy.runtime.python_versions import RANGE, SUPPORTED
if sys.version_info[:2] not in SUPPORTED:
    sys.exit(f"Warning: this version of nomadpy needs Python {{RANGE}}. Keep the old Python until you upgrade nomadpy.")
from nomadpy.provisioning.host.interpreter import before_start
before_start(environment)
END
"""
_CHECK_DROP_IN = Path("/etc/systemd/system/nomadpy.service.d/check-python.conf")


def installed() -> dict[str, str]:
    """Return the version in each usable environment, by path."""
    candidates = {marker.parent for marker in VERSIONS.glob(f"*/{_COMPLETE}")}
    candidates |= {link.resolve() for link in (ROOT, CURRENT, PREVIOUS, FALLBACK)}
    return {
        str(environment.resolve()): package.version
        for environment in sorted(candidates)
        for package in distributions(environment, name="nomadpy")
    }


def distributions(environment: Path, name: str | None = None) -> list[metadata.Distribution]:
    """Return the Python packages in an environment."""
    path = sorted(map(str, environment.glob("lib/python*/site-packages")))
    return list(metadata.distributions(name=name, path=path))


def upload(_report: Report, name: str, file: str, content: str) -> None:
    """Store one of the files that version `name` is installed from. `content` is Base64."""
    (UPLOADS / name).mkdir(parents=True, exist_ok=True)
    if (free_mb := shutil.disk_usage(ROOT).free >> 20) < _MIN_FREE_MB:
        raise HostError(
            f"{ROOT} has {free_mb} MB free, but installing needs {_MIN_FREE_MB} MB. Free up space and rerun this command."
        )
    files.write(UPLOADS / name / file, base64.b64decode(content))


def install(report: Report, name: str, wheel: str, offline: bool) -> str:
    """Create a version's environment from the uploaded files, and return its path. Nothing that runs is affected."""
    environment, uploads = (VERSIONS / name).resolve(), UPLOADS / name
    if not (environment / _COMPLETE).exists():
        try:
            _build(report, environment, uploads / wheel, offline=offline)
        except (HostError, OSError):
            shutil.rmtree(environment, ignore_errors=True)
            raise
    shutil.rmtree(uploads, ignore_errors=True)
    with contextlib.suppress(OSError):
        UPLOADS.rmdir()
    return str(environment)


def install_with_packages(
    report: Report, name: str, wheel: str, offline: bool, names: list[str]
) -> tuple[str, list[str]]:
    """Run `install` and `packages.install` at the same time, and return the results of both."""
    first = [package for package in names if package == packages.PIP]
    warnings = packages.install(report, first)
    with ThreadPoolExecutor(1) as pool:
        environment = pool.submit(install, report, name, wheel, offline)
        others = [package for package in names if package not in first]
        warnings += packages.install(report, others, updates_lists=not first)
    return environment.result(), warnings


def _build(report: Report, environment: Path, wheel: Path, *, offline: bool) -> None:
    report("Installing nomadpy and its locked dependencies")
    create_environment(environment)
    requirements = wheel.with_name("requirements.txt").read_text()
    wheels.install(report, environment, requirements, [wheel], wheel.parent if offline else None)
    if offline:
        files.write(environment / NO_INDEX, "")
    if sys.executable == "/usr/bin/python3":
        files.write(
            environment / _CHECK, _CHECK_SCRIPT.format(environment=shlex.quote(str(environment)))
        )
    files.write(environment / _COMPLETE, "")


def create_environment(path: Path) -> None:
    """Create an empty environment that keeps this minor version of Python when `python3` becomes another."""
    command = (os.path.realpath(sys.executable), "-Im", "venv", "--without-pip", "--clear", path)
    run(*command, doing="creating a virtual environment")


def select(environment: Path) -> None:
    """Make an environment the one that the service and the `nomadpy` command start from."""
    point(CURRENT, environment)
    if (environment / _CHECK).exists():
        files.write(_CHECK_DROP_IN, f"[Service]\nExecStartPre=-+/bin/sh {CURRENT / _CHECK}\n")
    else:
        files.remove(_CHECK_DROP_IN)
    if COMMAND.is_symlink() or not COMMAND.exists():
        point(COMMAND, PROGRAM)


def point(link: Path, target: Path) -> None:
    """Create or change a symlink atomically and durably."""
    link.parent.mkdir(parents=True, exist_ok=True)
    temporary = link.with_name(f".{link.name}.new")
    temporary.unlink(missing_ok=True)
    temporary.symlink_to(target)
    files.rename(temporary, link)


def prune(report: Report) -> None:
    """Delete the versions that no link, process or systemd unit refers to."""
    linked = {link.resolve() for link in (CURRENT, PREVIOUS, FALLBACK)}
    for environment in sorted(set(VERSIONS.resolve().glob("*")) - linked):
        if _is_in_use(f"{environment}/"):
            report(f"Keeping {environment.name}, which is still in use")
        else:
            files.remove(environment / _COMPLETE)
            shutil.rmtree(environment, ignore_errors=True)


def uninstall(report: Report) -> None:
    """Delete the software. Other files in /opt/nomadpy, such as plugins, are kept."""
    if COMMAND.is_symlink() and COMMAND.readlink().is_relative_to(ROOT):
        COMMAND.unlink()
    for path in (CURRENT, PREVIOUS, FALLBACK, _CHECK_DROP_IN):
        path.unlink(missing_ok=True)
    prune(report)
    shutil.rmtree(UPLOADS, ignore_errors=True)
    if (ROOT / "pyvenv.cfg").exists() and not _is_in_use(f"{ROOT}/bin/"):
        (ROOT / "bin/nomadpy").unlink(missing_ok=True)
        for site in ROOT.glob("lib/python*/site-packages"):
            shutil.rmtree(site)
    for directory in (VERSIONS, ROOT, _CHECK_DROP_IN.parent):
        with contextlib.suppress(OSError):
            directory.rmdir()
    if ROOT.exists():
        report(f"Kept the other files in {ROOT}")


def _is_in_use(prefix: str) -> bool:
    return any(os.fsencode(prefix) in text for text in _references())


def _references() -> Iterator[bytes]:
    # The unit that stops tasks at shutdown has no process until then.
    paths = list(Path("/run/systemd/transient").glob("*.service"))
    for pid in filter(str.isdecimal, os.listdir("/proc")):
        paths += [Path("/proc", pid, "cmdline"), Path("/proc", pid, "maps")]
    for file in paths:
        with contextlib.suppress(OSError):
            yield file.read_bytes()
