"""Keep a test's interfaces, firewall rules and traffic away from the machine's own network."""

import contextlib
import subprocess
from collections.abc import Iterator

from nomadpy.runtime import libc

CURRENT_NETWORK = "/proc/thread-self/ns/net"


@contextlib.contextmanager
def own_network() -> Iterator[None]:
    """Run this thread and its children in a new network namespace with a loopback interface.

    The namespace is removed when its last process exits.
    """
    with open(CURRENT_NETWORK, "rb") as before:
        try:
            libc.unshare(libc.CLONE_NEWNET)
            subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
            yield
        finally:
            libc.setns(before.fileno(), libc.CLONE_NEWNET)
