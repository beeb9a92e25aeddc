"""Inspect a host's existing membership, start its agent, and wait until it is ready."""

import json
import socket
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

lazy from cryptography import x509

from nomadpy.api_client.client import Client, Settings
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.monitoring.polling import poll
from nomadpy.api_client.progress import Listener, log_event
from nomadpy.config.addresses import is_any, join_host_port, split_host_port
from nomadpy.config.interfaces import SERVICES, host_network
from nomadpy.config.load import load
from nomadpy.config.model import Config
from nomadpy.models.cluster.joining import REJECTED
from nomadpy.provisioning.local import service
from nomadpy.provisioning.local.machine import Machine
from nomadpy.provisioning.local.plan import as_configured
from nomadpy.provisioning.progress import Progress
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.error_text import without_errno
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.files.presence import exists

START_S = 60.0
PAUSE_S = 0.05
_CONNECT_S = 10.0
_RERUN = "Fix the problem and rerun this command. It resumes where it stopped."


class FatalError(CliError):
    """A failure that retrying will not fix."""


class Member(NamedTuple):
    """A host that belongs to a cluster. address: its advertised HTTP address."""

    machine: Machine
    address: str
    config: Config | None = None

    @property
    def ca_file(self) -> Path:
        """The CA certificates that the agent trusts."""
        return Path(self.config.tls.ca_file) if self.config else self.machine.ca

    def client(self, token: str = "", listener: Listener = log_event) -> Client:
        """Return an API client for the local agent."""
        settings = Settings(
            address=f"https://{self.address}", ca_cert=str(self.ca_file), token=token
        )
        if self.config is not None:
            # The advertised address may be behind NAT, or too new to be in the certificate.
            settings = settings._replace(
                address=f"https://{_local_address(self.config) or self.address}",
                server_name=f"{self.machine.role}.{self.machine.region}.nomad",
            )
            if (tls := self.config.tls).verify_https_client:
                settings = settings._replace(client_cert=tls.cert_file, client_key=tls.key_file)
        return Client(settings, answer_s=15.0, listener=listener)

    def wait_until_started(self, process: service.AgentProcess) -> None:
        """Return once the agent serves its API, with or without a leader. Raises CliError."""

        def responds() -> bool:
            _check_alive(process)
            return bool(self.client().raw("GET", "/v1/agent/health").status)

        wait_until(responds, f"The agent is not responding. See {service.log_file(self.machine)}.")


def member(machine: Machine) -> Member | None:
    """Return the host as its configuration describes it, or None if it has no usable certificate or setup is unfinished.

    Raises CliError if the configuration is invalid.
    """
    if not exists(machine.config_file) or exists(machine.first_start):
        return None
    config = _read(machine.config_dir)
    files = (config.tls.ca_file, config.tls.cert_file, config.tls.key_file)
    if not all(file and exists(file) for file in files):
        return None
    if not config.server.enabled and _has_expired(Path(config.tls.cert_file)):
        # Only a join token gets a client a new certificate. Servers sign their own.
        return None
    return Member(as_configured(machine, config), host_network(config).advertise("http"), config)


def raft_dir(config: Config) -> Path:
    """Return the directory of a server's Raft log."""
    return Path(config.server.data_dir, "raft")


def start(machine: Machine, *, as_service: bool) -> service.AgentProcess | None:
    """Start the agent unless it is running. Returns the process if one was started in the background."""
    if as_service:
        service.install(machine)
    elif not service.running(machine):
        return service.start_in_background(machine)
    return None


