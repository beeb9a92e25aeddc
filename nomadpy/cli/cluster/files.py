"""Write the files of a machine so that a command that was interrupted can be repeated."""

from __future__ import annotations

import os
import tempfile
from pathlib import Path

from nomadpy.cli.cluster.machine import Machine
from nomadpy.cli.errors import CliError
from nomadpy.config.addresses import is_loopback, split_host_port
from nomadpy.config.interfaces import host_network
from nomadpy.config.load import load
from nomadpy.errors import NomadError
from nomadpy.pki.requests import Names, new_key


def make_folders(machine: Machine) -> None:
    """Folders for configuration and data. Raises CliError when that cannot be."""
    try:
        machine.config_dir.mkdir(mode=0o755, parents=True, exist_ok=True)
        for folder in (machine.data_dir, machine.tls_dir):
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as cause:
        raise CliError(
            f"{cause.filename} cannot be made: {cause.strerror}.\n"
            "Run this as root, or name folders of your own with -data-dir and -config-dir."
        ) from cause


def write(path: Path, content: bytes | str, mode: int = 0o644) -> None:
    """Write a whole file or nothing. It has its final mode from the beginning."""
    data = content.encode() if isinstance(content, str) else content
    aside = path.with_name(f".{path.name}.new")
    try:
        aside.unlink(missing_ok=True)
        descriptor = os.open(aside, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
        with os.fdopen(descriptor, "wb") as file:
            os.fchmod(descriptor, mode)
            file.write(data)
            file.flush()
            os.fsync(descriptor)
        aside.replace(path)
    except OSError as cause:
        raise CliError(f"{path} cannot be written: {cause.strerror}.") from cause


def key_of(machine: Machine) -> bytes:
    """This machine's key, made when there is none yet: a repeated command asks for the same one."""
    if not machine.key.exists():
        write(machine.key, new_key(), 0o600)
    return machine.key.read_bytes()


class Addresses:
    """How this host is reached. http: host:port. names: what its certificate must cover. network: see HostNetwork."""

    def __init__(self, machine: Machine, text: str) -> None:
        """text: the configuration that is about to be written. Raises CliError when it is invalid."""
        own = {machine.config_file, machine.first_start}
        more = [
            str(file)
            for pattern in ("*.hcl", "*.json")
            for file in sorted(machine.config_dir.glob(pattern))
            if file not in own
        ]
        try:
            with tempfile.NamedTemporaryFile("w", suffix=".hcl") as file:
                file.write(text)
                file.flush()
                config = load([file.name, *more], {})
            self.network = host_network(config)
            self.http = self.network.advertise("http")
            rpc = self.network.advertise("rpc")
        except NomadError as error:
            raise CliError(f"The configuration is invalid: {error.message}") from error
        hosts = [split_host_port(address)[0] for address in (self.http, rpc)]
        if not is_loopback(hosts[0]):
            own_addresses = self.network.interfaces.values()
            hosts += [one for found in own_addresses for one in found if not is_loopback(one)]
        hosts = [host.partition("%")[0] for host in dict.fromkeys(hosts)]
        ips = tuple(host for host in dict.fromkeys(hosts) if _is_ip(host) and host != "127.0.0.1")
        names = dict.fromkeys([*(h for h in hosts if not _is_ip(h)), config.name])
        self.names = Names(dns=tuple(filter(_is_name, names)), ips=ips[:MAX_ADDRESSES])


MAX_ADDRESSES = 32


def _is_ip(host: str) -> bool:
    import ipaddress

    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def _is_name(name: str) -> bool:
    return name.isascii() and name != "localhost" and bool(name.replace("-", "").replace(".", ""))
