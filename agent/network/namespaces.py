"""Create and remove persistent network namespaces.

A bind mount on a file keeps a namespace alive without a process. util-linux's `unshare` and `umount` do the work,
so no agent thread ever leaves its own namespace. All functions block.
"""

import os
import sys

from nomadpy.runtime import logs, programs
from nomadpy.runtime.errors import DefiniteError

log = logs.get(__name__)

# These commands are slow only on a CPU-starved host.
_TIMEOUT_S = 30.0

# Runs in the namespace. It brings up `lo`, which starts out down. Like Docker, it lets every user bind low ports and ping.
_SETUP = """
import fcntl, socket, struct
fcntl.ioctl(socket.socket(), 0x8914, struct.pack('16sH14x', b'lo', 0x41))
for name, value in ('ip_unprivileged_port_start', '0'), ('ping_group_range', '0 2147483647'):
    try:
        with open('/proc/sys/net/ipv4/' + name, 'w') as file:
            file.write(value)
    except OSError as error:
        print(name, error.strerror)
"""


class NamespaceError(DefiniteError):
    """A network namespace could not be created or removed."""

    code = "network-namespace"


def create(path: str) -> None:
    """Create a namespace with its loopback interface up. Raises NamespaceError, leaving nothing behind."""
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(path, "w", encoding="ascii"):
        pass
    command = [sys.executable, "-I", "-S", "-c", _SETUP]
    try:
        failed = _run(["unshare", f"--net={path}", *command])
    except NamespaceError:
        remove(path)
        raise
    if failed:
        log.warning("cannot set a sysctl in an allocation's network", error=failed.strip())


def remove(path: str) -> None:
    """Release the namespace, which is destroyed when its last process exits. Idempotent. Raises NamespaceError."""
    while exists(path):
        _run(["umount", path])
    try:
        os.unlink(path)
    except FileNotFoundError:
        return
    except OSError as error:
        raise NamespaceError(f"{path} cannot be removed: {error.strerror}") from error


def exists(path: str) -> bool:
    """Whether a namespace is mounted at the path. A reboot leaves only the file."""
    with open("/proc/self/mountinfo", encoding="utf-8", errors="replace") as file:
        # The fifth field is the mount point, and the file system type follows " - ".
        return any(line.split(" ", 5)[4] == path and " - nsfs " in line for line in file)


def _run(command: list[str]) -> str:
    return programs.run(command, _TIMEOUT_S, NamespaceError).stdout
