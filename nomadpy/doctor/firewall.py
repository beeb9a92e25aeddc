"""Find host firewall rules that block the agent's ports.

Rules are read, not evaluated: a port counts as blocked when incoming traffic is dropped by default and no rule accepts the
port, a whole source network or an external interface. Firewalls outside the host are invisible from here.
"""

from __future__ import annotations

import os
import re
import shutil
import socket
import subprocess

from nomadpy.agent.network.plugins import search_path
from nomadpy.agent.overlay.membership import VXLAN, WIREGUARD
from nomadpy.config.addresses import is_loopback, split_host_port
from nomadpy.config.interfaces import HostNetwork
from nomadpy.doctor.findings import Finding
from nomadpy.doctor.network import listening_services
from nomadpy.models.network.overlay import VXLAN_PORT, WIREGUARD_PORT
from nomadpy.runtime.errors import ConfigError

COMMAND_TIMEOUT_S = 20.0
_TUNNEL_PORTS = {WIREGUARD: WIREGUARD_PORT, VXLAN: VXLAN_PORT}

_IPTABLES_DROPS = re.compile(r"^(:INPUT DROP|-A INPUT -j (DROP|REJECT))\b", re.MULTILINE)
_IPTABLES_PORTS = r" .*--dports? ([\d,:]+) .*-j ACCEPT"
_IPTABLES_TRUSTED = re.compile(
    r"^-A \S+ (-s (?!127\.)\S+ |-i (?!lo )\S+ )+-j ACCEPT$", re.MULTILINE
)
_NFT_INPUT_CHAIN = re.compile(r"hook input [^}]*?policy (\w+);(.*?)^\t}", re.MULTILINE | re.DOTALL)
_NFT_CATCH_ALL = re.compile(r"^\s*(counter packets \d+ bytes \d+ )?(drop|reject)\b", re.MULTILINE)
_NFT_PORTS = r" dport ([\d-]+|\{[^}]*\}).*\baccept\b"
_NFT_TRUSTED = re.compile(
    r'^\s*(ip6? saddr (?!127\.|::1)(\{[^}]*\}|\S+) |iif(name)? (?!"lo")\S+ )+(counter packets \d+ bytes \d+ )?accept$',
    re.MULTILINE,
)


def check_firewall(host: HostNetwork) -> Finding:
    """Check the nftables and iptables rules of this host."""
    try:
        addresses = [
            split_host_port(address)
            for service in listening_services(host.config)
            for address in host.listen(service)
            if not address.startswith("unix://")
        ]
    except ConfigError as error:
        return Finding("firewall", "skip", error.message, "Correct the listen address.")
    ports = {port for name, port in addresses if not is_loopback(name)}
    if not ports:
        return Finding("firewall", "ok", "The agent listens on loopback only")
    if os.geteuid() != 0:
        return Finding("firewall", "skip", "Cannot read the firewall rules", "Run this as root.")
    try:
        nftables, iptables = (
            _output("nft", "list", "ruleset"),
            _output("iptables-save", "-t", "filter"),
        )
    except (OSError, subprocess.SubprocessError) as error:
        fix = f"Make sure that these TCP ports are open: {_listed(ports)}."
        return Finding("firewall", "skip", f"Cannot read the firewall rules: {error}", fix)
    if nftables is None and iptables is None:
        return Finding("firewall", "ok", "Neither nftables nor iptables is installed")
    finding = _check_ports(nftables or "", iptables or "", ports, "tcp")
    tunnels = {_TUNNEL_PORTS[name] for _, name in socket.if_nameindex() if name in _TUNNEL_PORTS}
    if finding.is_problem or not tunnels:
        return finding
    for_tunnels = _check_ports(nftables or "", iptables or "", tunnels, "udp")
    return for_tunnels if for_tunnels.is_problem else finding


def _check_ports(nftables: str, iptables: str, ports: set[int], protocol: str) -> Finding:
    by_iptables = blocked_by_iptables(iptables, ports, protocol)
    blocked = by_iptables | blocked_by_nftables(nftables, ports, protocol)
    if not blocked:
        return Finding(
            "firewall", "ok", f"No rule found that blocks {protocol.upper()} {_listed(ports)}"
        )
    rules = f"{iptables}{nftables}"
    if "ufw-" in rules:
        commands = [f"ufw allow {port}/{protocol}" for port in sorted(blocked)]
    elif "firewalld" in rules:
        commands = [
            f"firewall-cmd --permanent --add-port={port}/{protocol}" for port in sorted(blocked)
        ]
        commands.append("firewall-cmd --reload")
    elif by_iptables:
        commands = [
            f"iptables -I INPUT -p {protocol} --dport {port} -j ACCEPT" for port in sorted(blocked)
        ]
    else:
        commands = [
            f"nft insert rule inet filter input {protocol} dport {{ {_listed(blocked)} }} accept"
        ]
    return Finding(
        "firewall",
        "warn",
        f"The firewall drops incoming connections, and no rule allows {protocol.upper()} {_listed(blocked)}",
        f"Allow the other hosts of the cluster, for example with `{'; '.join(commands)}`.",
    )


def blocked_by_iptables(rules: str, ports: set[int], protocol: str = "tcp") -> set[int]:
    """Return the ports that the output of `iptables-save -t filter` leaves closed."""
    rules = re.sub(
        r"^-A (OUTPUT|\S*(FORWARD|forward|output|DOCKER|CNI|NOMAD)\S*) .*$",
        "",
        rules,
        flags=re.MULTILINE,
    )
    if not _IPTABLES_DROPS.search(rules) or _IPTABLES_TRUSTED.search(rules):
        return set()
    return _not_listed(ports, re.findall(f"-p {protocol}{_IPTABLES_PORTS}", rules))


def blocked_by_nftables(rules: str, ports: set[int], protocol: str = "tcp") -> set[int]:
    """Return the ports that the output of `nft list ruleset` leaves closed."""
    blocked: set[int] = set()
    # A packet must pass every table, so an accept rule counts only in its own.
    for table in re.split(r"^(?=table )", rules, flags=re.MULTILINE):
        if table.startswith(("table ip filter ", "table ip6 filter ")) and "chain INPUT" in table:
            continue  # These are the rules of iptables-nft.
        for policy, body in _NFT_INPUT_CHAIN.findall(table):
            if (policy == "drop" or _NFT_CATCH_ALL.search(body)) and not _NFT_TRUSTED.search(body):
                blocked |= _not_listed(ports, re.findall(f"(?:{protocol}|th){_NFT_PORTS}", table))
    return blocked


def _not_listed(ports: set[int], port_lists: list[str]) -> set[int]:
    ranges = [
        range(int(low), int(high or low) + 1)
        for text in port_lists
        for low, high in re.findall(r"(\d+)(?:[:-](\d+))?", text)
    ]
    return {port for port in ports if not any(port in allowed for allowed in ranges)}


def _listed(ports: set[int]) -> str:
    return ", ".join(map(str, sorted(ports)))


def _output(program: str, *arguments: str) -> str | None:
    """Return a program's output, or None if it is not installed."""
    if (found := shutil.which(program, path=search_path(""))) is None:
        return None
    return subprocess.run(
        [found, *arguments], capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=True
    ).stdout
