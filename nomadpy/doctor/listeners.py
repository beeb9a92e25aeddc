"""List this host's sockets that other hosts can connect to. It runs in the agent, and all functions block."""

import contextlib
import ipaddress
import os
import re
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import psutil
from msgspec.structs import replace

from nomadpy.agent.network import task_interfaces
from nomadpy.agent.overlay.host import OverlayError
from nomadpy.agent.overlay.membership import VXLAN, WIREGUARD
from nomadpy.config.integrations.consul import consul_of
from nomadpy.config.model import Config
from nomadpy.doctor.firewall import firewalled_ports
from nomadpy.models.network.addresses import destination_of
from nomadpy.models.network.exposure import EVERY_ADDRESS, HostPorts, HostSocket
from nomadpy.models.network.overlay import VXLAN_PORT, WIREGUARD_PORT
from nomadpy.runtime.network.interface_filter import filtered_addresses
from nomadpy.runtime.printable import one_line

MAX_SOCKETS = 10_000
_ALLOC_ID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")


class _Owner(NamedTuple):
    name: str = ""
    alloc_id: str = ""
    is_proxy: bool = False


def host_ports(config: Config) -> HostPorts:
    """Return the report, without the ports that the agent closes."""
    host = task_interfaces.scan(config.client.bridge_network_name)
    sockets, problems = list(dict.fromkeys(_sockets(config, host))), []
    if len(sockets) > MAX_SOCKETS:
        problems.append(f"Only {MAX_SOCKETS} of its {len(sockets)} listening sockets are listed")
        del sockets[MAX_SOCKETS:]
    blocked: set[tuple[str, int]] = set()
    # A firewall that cannot be read counts as no protection.
    with contextlib.suppress(OverlayError, OSError):
        blocked = firewalled_ports({(row.protocol, row.port) for row in sockets}, host.external)
    client = config.client
    return HostPorts(
        sockets=[
            replace(row, is_firewalled=(row.protocol, row.port) in blocked) for row in sockets
        ],
        maps_every_address=client.bind_wildcard_default_host_network and not client.host_network,
        has_public_address=any(ipaddress.ip_address(ip).is_global for ip in host.external),
        problems=problems,
    )


def _sockets(config: Config, host: task_interfaces.TaskInterfaces) -> Iterator[HostSocket]:
    owners: dict[int | None, _Owner] = {None: _Owner()}
    filtered, uses = filtered_addresses(), _agent_uses(config)
    for entry in psutil.net_connections("inet"):
        is_tcp = entry.type == socket.SOCK_STREAM
        if not entry.laddr or entry.raddr or (is_tcp and entry.status != psutil.CONN_LISTEN):
            continue
        address, port = destination_of(entry.laddr.ip), entry.laddr.port
        if address is None or address.is_loopback or (str(address), port) in filtered:
            continue
        if entry.pid is not None and entry.pid not in owners:
            owners[entry.pid] = _owner(entry.pid, config.client.state_dir)
        owner = owners[entry.pid]
        if owner.is_proxy and str(address) in host.gateways:
            continue
        if not is_tcp and port == VXLAN_PORT and VXLAN in host.names:
            continue
        use, protection = uses.get(port, ("", "")) if entry.pid == os.getpid() else ("", "")
        if not is_tcp and port == WIREGUARD_PORT and WIREGUARD in host.names:
            use, protection = "cluster network", "WireGuard keys"
        yield HostSocket(
            protocol="tcp" if is_tcp else "udp",
            address=EVERY_ADDRESS if address.is_unspecified else str(address),
            port=port,
            process=owner.name,
            alloc_id=owner.alloc_id,
            use=use,
            protection=protection,
            is_proxy=owner.is_proxy,
        )


def _agent_uses(config: Config) -> dict[int, tuple[str, str]]:
    consul = consul_of(config)
    tokens = ["ACL tokens"] if config.acl.enabled else []
    rpc = ("RPC between agents", "mutual TLS" if config.tls.rpc else "")
    return {
        consul.http_port: ("Consul API (consul.bind_addresses)", ""),
        consul.dns_port: ("Consul DNS (consul.bind_addresses)", ""),
        config.ports.serf: rpc,
        config.ports.rpc: rpc,
        config.ports.http: (
            "API and web UI",
            ", ".join((["TLS"] if config.tls.http else []) + tokens),
        ),
    }


def _owner(pid: int, state_dir: str) -> _Owner:
    name = ""
    try:
        process = psutil.Process(pid)
        name = one_line(process.name())
        in_cgroup = _ALLOC_ID.search(Path(f"/proc/{pid}/cgroup").read_text(errors="replace"))
        alloc_id = process.environ().get("NOMAD_ALLOC_ID", in_cgroup[0] if in_cgroup else "")
        directories = tuple(os.path.join(state_dir, part) for part in ("proxy", "ingress"))
        is_proxy = any(word.startswith(directories) for word in (*process.cmdline(), process.cwd()))
    except psutil.Error, OSError:
        return _Owner(name)
    return _Owner(name, "" if is_proxy else alloc_id[:36], is_proxy)
