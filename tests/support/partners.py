"""Find the real programs that long tests run against, and install missing ones from conda-forge."""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

HOME = Path(os.environ.get("NOMADPY_PARTNERS", Path(sys.prefix) / "partners"))
_CURRENT_NETWORK = "/proc/thread-self/ns/net"
# Opened on import, before any test moves into a network namespace that cannot reach the registries.
_HOST_NETWORK = f"/proc/{os.getpid()}/fd/{os.open(_CURRENT_NETWORK, os.O_RDONLY)}"


def install(*command, **options):
    """Run a command that downloads packages, in the host's network."""
    if not os.path.samefile(_CURRENT_NETWORK, _HOST_NETWORK):
        command = ("nsenter", f"--net={_HOST_NETWORK}", *command)
    subprocess.run(command, check=True, **options)


def partner(name, package="", *, from_path=True):
    """Return the path of a program from PATH or `$NOMADPY_PARTNERS/NAME/bin`, installing it there if needed."""
    installed = HOME / name / "bin" / name
    if path := (from_path and shutil.which(name)) or shutil.which(installed):
        return Path(path)
    assert shutil.which("micromamba"), f"put {name} on PATH, or install micromamba to download it"
    install("micromamba", "create", "-qy", "-p", HOME / name, "-c", "conda-forge", package or name)
    return installed


def python_partner(name, *requirements, venv_flags=("-p", "/usr/bin/python3")):
    """Return the path of a program from PyPI, installed in an environment of its own that every user can run."""
    installed = HOME / name / "bin" / name
    if not installed.exists():
        uv = shutil.which("uv", path=f"{Path(sys.executable).parent}:{os.environ['PATH']}")
        install(uv, "venv", "-q", "--clear", *venv_flags, HOME / name)
        install(uv, "pip", "install", "-q", "-p", HOME / name, *requirements)
    return installed


def debian_program(package, name, directory="usr/bin"):
    """Return the path of a program from PATH, or unpack its Debian package. Installing it would start a service."""
    root = HOME / f"debian-{package}"
    unpacked = root / directory / name
    if path := shutil.which(name) or shutil.which(unpacked):
        return Path(path)
    HOME.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as scratch:
        install("apt-get", "download", "-qq", package, cwd=scratch)
        subprocess.run(["dpkg", "-x", *Path(scratch).glob("*.deb"), root], check=True)
    return unpacked
