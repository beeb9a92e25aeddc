"""Find host firewall rules that block the agent's ports, and suggest the commands that open them.

Rules are read, not evaluated: a port counts as blocked when incoming traffic is dropped by default and no rule accepts the
port, a whole source network or an external interface. One of the cluster's ports also counts as blocked when a rule denies it
to everyone before any accepts it. connectivity.py sends real packets.
"""

import ipaddress
import os
import re
import socket
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path

import psutil

from nomadpy.agent.host_firewall import access, firewalld
from nomadpy.agent.host_firewall.ruleset import Ruleset
from nomadpy.agent.ingress.settings import OFF, ingress_settings
from nomadpy.agent.overlay.host import OverlayError, run, wireguard_obstacle
from nomadpy.agent.overlay.membership import VXLAN, WIREGUARD
from nomadpy.agent.proxy.listen_addresses import WEB_PORT, port_of
from nomadpy.config import client_options
from nomadpy.config.addresses import is_loopback, split_host_port
from nomadpy.config.interfaces import HostNetwork
from nomadpy.config.model import Config
from nomadpy.doctor import firewall_commands
from nomadpy.doctor.findings import Finding
from nomadpy.doctor.firewall_commands import PortRange
from nomadpy.doctor.network import listening_services
from nomadpy.models.network.overlay import VXLAN_PORT, WIREGUARD_PORT
from nomadpy.runtime.error_text import without_errno
from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.files.data_dir_lock import is_locked

__all__ = ["blocked_by_iptables", "blocked_by_nftables", "check_firewall"]

COMMAND_TIMEOUT_S = 20.0
TUNNEL_PORTS = {WIREGUARD: WIREGUARD_PORT, VXLAN: VXLAN_PORT}
_PLACEHOLDER = "NODE_ADDRESS"

_LOCAL_RULES = re.compile(
    r'^.*(nomadpy-|(-i |iif(name)? ")(lo|docker0|nomad|nomadpy0|virbr\d+)[ "]).*$', re.MULTILINE
)
"""Rules that admit nothing from other hosts, including the agent's own exceptions."""
_TRACKED_ONLY = re.compile(
    r"^(?!.*untracked).*(ct state|--ctstate|--state) [^!\n]*\bnew\b.*$",
    re.MULTILINE | re.IGNORECASE,
)
"""Rules that VXLAN's packets never match, because they skip connection tracking."""
_IPTABLES_DROPS = re.compile(r"^((:|-P )INPUT DROP|-A INPUT -j (DROP|REJECT))\b", re.MULTILINE)
_IPTABLES_PORTS = r" .*--dports? ([\d,:]+) .*-j ACCEPT"
_IPTABLES_TRUSTED = re.compile(
    r"^-A \S+ (-s (?!127\.)\S+ |-i (?!lo )\S+ )+-j ACCEPT$", re.MULTILINE
)
_IPTABLES_DENIED = re.compile(
    r"^-A (?:INPUT|ufw6?-user-input) -p (\w+) -m \w+ --dports? ([\d,:]+) -j (?:DROP|REJECT)\b",
    re.MULTILINE,
)
_NFT_DENIED = re.compile(
    r"^\s*(tcp|udp) dport ([\d-]+|\{[^}]*\}) (?:counter packets \d+ bytes \d+ )?(?:drop|reject)\b",
    re.MULTILINE,
)
_NFT_INPUT_CHAIN = re.compile(r"hook input [^}]*?policy (\w+);(.*?)^\t}", re.MULTILINE | re.DOTALL)
_NFT_CATCH_ALL = re.compile(r"^\s*(counter packets \d+ bytes \d+ )?(drop|reject)\b", re.MULTILINE)
_ACCEPTS_VRRP = re.compile(r"(-p|protocol|l4proto) (vrrp|112)\b.*\b(ACCEPT|accept)\b")
_NFT_PORTS = r" dport ([\d-]+|\{[^}]*\}).*\baccept\b"
_NFT_TRUSTED = re.compile(
    r'^\s*(ip6? saddr (?!127\.|::1)(\{[^}]*\}|\S+) |iif(name)? (?!"lo")\S+ )+(counter packets \d+ bytes \d+ )?accept$',
    re.MULTILINE,
)


def check_firewall(host: HostNetwork) -> Finding:
    """Return the first problem with this host's firewall, or else a passing finding."""
    findings = firewall_findings(host)
    return next((finding for finding in findings if finding.is_problem), findings[0])


