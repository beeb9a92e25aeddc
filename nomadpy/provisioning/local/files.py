"""Write a host's files atomically, so that an interrupted command can be rerun."""

import contextlib
from pathlib import Path

from nomadpy.api_client.errors import CliError
from nomadpy.config.interfaces import host_network
from nomadpy.config.load import load
from nomadpy.config.validation import check_tls
from nomadpy.pki.requests import Names, new_key
from nomadpy.provisioning.local.machine import Machine
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.files.atomic_file import replace_file, sync_path
from nomadpy.runtime.files.presence import exists


def make_folders(machine: Machine) -> None:
    """Create the configuration and data directories. Raises CliError."""
    try:
        machine.config_dir.mkdir(mode=0o755, parents=True, exist_ok=True)
        for directory in (machine.data_dir, machine.tls_dir):
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        for directory in (machine.config_dir, machine.data_dir, machine.tls_dir):
            _sync_parent(directory)
    except OSError as cause:
        raise CliError(
            f"Cannot create {cause.filename}: {cause.strerror}.\n"
            "Run this command as root, or choose other directories with -data-dir and -config-dir."
        ) from cause


def write(path: Path, content: bytes | str, mode: int = 0o644) -> None:
    """Replace a file atomically. It has its final permissions from the start. Raises CliError."""
    data = content.encode() if isinstance(content, str) else content
    try:
        replace_file(path, data, mode)
    except OSError as cause:
        raise CliError(f"Cannot write {path}: {cause.strerror}.") from cause


def _sync_parent(path: Path) -> None:
    """Make a new directory entry survive a power failure, unless this user cannot open its directory."""
    with contextlib.suppress(PermissionError):
        sync_path(path.parent)


def key_of(machine: Machine) -> bytes:
    """Return the host's private key, creating it on first use. A rerun reuses it, so it counts as one use of a token."""
    return private_key(machine.key)


def private_key(path: Path) -> bytes:
    """Return the private key in `path`, creating it if it does not exist."""
    if not exists(path):
        write(path, new_key(), 0o600)
    return path.read_bytes()


class Addresses:
    """How other hosts will reach this one.

    config: the agent's full configuration. http: the advertised host:port. names: what the certificate must cover.
    """

    def __init__(self, machine: Machine, text: str) -> None:
        """text: the contents that `machine.config_file` is about to get. Raises CliError if the result is invalid."""
        try:
            self.config = load([str(machine.config_dir)], {}, planned={machine.config_file: text})
            check_tls(self.config)
            self.network = host_network(self.config)
            self.http = self.network.advertise("http")
            self.names = Names(*self.network.certificate_names())
        except NomadError as error:
            raise CliError(f"The configuration is invalid: {error.message}") from error
