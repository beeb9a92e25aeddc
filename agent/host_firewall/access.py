"""Describe what tasks need from the host firewall, and store it across agent restarts."""

import hashlib
from pathlib import Path

import msgspec

from nomadpy.runtime.files.atomic_file import replace_file

MANAGE = "firewall.manage"
"""The client option that, when "false", leaves the exceptions to the operator."""
STATE_FILE = "firewall.json"
DOCKER_BRIDGE = "docker0"

Port = tuple[str, int]
"""A protocol, "tcp" or "udp", and a port number."""


class Access(msgspec.Struct, frozen=True, kw_only=True):
    """bridges: the agent's own. ports: what tasks may reach on the node.

    published: the ports that serve other hosts. Only the operator opens those; `doctor` reports them.
    tunneled: the range of ports that other nodes reach through the tunnels, as in "20000-32000", or "".
    """

    bridges: tuple[str, ...] = ()
    docker_bridges: tuple[str, ...] = ()
    ports: frozenset[Port] = frozenset()
    published: frozenset[Port] = frozenset()
    tunneled: str = ""

    def numbers(self, protocol: str) -> list[str]:
        """Return the sorted port numbers of one protocol."""
        return [str(number) for kind, number in sorted(self.ports) if kind == protocol]


def owner_id(state_dir: Path) -> str:
    """Return the suffix of an agent's chain names, which keeps agents on one host from replacing each other's rules."""
    return hashlib.sha256(bytes(state_dir.resolve())).hexdigest()[:8]


def load(state_dir: Path) -> Access | None:
    """Return the saved access, or None if there is none. The agent rebuilds a damaged file."""
    try:
        return msgspec.json.decode((state_dir / STATE_FILE).read_bytes(), type=Access)
    except OSError, msgspec.DecodeError:
        return None


def save(state_dir: Path, access: Access) -> None:
    """Replace the saved access atomically. Raises OSError."""
    replace_file(state_dir / STATE_FILE, msgspec.json.encode(access), 0o644, fsync=False)