def firewall_findings(host: HostNetwork) -> list[Finding]:
    """Check the cluster's ports, and on a client also the tasks' ports and the agent's exceptions for tasks."""
    try:
        addresses = [
            split_host_port(address)
            for service in listening_services(host.config)
            for address in host.listen(service)
            if not address.startswith("unix://")
        ]
        ports = {("tcp", port) for name, port in addresses if not is_loopback(name)}
        local_only = Finding("firewall", "ok", "The agent listens on loopback only")
        if os.geteuid() != 0:
            message = "Cannot read the firewall rules"
            return [
                Finding("firewall", "skip", message, "Run this as root.") if ports else local_only
            ]
        ruleset = Ruleset()
        findings = _check_incoming(host, ruleset, ports) if ports else [local_only]
        return [*findings, *_check_exceptions(host.config, ruleset)]
    except (ConfigError, ValueError) as error:
        return [Finding("firewall", "skip", str(error), "Correct the configuration.")]
    except (OverlayError, OSError) as error:
        fix = "Open the ports listed in docs/how-to/operations.md."
        return [
            Finding(
                "firewall", "skip", f"Cannot read the firewall rules: {without_errno(error)}", fix
            )
        ]


def firewalled_ports(ports: set[access.Port], addresses: Sequence[str]) -> set[access.Port]:
    """Return the ports that the firewall blocks at all of these local addresses. Raises OverlayError or OSError."""
    if not ports or not addresses or os.geteuid() != 0:
        return set()
    ruleset = Ruleset()
    for interface, entries in psutil.net_if_addrs().items():
        for address in {entry.address for entry in entries} & {*addresses}:
            rules = _IncomingRules(ruleset, interface, address)
            ports = {port for port in ports if rules.check(_ranges([port]), "")}
    return ports


def _check_incoming(
    host: HostNetwork, ruleset: Ruleset, agent_ports: set[access.Port]
) -> list[Finding]:
    config, client = host.config, host.config.client
    advertised = host.advertise(listening_services(config)[-1])
    address = split_host_port(advertised)[0]
    rules = _IncomingRules(ruleset, host.interface_of(advertised) or host.default_route, address)
    cluster = _ranges(agent_ports | _client_ports(config))
    passed = Finding("firewall", "ok", f"No rule found that blocks {_describe(cluster)}")
    source = _private_subnet(address) or _PLACEHOLDER
    senders = f"another node at {source}" if source == _PLACEHOLDER else f"nodes in {source}"
    # VXLAN is the only one of these protocols without authentication.
    vxlan = PortRange("udp", VXLAN_PORT, VXLAN_PORT)
    findings = rules.check(
        [port for port in cluster if port != vxlan], "To let other agents and API users connect"
    )
    if vxlan in cluster:
        findings += rules.check([vxlan._replace(source=source)], f"To accept VXLAN from {senders}")
    findings = findings or _check_denials(ruleset, address, cluster) or [passed]
    if client.enabled:
        dynamic = [
            PortRange(protocol, client.min_dynamic_port, client.max_dynamic_port, source)
            for protocol in ("tcp", "udp")
        ]
        findings += rules.check(dynamic, f"To let {senders} reach this node's tasks", mapped=True)
        findings += rules.check(
            _ranges(_public_ports(config)),
            "To serve the ingress and published services from this node",
        )
        if ingress_settings(client.options).floating_ip:
            findings += rules.check_vrrp(source)
    return findings


def _check_denials(ruleset: Ruleset, address: str, ports: Sequence[PortRange]) -> list[Finding]:
    """Find the rules that deny a port by its number, which also work in a firewall that accepts by default."""
    other_family = _other_family(address)
    listings = [
        (table.name, _IPTABLES_DENIED, _iptables_input(table.listing))
        for table in ruleset.iptables
        if not table.name.startswith(other_family)
    ]
    for table in ruleset.nftables:
        chains = [chain.name for chain in table.base_chains if chain.hook == "input"]
        if chains and not table.name.startswith(other_family) and "nomadpy" not in table.name:
            listing = run("nft", "list", "table", *table.name.split())
            name = f"nftables table {table.name}"
            listings += [(name, _NFT_DENIED, _nftables_rules(listing, chain)) for chain in chains]
    findings = []
    for name, pattern, text in listings:
        denied: set[PortRange] = set()
        for rule in pattern.finditer(text):
            earlier = text[: rule.start()]
            if not (_IPTABLES_TRUSTED.search(earlier) or _NFT_TRUSTED.search(earlier)):
                denied.update(
                    port
                    for port in ports
                    if port.protocol == rule[1]
                    and not _not_listed({port.first}, [rule[2]])
                    and not _is_accepted(port, earlier)
                )
        if denied:
            fix = "Delete that rule, or put one before it that accepts the cluster's hosts."
            message = f"A rule in {name} denies {_describe(denied)}"
            findings.append(Finding("firewall", "warn", message, fix))
    return findings


