"""The instructions that an agent sends to a fault process, and the lock that the process holds."""

import fcntl
from collections.abc import Callable
from pathlib import Path
from typing import IO

import msgspec

from nomadpy.models.faults import Family, NodeFault

BEGIN_S = 12.0
"""The timeout for a fault to start. It is shorter than the RPC timeout between servers."""
ANSWERED_S = 0.5
"""Time for the agent to send its response before the fault affects its process, network or disk."""
BEGUN = b"begun\n"
"""The status line for a fault that has started. Any other line is an error message."""

Measure = Callable[[], int]
"""Returns a fault's effect so far, in the unit of its kind."""


class AgentProcess(msgspec.Struct, frozen=True, kw_only=True):
    """How the agent was started. `command` is empty if it cannot be restarted, and `supervised` means that systemd restarts it."""

    pid: int
    lock_file: str
    command: list[str]
    folder: str
    supervised: bool = False


class Contact(msgspec.Struct, frozen=True, kw_only=True):
    """How to reach the servers. `tls_files` are the CA, certificate and key, or empty without TLS."""

    servers: list[str]
    region: str
    tls_files: list[str] = []


class Link(msgspec.Struct, frozen=True, kw_only=True):
    """Identifies the node's packets, by interface or else by loopback address."""

    address: str = ""
    interface: str = ""
    http_port: int = 0


class Order(msgspec.Struct, frozen=True, kw_only=True):
    """A fault to inject. `amount` is its numeric size, and `link` is set only for network faults.

    `begin_by` is a monotonic deadline. After it, the caller has given up, so the fault must not start.
    """

    fault: NodeFault
    amount: float
    begin_by: float
    data_dir: str
    agent: AgentProcess
    contact: Contact
    link: Link = Link()


def lock_path(data_dir: str, family: Family) -> Path:
    """Return the file that an active fault of this family keeps locked."""
    return Path(data_dir) / f"fault-{family}.lock"


def try_lock(data_dir: str, family: Family) -> IO[bytes] | None:
    """Lock the family until the file is closed, or return None if a fault holds the lock. It survives agent restarts."""
    path = lock_path(data_dir, family)
    path.touch(mode=0o600)
    file = path.open("ab")
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        file.close()
        return None
    return file
