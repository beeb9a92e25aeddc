"""Run a command on a read-only copy of the source, where code that deletes the wrong thing can reach nothing real.

The sandbox has no network, sees none of the host's processes, sockets or home directories, and can write only to a tmpfs.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SOURCE = Path("/source")
PYTHON = "/venv/bin/python"

_COPIED = ("agent", "nomadpy", "tests", "jepsen-style", "config", "docs")
_SYSTEM = ("/usr", "/bin", "/sbin", "/lib", "/lib64", "/etc/passwd", "/etc/group", "/etc/hosts")
_SCRATCH_BYTES = 3 << 30
"""A node stores no image or run file unless 1 GiB stays free."""
_MEMORY_BYTES = 4 << 30
_PROCESSES = 512
_TIMEOUT_S = 4 * 3600
_NOBODY = 65534


def run(command):
    """Return the command's exit code."""
    with tempfile.TemporaryDirectory(prefix="nomadpy-mutation-") as directory:
        copy = Path(directory, "source")
        ignored = shutil.ignore_patterns("node_modules", "dist")
        for name in _COPIED:
            shutil.copytree(ROOT / name, copy / name, symlinks=True, ignore=ignored)
        shutil.copy(ROOT / "pyproject.toml", copy)
        limits = ["prlimit", f"--as={_MEMORY_BYTES}", f"--nproc={_PROCESSES}", "--core=0"]
        limits += ["nice", "-n", "10", "timeout", "--verbose", "-s", "KILL", str(_TIMEOUT_S)]
        return subprocess.call([*_bubblewrap(copy), *limits, *command], stdin=subprocess.DEVNULL)


def _bubblewrap(copy):
    command = ["bwrap", "--die-with-parent", "--new-session", "--clearenv"]
    command += ["--unshare-net", "--unshare-pid", "--unshare-ipc", "--unshare-uts"]
    for path in (*_SYSTEM, sys.base_prefix):
        command += ["--dir", str(Path(path).parent), "--ro-bind-try", path, path]
    command += ["--ro-bind", sys.prefix, "/venv", "--ro-bind", str(copy), str(SOURCE)]
    command += ["--proc", "/proc", "--dev", "/dev", "--remount-ro", "/dev"]
    command += ["--perms", "1777", "--size", str(_SCRATCH_BYTES), "--tmpfs", "/tmp"]
    command += ["--remount-ro", "/", "--chdir", str(SOURCE)]
    environment = {
        "PATH": "/venv/bin:/usr/bin:/bin",
        "HOME": "/tmp",
        "LANG": "C.UTF-8",
        "PYTHONHASHSEED": "0",
        "AWS_EC2_METADATA_DISABLED": "true",
        "HYPOTHESIS_STORAGE_DIRECTORY": "/tmp/hypothesis",
        # Each thread's arena would otherwise reserve 64 MiB of the address space limit.
        "MALLOC_ARENA_MAX": "2",
    }
    for name, value in environment.items():
        command += ["--setenv", name, value]
    if os.geteuid() == 0:
        # Root could remount the directories, and ignores the process limit.
        command += ["setpriv", f"--reuid={_NOBODY}", f"--regid={_NOBODY}", "--clear-groups"]
        command += ["--no-new-privs", "--inh-caps=-all", "--bounding-set=-all"]
    return command