def _other_family(address: str) -> tuple[str, ...]:
    """Return the prefixes of the tables that do not see this address's packets."""
    return ("iptables", "ip ") if ":" in address else ("ip6",)


def _client_ports(config: Config) -> set[access.Port]:
    """Return the ports that other clients connect to. Until the agent runs, its tunnel is inferred from the kernel."""
    if not config.client.enabled:
        return set()
    if is_locked(config.data_dir):
        names = [name for _, name in socket.if_nameindex()]
    else:
        names = [VXLAN if wireguard_obstacle() else WIREGUARD]
    tunnels = {("udp", port) for name, port in TUNNEL_PORTS.items() if name in names}
    return {("tcp", port_of(config.client.options)), *tunnels}


def _public_ports(config: Config) -> Iterable[access.Port]:
    """Return the ports that jobs have published, or the ingress ports if that is not known yet."""
    if saved := access.load(Path(config.client.state_dir)):
        return saved.published
    ingress = ingress_settings(config.client.options)
    ports = (ingress.http_port, port_of(config.client.options, WEB_PORT))
    return [("tcp", port) for port in ports if ingress.program != OFF]


def _private_subnet(address: str) -> str:
    """Return the subnet of a local address, or "" if it may include untrusted hosts or has no other hosts."""
    for entries in psutil.net_if_addrs().values():
        for entry in entries:
            if entry.address == address and entry.netmask:
                length = int(ipaddress.ip_address(entry.netmask)).bit_count()
                subnet = ipaddress.ip_network((address, length), strict=False)
                return str(subnet) if subnet.is_private and subnet.num_addresses > 1 else ""
    return ""


def _check_exceptions(config: Config, ruleset: Ruleset) -> Iterator[Finding]:
    state_dir = Path(config.client.state_dir)
    if not config.client.enabled or not client_options.MANAGE_FIREWALL.read(config.client.options):
        return
    saved = access.load(state_dir)
    if saved and (
        stale := [name for name, _ in ruleset.changes(access.owner_id(state_dir), saved)]
    ):
        message = (
            f"The agent's rules for task traffic are missing or outdated in {', '.join(stale)}"
        )
        fix = 'Start the agent, which restores them. If it is running, search its log for "host firewall".'
        yield Finding("firewall", "warn", message, fix)


class _IncomingRules:
    """The rules that other hosts' packets must pass to reach one address."""

    def __init__(self, ruleset: Ruleset, interface: str, address: str) -> None:
        # Each filter has the text of its accept rules, and builds the commands that add more.
        self._filters: list[tuple[str, Callable[[Sequence[PortRange]], list[str]]]] = []
        self._closed_to_mapped_ports: list[tuple[str, str]] = []
        other_family = _other_family(address)
        for table in ruleset.iptables:
            text = _iptables_input(table.listing)
            if table.name.startswith(other_family) or _IPTABLES_TRUSTED.search(text):
                continue
            is_ufw = re.search(r"-j ufw6?-user-input", text)
            # Some of ufw's chains end in DROP even when it allows incoming traffic.
            if _IPTABLES_DROPS.search(text) if is_ufw else table.denying_chains("input"):
                self._filters.append(
                    (
                        text,
                        firewall_commands.ufw
                        if is_ufw
                        else partial(firewall_commands.iptables, table.name),
                    )
                )
        for table in ruleset.nftables:
            if table.name.startswith(other_family) or not table.denying_chains():
                continue
            listing = run("nft", "list", "table", *table.name.split())
            for chain in table.denying_chains():
                text = _nftables_rules(listing, chain.name)
                if _NFT_TRUSTED.search(text):
                    continue
                if chain.hook == "input":
                    self._filters.append(
                        (text, partial(_nftables_commands, table.name, chain.name))
                    )
                elif not re.search(r"ct status dnat .*accept", text):
                    self._closed_to_mapped_ports.append((table.name, chain.name))
        if ruleset.firewalld:
            self._add_firewalld(ruleset, interface, address)

    def _add_firewalld(self, ruleset: Ruleset, interface: str, address: str) -> None:
        zone = firewalld.zone_of(interface, address)
        if "target: ACCEPT" in run(firewalld.PROGRAM, f"--zone={zone}", "--list-all"):
            return
        # The kernel's rules have the ports of services and rich rules in one form.
        if any(table.name == "inet firewalld" for table in ruleset.firewalld):
            text = _nftables_rules(
                run("nft", "list", "table", "inet", "firewalld"), f"filter_IN_{zone}"
            )
        else:
            text = "\n".join(
                re.findall(rf"-A IN_{re.escape(zone)}_.*", ruleset.firewalld[0].listing)
            )
        if not _NFT_TRUSTED.search(text) and not _IPTABLES_TRUSTED.search(text):
            self._filters.append((text, partial(firewall_commands.firewalld, zone)))

    def check(
        self, ports: Sequence[PortRange], purpose: str, *, mapped: bool = False
    ) -> list[Finding]:
        """Return a warning if any port is blocked. mapped: whether the ports may also be forwarded to containers."""
        blocked: set[PortRange] = set()
        commands: list[str] = []
        for text, build_commands in self._filters:
            if closed := [port for port in ports if not _is_accepted(port, text)]:
                blocked.update(closed)
                commands += build_commands(closed)
        for table, chain in self._closed_to_mapped_ports if mapped else ():
            blocked.update(ports)
            match = f"{firewall_commands.nftables_source(ports[0].source)}ct status dnat"
            commands += firewall_commands.nftables(table, chain, [match])
        if not blocked:
            return []
        message = (
            f"The firewall drops incoming connections, and no rule allows {_describe(blocked)}"
        )
        fix = f"{purpose}, run as root: `{'; '.join(commands)}`"
        if not firewall_commands.are_permanent(commands):
            fix += ". Also add the rules to the firewall's saved configuration."
        return [Finding("firewall", "warn", message, fix)]

    def check_vrrp(self, source: str) -> list[Finding]:
        """Return a warning if the other holders of a floating IP cannot announce themselves to this node."""
        closed = [build for text, build in self._filters if not _ACCEPTS_VRRP.search(text)]
        if not closed:
            return []
        message = "The firewall drops VRRP, so several nodes can hold the floating IP at once"
        fix = f"Allow IP protocol 112 from {source}"
        if firewall_commands.ufw in closed:
            fix += f", as root: `ufw allow proto vrrp from {source}`"
        return [Finding("firewall", "warn", message, fix)]