def wait_for_leader(
    node: Member,
    *,
    as_service: bool,
    process: service.AgentProcess | None = None,
    timeout_s: float = START_S,
) -> None:
    """Return once the agent's server knows a leader and its client is registered.

    Raises CliError on timeout, and immediately if `process` exits or the servers reject the node.
    """
    logs = "`journalctl -u nomadpy`" if as_service else str(service.log_file(node.machine))

    def is_ready() -> bool:
        if process is not None:
            _check_alive(process)
        client = node.client()
        response = client.raw("GET", "/v1/agent/health", query={"registered": "true"})
        if response.status == 200:
            return True
        try:
            problems = [
                role["message"] for role in json.loads(response.body).values() if not role["ok"]
            ]
        except ValueError:
            raise client.failed(response, "checking the agent's health") from None
        for problem in problems:
            if problem.startswith(REJECTED):
                raise FatalError(
                    f"The servers rejected this node: {problem.removeprefix(REJECTED)}\n"
                    f"The agent keeps retrying; see {logs}. {_RERUN}"
                )
        raise CliError("; ".join(problems))

    failure = (
        f"The agent at https://{node.address} is not ready. See {logs}.\n"
        f"If this host has a firewall, `nomadpy doctor -config {node.machine.config_dir}` lists the ports to open."
    )
    wait_until(is_ready, failure, timeout_s)
    _check_advertised(node)


def _check_advertised(node: Member) -> None:
    """Connect as other hosts will. Only they can test an address that reaches this host through NAT."""
    if node.config is None:
        return
    network = host_network(node.config)
    # Nothing connects to a client, so its API may listen on loopback only.
    for name in SERVICES if node.config.server.enabled else ():
        address = network.advertise(name)
        if not network.interface_of(address):
            continue
        try:
            socket.create_connection(split_host_port(address), _CONNECT_S).close()
        except OSError as error:
            raise CliError(
                f"The agent is running, but does not respond at {address}, which it advertises: {without_errno(error)}.\n"
                f"Check bind_addr and the addresses and advertise blocks in {node.machine.config_dir}. {_RERUN}"
            ) from error


def wait_until(look: Callable[[], bool], failure: str, timeout_s: float = START_S) -> None:
    """Poll `look` until it returns True. On timeout, raises CliError with `failure` and the last error."""
    reason = ""
    for _ in poll(timeout_s, PAUSE_S):
        try:
            if look():
                return
        except FatalError:
            raise
        except CliError as error:
            reason = str(error).partition("\n")[0]
    raise CliError(f"{failure}\nLast error: {reason}\n{_RERUN}")


def how_it_runs(machine: Machine, *, as_service: bool) -> str:
    """Return a message that tells the user where the agent runs."""
    if as_service:
        return "The agent runs as a systemd service: systemctl status nomadpy"
    return (
        f"The agent runs in the background and logs to {service.log_file(machine)}.\n"
        f"After a reboot, start it with: nomadpy agent -config {machine.config_dir}"
    )


def report_membership(node: Member, which: str, changes: Sequence[str], progress: Progress) -> None:
    """Report the result of a rerun on a working member. which: "a" or "this"."""
    progress.report(
        f"This host is already a {node.machine.what} in {which} cluster: https://{node.address}\n"
        + (" ".join(changes) or "Nothing was changed.")
    )


def _check_alive(process: service.AgentProcess) -> None:
    if failure := process.failure():
        raise FatalError(f"{failure}\n{_RERUN}")


def _local_address(config: Config) -> str:
    for address in host_network(config).listen("http"):
        if not address.startswith("unix://"):
            host, port = split_host_port(address)
            loopback = "::1" if ":" in host else "127.0.0.1"
            return join_host_port(loopback if is_any(host) else host, port)
    return ""


def _has_expired(certificate: Path) -> bool:
    try:
        parsed = x509.load_pem_x509_certificate(certificate.read_bytes())
    except ValueError, x509.InvalidVersion:
        return True
    return parsed.not_valid_after_utc.timestamp() < SystemClock.now_ns() / 1e9


def _read(directory: Path) -> Config:
    try:
        return load([str(directory)], {})
    except NomadError as error:
        raise CliError(f"The configuration in {directory} is invalid: {error.message}") from error
