"""What a machine is already, and the start of its agent."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from nomadpy.cli.client import Client, Settings
from nomadpy.cli.cluster import service
from nomadpy.cli.cluster.machine import Machine
from nomadpy.cli.errors import ApiError, CliError
from nomadpy.cli.output import now_ns
from nomadpy.config.interfaces import host_network
from nomadpy.config.load import load
from nomadpy.config.model import Config
from nomadpy.errors import NomadError

START_S = 60.0
PAUSE_S = 0.1


class Member(NamedTuple):
    """A machine that is part of a cluster. address: of its API."""

    machine: Machine
    address: str

    def client(self, token: str = "") -> Client:
        """Asks this machine's agent."""
        settings = Settings(
            address=f"https://{self.address}", ca_cert=str(self.machine.ca), token=token
        )
        return Client(settings, answer_s=15.0)


def member(machine: Machine) -> Member | None:
    """What the machine is by its configuration; None when a command has yet to make it, or did not finish.

    Raises CliError when the configuration cannot be used.
    """
    if not machine.config_file.exists() or machine.first_start.exists():
        return None
    config = _read(machine.config_dir)
    files = (config.tls.ca_file, config.tls.cert_file, config.tls.key_file)
    if not all(file and Path(file).exists() for file in files):
        return None
    if not config.server.enabled and _has_ended(Path(config.tls.cert_file)):
        # No server talks to it any more; with a token it gets another one. Servers renew theirs themselves.
        return None
    found = machine._replace(
        server=config.server.enabled,
        client=config.client.enabled,
        region=config.region,
        data_dir=Path(config.data_dir),
    )
    return Member(found, host_network(config).advertise("http"))


def start(machine: Machine, *, as_service: bool) -> None:
    """Start the agent unless it runs."""
    if as_service:
        service.install(machine)
    elif not service.running(machine):
        service.start_in_background(machine)


def wait_for_leader(node: Member, *, as_service: bool) -> None:
    """Return when the machine's agent knows a leader. Raises CliError that says where its log is."""

    def look() -> bool:
        return bool(node.client().get("/v1/status/leader"))

    where = "journalctl -u nomadpy" if as_service else f"tail {service.log_file(node.machine)}"
    wait_until(look, f"The agent does not answer at https://{node.address}. See why: {where}")


def wait_until(look: Callable[[], bool], failure: str) -> None:
    """Look until it is so. Raises CliError with `failure` and the last reason."""
    deadline, reason = time.monotonic() + START_S, ""  # noqa: TID251 - this process waits for another one
    while True:
        try:
            if look():
                return
        except (CliError, ApiError) as error:
            reason = str(error).partition("\n")[0]
        if time.monotonic() > deadline:  # noqa: TID251
            raise CliError(f"{failure}\n{reason}\nThe same command, repeated, goes on from here.")
        time.sleep(PAUSE_S)  # noqa: TID251


def how_it_runs(machine: Machine, *, as_service: bool) -> str:
    """One line about the agent's process, for people."""
    if as_service:
        return "The agent is the service nomadpy: systemctl status nomadpy"
    return (
        f"The agent runs in the background and logs to {service.log_file(machine)}.\n"
        f"After a restart of the machine: nomadpy agent -config {machine.config_dir}"
    )


def _has_ended(certificate: Path) -> bool:
    from cryptography import x509

    try:
        found = x509.load_pem_x509_certificate(certificate.read_bytes())
    except (ValueError, x509.InvalidVersion):
        return True
    return found.not_valid_after_utc.timestamp() < now_ns() / 1e9


def _read(folder: Path) -> Config:
    try:
        return load([str(folder)], {})
    except NomadError as error:
        raise CliError(f"The configuration in {folder} cannot be used: {error.message}") from error
