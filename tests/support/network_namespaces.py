"""Network namespaces for tests: a "host" of the test's own, so that this machine's interfaces and rules are left alone."""

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

from nomadpy.faults.network_isolation import own_network
from nomadpy.runtime import libc


def ip(*words: str) -> str:
    """Run `ip` and return its output."""
    return subprocess.run(["ip", *words], check=True, capture_output=True, text=True).stdout


@contextlib.contextmanager
def own_host() -> Iterator[None]:
    """Like `own_network`, with an address and a default route that leads nowhere."""
    with own_network():
        ip("link", "add", "eth0", "up", "type", "bridge")
        ip("address", "add", "192.168.77.2/24", "dev", "eth0")
        ip("route", "add", "default", "dev", "eth0")
        yield


@contextlib.contextmanager
def entered(path: Path) -> Iterator[None]:
    """Move this thread into a network namespace for a while."""
    with open("/proc/thread-self/ns/net") as before, open(path) as target:
        libc.setns(target.fileno(), libc.CLONE_NEWNET)
        try:
            yield
        finally:
            libc.setns(before.fileno(), libc.CLONE_NEWNET)


class Neighbor:
    """A simulated host: a namespace linked to the current one. Closing it removes the link."""

    def __init__(self, path: Path, device: str, local_address: str, remote_address: str) -> None:
        """device: the local interface name. here, there: the local and remote addresses, such as 10.0.0.1/24."""
        self._path = path
        path.touch()
        subprocess.run(["unshare", f"--net={path}", "true"], check=True)
        ip("link", "add", device, "type", "veth", "peer", "name", "eth0", "netns", str(path))
        ip("address", "add", local_address, "dev", device)
        ip("link", "set", device, "up")
        self.run("ip", "address", "add", remote_address, "dev", "eth0")
        self.run("ip", "link", "set", "eth0", "up")

    def run(self, *command: str) -> str:
        """Run a program on the other machine; returns its output. Raises CalledProcessError."""
        words = ["nsenter", f"--net={self._path}", *command]
        return subprocess.run(words, check=True, capture_output=True, text=True, timeout=20).stdout

    def close(self) -> None:
        subprocess.run(["umount", str(self._path)], check=True)
        self._path.unlink()
