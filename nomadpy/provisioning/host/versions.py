"""Keep one virtual environment per version under /opt/nomadpy/versions, with symlinks that select among them.

An environment has nomadpy and any plugins, and gets the rest from the runtime's layers. The `nomadpy` script names its own
environment's interpreter, so a process that starts through `current` keeps importing its own version after the link changes.
A manual installation is an environment in /opt/nomadpy itself, and the links can point to it too.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from importlib import metadata
from pathlib import Path
from typing import Any

from nomadpy.provisioning.host import files, layers, packages
from nomadpy.provisioning.host.process import HostError, Report, attempt, run

ROOT = Path("/opt/nomadpy")
VERSIONS = ROOT / "versions"
CURRENT = ROOT / "current"
PREVIOUS = ROOT / "previous"
FALLBACK = ROOT / "fallback"
"""The last good version. It exists only from a switch until the new version is confirmed or rolled back."""
PROGRAM = CURRENT / "bin/nomadpy"
COMMAND = Path("/usr/local/bin/nomadpy")
UPLOADS = ROOT / "uploads"
ARCHIVE = "nomadpy.tar.gz"
"""The upload with a version's own files."""

_MIN_FREE_MB = 600
_SCRIPT = """#!{environment}/bin/python
import sys
from nomadpy.__main__ import main
sys.exit(main())
"""
_LINK = "nomadpy-{kind}.pth"
_CHECK = "bin/nomadpy-check-python"
"""In an environment of the previous release, this script follows the distribution's Python."""
_CHECK_DROP_IN = Path("/etc/systemd/system/nomadpy.service.d/check-python.conf")


def installed() -> dict[str, str]:
    """Return the version in each usable environment, by path."""
    candidates = {marker.parent for marker in VERSIONS.glob(f"*/{layers.COMPLETE}")}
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


def upload(_report: Report, name: str, file: str, content: bytes) -> None:
    """Store one of the files that version `name` is installed from."""
    (UPLOADS / name).mkdir(parents=True, exist_ok=True)
    if (free_mb := shutil.disk_usage(ROOT).free >> 20) < _MIN_FREE_MB:
        raise HostError(
            f"{ROOT} has {free_mb} MB free, but installing needs {_MIN_FREE_MB} MB. Free up space and rerun this command."
        )
    files.write(UPLOADS / name / file, content)


def install_with_packages(
    report: Report, name: str, names: list[str], **sources: Any
) -> tuple[str, list[str]]:
    """Install a version from its uploads while apt installs packages. Return its path, and the warnings about the packages."""
    first = [package for package in names if package == packages.CERTIFICATES]
    warnings = packages.install(report, first)
    with ThreadPoolExecutor(1) as pool:
        environment = pool.submit(install, report, name, UPLOADS / name, **sources)
        others = [package for package in names if package not in first]
        warnings += packages.install(report, others, updates_lists=not first)
    environment.result()
    shutil.rmtree(UPLOADS / name, ignore_errors=True)
    with contextlib.suppress(OSError):
        UPLOADS.rmdir()
    return str(environment.result()), warnings


def install(
    report: Report, name: str, uploads: Path, runtime: list[list[str]], script: str, channel: str
) -> Path:
    """Install what a version lacks, and return its environment. Nothing that runs is affected. Raises HostError.

    `runtime` has the fields of each layer, starting with Python's. See `layers.install` for the rest.
    """
    environment, wanted = (VERSIONS / name).resolve(), [layers.Layer(*row) for row in runtime]
    base = layers.RUNTIMES / wanted[0].name
    if {layer.name for layer in wanted} - set(layers.installed()):
        report(f"Installing Python {layers.PYTHON} and the locked libraries")
    for layer in wanted:
        layers.install(report, layer, base, script=script, channel=channel, uploads=uploads)
    is_new = not (environment / layers.COMPLETE).exists()
    if is_new:
        report("Installing nomadpy")
        _create(environment, base / "bin/python", uploads / ARCHIVE)
    for layer in wanted:
        link = environment / layers.SITE / _LINK.format(kind=layer.name.partition("-")[0])
        files.write(link, f"{layers.RUNTIMES / layer.name / layers.SITE}\n")
    if is_new:
        run("sync", "-f", environment, doing="flushing the installation to disk")
        files.write(environment / layers.COMPLETE, "")
    return environment


def _create(environment: Path, python: Path, archive: Path) -> None:
    """Plugins that the directory already has are kept."""
    for link in environment.glob("bin/python*"):
        link.unlink()
    run(python, "-Im", "venv", "--without-pip", environment, doing="creating an environment")
    site = environment / layers.SITE
    run("tar", "-xzf", archive, "--no-same-owner", "-C", site, doing="unpacking nomadpy")
    layers.compile_bytecode(python, site)
    files.write(environment / "bin/nomadpy", _SCRIPT.format(environment=environment))
    (environment / "bin/nomadpy").chmod(0o755)


def is_damaged(environment: Path) -> bool:
    """Return whether an environment's interpreter is gone, or cannot load nomadpy."""
    check = "import nomadpy.daemon.process, ssl"
    return attempt(environment / "bin/python", "-IBc", check).returncode != 0


def discard(environment: Path) -> None:
    """Make the next installation replace a version's own files and its layers."""
    for directory in (environment, *_layers_of(environment)):
        files.remove(directory / layers.COMPLETE)
    for layer in layers.RUNTIMES.glob("*"):
        if not (layer / layers.COMPLETE).exists() and layer != Path(sys.base_prefix):
            shutil.rmtree(layer, ignore_errors=True)


def _layers_of(environment: Path) -> list[Path]:
    links = environment.glob(f"lib/*/site-packages/{_LINK.format(kind='*')}")
    return [Path(link.read_text().strip()).parents[2] for link in links]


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
    """Delete the versions and layers that no link, version, process or systemd unit refers to."""
    linked = {link.resolve() for link in (CURRENT, PREVIOUS, FALLBACK)}
    _delete_unused(report, set(VERSIONS.resolve().glob("*")) - linked)
    needed = {layer for environment in VERSIONS.glob("*") for layer in _layers_of(environment)}
    _delete_unused(report, set(layers.RUNTIMES.glob("*")) - needed)


def _delete_unused(report: Report, directories: set[Path]) -> None:
    for directory in sorted(directories):
        if _is_in_use(f"{directory.resolve()}/"):
            report(f"Keeping {directory.name}, which is still in use")
        else:
            files.remove(directory / layers.COMPLETE)
            shutil.rmtree(directory, ignore_errors=True)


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
    for directory in (VERSIONS, layers.RUNTIMES, ROOT, _CHECK_DROP_IN.parent):
        with contextlib.suppress(OSError):
            directory.rmdir()
    if ROOT.exists():
        report(f"Kept the other files in {ROOT}")


def _is_in_use(prefix: str) -> bool:
    return any(os.fsencode(prefix) in text for text in _references())


def _references() -> Iterator[bytes]:
    # The unit that stops tasks at shutdown has no process until then.
    paths = list(Path("/run/systemd/transient").glob("*.service"))
    # On a host without a Python of its own, this process runs from a layer too.
    for pid in set(filter(str.isdecimal, os.listdir("/proc"))) - {str(os.getpid())}:
        paths += [Path("/proc", pid, "cmdline"), Path("/proc", pid, "maps")]
    for file in paths:
        with contextlib.suppress(OSError):
            yield file.read_bytes()
