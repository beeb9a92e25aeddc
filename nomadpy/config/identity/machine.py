"""Identify this machine, and record the one that a data directory last ran on."""

import hashlib
from pathlib import Path

import msgspec

from nomadpy.config.addresses import is_loopback, join_host_port, split_host_port
from nomadpy.config.interfaces import HostNetwork, usable_address
from nomadpy.config.model import Config
from nomadpy.models.cluster.machines import Machine
from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.files.atomic_file import ensure_file

RECORD_FILE = "machine.json"
QUARANTINE_FILE = "copy-of"
"""Names the machine that has this host's identity. provisioning/host/describe.py reads it too."""
_RANDOM_MAC = "1"


class MachineRecord(msgspec.Struct, frozen=True):
    """servers: the RPC addresses of every known server, which include this one's.

    peers: those in this server's Raft configuration, once it has joined.
    """

    machine: str
    servers: list[str] = []
    peers: list[str] = []


def this_machine(network: HostNetwork) -> Machine:
    """Describe the machine. /etc/machine-id is of no use, because it is on the disk."""
    host, port = split_host_port(network.advertise("http"))
    if is_loopback(host):
        return Machine(join_host_port(host, port), "")
    interface = network.interface_of(join_host_port(host, port))
    if not interface:
        # The advertised address comes from the configuration, which a copy shares.
        interface = network.preferred
        host = usable_address(network.interfaces.get(interface, ())) or host
    device = Path("/sys/class/net", network.default_route or interface)
    is_random = _text(device / "addr_assign_type") == _RANDOM_MAC
    mac = "" if is_random else _text(device / "address")
    firmware_id = _text(Path("/sys/class/dmi/id/product_uuid"))
    hardware = hashlib.sha256(f"{firmware_id} {mac}".encode()).hexdigest()[:16]
    return Machine(join_host_port(host, port), hardware)


class IdentityFiles:
    """They are next to the server's or the client's ID, so that they are retired with it. Methods raise OSError."""

    def __init__(self, config: Config) -> None:
        if config.server.enabled:
            self.directory = Path(config.server.data_dir, "raft")
        else:
            self.directory = Path(config.client.state_dir)
        self.quarantine_file = self.directory / QUARANTINE_FILE
        self._record_file = self.directory / RECORD_FILE

    def record(self) -> MachineRecord | None:
        """Return None before the first start. Raises ConfigError."""
        try:
            return msgspec.json.decode(self._record_file.read_bytes(), type=MachineRecord)
        except FileNotFoundError, NotADirectoryError:
            return None
        except msgspec.DecodeError as error:
            raise ConfigError(
                f"{self._record_file} is damaged: {error}. "
                "Delete it, unless this machine is a copy of a host that is still running"
            ) from error

    def save(self, record: MachineRecord) -> None:
        """Store the record durably."""
        ensure_file(self._record_file, msgspec.json.encode(record), 0o600)

    def holder(self) -> str:
        """Return the machine that this one is known to be a copy of, or ""."""
        return _text(self.quarantine_file)

    def quarantine(self, holder: str) -> None:
        """Record that this machine is a copy. Its data is outdated from now on, even if the holder dies."""
        ensure_file(self.quarantine_file, f"{holder}\n".encode(), 0o600)


def quarantine_notice(config: Config) -> tuple[str, str] | None:
    """Return why this host runs nothing and what to do about it, if it is quarantined."""
    if not (holder := IdentityFiles(config).holder()):
        return None
    return (
        f"This host is quarantined, because it is a copy of the one at {holder.partition('/')[0]}",
        "To make it a new host, run `nomadpy cluster add -node NEW_NAME root@ADDRESS` on your laptop. "
        "Or stop its agent, move its data and configuration directories aside, and run `nomadpy cluster join`.",
    )


def _text(path: Path) -> str:
    try:
        return path.read_text().strip()
    except OSError:
        return ""
