"""Check that other hosts can reach this one, and that it can reach the servers."""

import errno
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from nomadpy.agent.servers import discovery
from nomadpy.agent.servers.known_servers import saved_servers
from nomadpy.config.addresses import Service, is_ip, is_loopback, join_host_port, split_host_port
from nomadpy.config.identity.machine import IdentityFiles, quarantine_notice
from nomadpy.config.interfaces import HostNetwork, is_host_local
from nomadpy.config.model import Config
from nomadpy.doctor.findings import Finding
from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.files.data_dir_lock import is_locked

CONNECT_TIMEOUT_S = 5.0


def listening_services(config: Config) -> tuple[Service, ...]:
    """Return what the agent listens for. Clients open no RPC port."""
    return ("http", "rpc") if config.server.enabled else ("http",)


def check_address(host: HostNetwork) -> Finding:
    """Check the address that the agent advertises."""
    service = listening_services(host.config)[-1]
    fix = 'Set `advertise { http = "ADDRESS" rpc = "ADDRESS" }` to an address that other hosts can reach.'
    try:
        address = host.advertise(service)
    except ConfigError as error:
        return Finding("address", "fail", error.message, fix)
    interface = host.interface_of(address)
    if is_loopback(split_host_port(address)[0]):
        return Finding("address", "ok", f"Advertising {address}, for this host only")
    if is_host_local(interface) and interface != host.default_route:
        message = f"Advertising {address} on {interface}, a bridge that other hosts cannot reach"
        return Finding("address", "warn", message, fix)
    where = f"on {interface}" if interface else "(a host name or a NAT address)"
    return Finding("address", "ok", f"Advertising {address} {where}")


def check_ports(host: HostNetwork) -> Finding:
    """Check that the agent can listen on its addresses, unless it is already running."""
    if notice := quarantine_notice(host.config):
        return Finding("ports", "fail", *notice)
    try:
        if is_locked(host.config.data_dir):
            return Finding("ports", "ok", "The agent is running")
        addresses = [
            address
            for service in listening_services(host.config)
            for address in host.listen(service)
            if not address.startswith("unix://")
        ]
    except PermissionError:
        return Finding("ports", "skip", f"Cannot read {host.config.data_dir}", "Run this as root.")
    except ConfigError as error:
        return Finding("ports", "fail", error.message, "Correct bind_addr or the addresses block.")
    for address in addresses:
        name, port = split_host_port(address)
        try:
            family = socket.AF_INET6 if ":" in name else socket.AF_INET
            socket.create_server((name, port), family=family).close()
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                fix = (
                    f"Find the process with `ss -ltnp sport = :{port}`, or change the ports block."
                )
                return Finding("ports", "fail", f"Another process is listening on {address}", fix)
            fix = "Set bind_addr to one of this host's addresses."
            return Finding("ports", "fail", f"Cannot listen on {address}: {error.strerror}", fix)
    return Finding("ports", "ok", f"Available: {', '.join(addresses)}")


def _listed_servers(config: Config) -> list[str]:
    return [
        *config.client.servers,
        *config.client.server_join.retry_join,
        *config.server.server_join.retry_join,
    ]


def server_addresses(config: Config) -> list[tuple[str, int]]:
    """Return the host and RPC port of each configured server, without cloud auto-join entries and former servers."""
    listed = [split_host_port(a) for a in dict.fromkeys(_listed_servers(config)) if "=" not in a]
    if peers := _peer_hosts(config):
        # A server that has joined finds the others through Raft, so a retired address does no harm.
        listed = [(name, port) for name, port in listed if name in peers or not is_ip(name)]
    elif (
        _listed_servers(config)
        and not config.server.enabled
        and (saved := saved_servers(Path(config.client.state_dir)))
    ):
        # So does a client, which remembers the current servers.
        names = [(name, port) for name, port in listed if not is_ip(name)]
        listed = [*names, *map(split_host_port, saved)]
    ports = config.ports
    return [(name, ports.rpc if port in (0, ports.serf) else port) for name, port in listed]


def _peer_hosts(config: Config) -> set[str]:
    try:
        record = IdentityFiles(config).record()
    except OSError, ConfigError:
        return set()
    return {split_host_port(peer)[0] for peer in record.peers} if record else set()


def check_servers(config: Config) -> list[Finding]:
    """Open a TCP connection to each server that the configuration lists. This runs no `retry_join` query."""
    if problems := discovery.problems(config):
        fix = "Correct it, or replace it with an IP address or a DNS name."
        return [Finding("servers", "warn", problem, fix) for problem in problems]
    targets = server_addresses(config)
    if not targets:
        return []
    with ThreadPoolExecutor(8) as pool:
        errors = [error for error in pool.map(_connection_error, targets) if error]
    if not errors:
        return [
            Finding("servers", "ok", f"All configured servers accept connections ({len(targets)})")
        ]
    return [
        Finding(
            "servers",
            "fail" if len(errors) == len(targets) else "warn",
            f"Cannot connect to {'; '.join(errors)}",
            "Check that those servers are running and that their firewalls allow the RPC port. "
            "Remove retired servers from the configuration.",
        )
    ]


def _connection_error(target: tuple[str, int]) -> str:
    try:
        socket.create_connection(target, timeout=CONNECT_TIMEOUT_S).close()
    except OSError as error:
        return f"{join_host_port(*target)}: {error.strerror or error}"
    return ""