def _nftables_commands(table: str, chain: str, ports: Sequence[PortRange]) -> list[str]:
    return firewall_commands.nftables(table, chain, firewall_commands.nftables_matches(ports))


def _nftables_rules(listing: str, chain: str) -> str:
    """Return the rules of a chain and of those that it leads to, with named sets expanded."""
    blocks = re.findall(r"^\t(chain|set) (\S+) \{(.*?)^\t\}", listing, re.MULTILINE | re.DOTALL)
    bodies = {name: _LOCAL_RULES.sub("", body) for kind, name, body in blocks if kind == "chain"}
    text, pending = "", [chain]
    while pending:
        body = bodies.pop(pending.pop(), "")
        pending += re.findall(r"\b(?:jump|goto) ([^\s,]+)", body)
        text += body
    sets = {
        f"@{name}": " ".join(elements[1].split())
        for _, name, body in blocks
        if (elements := re.search(r"elements = (\{[^}]*\})", body))
    }
    return re.sub(
        r"@\S+", lambda name: sets.get(name[0], name[0]), re.sub(r' comment ".*"', "", text)
    )


def _iptables_input(rules: str) -> str:
    unrelated = r"^-A (OUTPUT|\S*(FORWARD|forward|output|DOCKER|CNI|NOMAD)\S*) .*$"
    return _LOCAL_RULES.sub("", re.sub(unrelated, "", rules, flags=re.MULTILINE))


def _is_accepted(port: PortRange, rules: str) -> bool:
    if (port.protocol, port.first) == ("udp", VXLAN_PORT):
        rules = _TRACKED_ONLY.sub("", rules)
    accepted = re.findall(f"-p {port.protocol}{_IPTABLES_PORTS}", rules)
    accepted += re.findall(f"(?:{port.protocol}|th){_NFT_PORTS}", rules)
    return not _not_listed({port.first, port.last}, accepted)


def blocked_by_iptables(rules: str, ports: set[int], protocol: str = "tcp") -> set[int]:
    """Return the ports that the output of `iptables-save -t filter` leaves closed."""
    rules = _iptables_input(rules)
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


def _ranges(ports: Iterable[access.Port]) -> list[PortRange]:
    return [PortRange(protocol, port, port) for protocol, port in sorted(ports)]


def _describe(ports: Iterable[PortRange]) -> str:
    by_protocol: dict[str, list[str]] = {}
    for port in sorted(ports):
        by_protocol.setdefault(port.protocol.upper(), []).append(port.text())
    return " and ".join(f"{name} {', '.join(texts)}" for name, texts in by_protocol.items())
