"""Explain what stands in the way of a setup. Pure.

A check fails only if the setup cannot work, or would send traffic through NAT without encryption. The rest are warnings.
"""

from collections.abc import Iterable, Iterator, Sequence

from nomadpy.doctor.findings import Finding
from nomadpy.doctor.firewall_commands import PortRange
from nomadpy.models.network.overlay import free_ranges, overlapping
from nomadpy.provisioning.network.facts import (
    API,
    PROXY,
    RPC,
    TASKS,
    VXLAN,
    WEB,
    WIREGUARD,
    Peer,
    version_of,
)
from nomadpy.provisioning.network.layout import Layout

_MIN_FREE_MB, _LOW_FREE_MB = 600, 3000
_MAX_SKEW_S, _NOTABLE_SKEW_S = 240, 30
_CONSEQUENCES = {
    WIREGUARD: "their tasks cannot connect",
    VXLAN: "their tasks cannot connect",
    TASKS: "requests to its tasks' host ports will time out",
    PROXY: "requests to its meshed services will time out",
}


def find_problems(layout: Layout) -> list[Finding]:
    """Return the failures and warnings for every host."""
    findings: list[Finding] = []
    for peer in layout.peers:
        if not peer.current:
            findings += [
                *_ports(layout, peer),
                *_disk(peer),
                *_clock(layout, peer),
                *_ranges(layout, peer),
            ]
        findings += [*_reachability(layout, peer), *_encryption(layout, peer)]
        findings += _ip_versions(layout, peer)
    return findings


def _ip_versions(layout: Layout, peer: Peer) -> Iterator[Finding]:
    others = [other for other in layout.others(peer) if peer.is_changing or other.is_changing]
    if unreachable := [other for other in others if layout.lacks_ip_version(peer, other)]:
        version = version_of(layout.addresses[unreachable[0]])
        names = ", ".join(f"{other.name} at {layout.addresses[other]}" for other in unreachable)
        is_fatal = any(other.is_server for other in unreachable)
        yield Finding(
            "network",
            "fail" if is_fatal else "warn",
            f"{peer.name} has no IPv{version} address, so it cannot reach {names}",
            _common_version_fix(peer, unreachable, version),
        )
    elif peer.is_changing and (
        mixed := [
            other.name
            for other in others
            if layout.tunnel(peer, other) == VXLAN
            and version_of(layout.addresses[other]) != version_of(layout.addresses[peer])
        ]
    ):
        yield Finding(
            "network",
            "warn",
            f"VXLAN cannot join IPv4 and IPv6 addresses, so the tasks on {peer.name} cannot connect to those on {', '.join(mixed)}",
            "Give every host an address of the same version with `nomadpy cluster address`, or use kernels with WireGuard.",
        )


def _common_version_fix(peer: Peer, unreachable: Sequence[Peer], missing_version: int) -> str:
    fix = f"Give {peer.name} an IPv{missing_version} address."
    alternatives = {
        other.name: next(
            (own.ip for own in other.own_addresses if version_of(own.ip) != missing_version), ""
        )
        for other in unreachable
        if other.current
    }
    if not alternatives or not all(alternatives.values()):
        return fix
    commands = (
        f"\n    nomadpy cluster address -advertise {ip} {name}" for name, ip in alternatives.items()
    )
    return f"{fix} Or move the cluster to the version that it has:{''.join(commands)}"


def _ports(layout: Layout, peer: Peer) -> Iterator[Finding]:
    own = [] if peer.survey.is_custom else [API.first, *([RPC.first] if peer.is_server else [])]
    for port, program in peer.survey.busy_ports:
        message = f"TCP port {port} on {peer.name} is in use by {program}"
        if port in own:
            fix = "Stop that program, or set other ports in a file in /etc/nomadpy."
            yield Finding("ports", "fail", f"{message}, so the agent cannot start", fix)
        elif peer.is_client and any(port == web.first for web in WEB):
            fix = "Stop that program, or leave this host out of your DNS records."
            yield Finding("ports", "warn", f"{message}, so the ingress cannot use it", fix)
    if blocked := layout.paths[None, peer, peer.public].blocked:
        message = f"This machine cannot reach {peer.name} at {peer.public} on {_listed(blocked)}"
        yield Finding(
            "ports",
            "warn",
            message,
            "If it will serve websites, allow that in its firewall and the provider's.",
        )


def _disk(peer: Peer) -> Iterator[Finding]:
    free_mb, path = min(((mb, path) for path, mb in peer.survey.free_mb.items()), default=(0, ""))
    if path and free_mb < (_LOW_FREE_MB if peer.is_client else _MIN_FREE_MB):
        cannot_install = peer.survey.free_mb["/opt/nomadpy"] < _MIN_FREE_MB
        yield Finding(
            "disk",
            "fail" if cannot_install else "warn",
            f"{peer.name} has only {free_mb} MB free for {path}",
            f"Free up space. The installation needs {_MIN_FREE_MB} MB, and packages and images need more.",
        )


def _clock(layout: Layout, peer: Peer) -> Iterator[Finding]:
    server = next(
        (p for p in layout.others(peer) if p.is_server and p.current and p.survey.time_s), None
    )
    skew_s = peer.clock_offset_s - (server.clock_offset_s if server else 0)
    if abs(skew_s) > _NOTABLE_SKEW_S:
        yield Finding(
            "clock",
            "fail" if server and abs(skew_s) > _MAX_SKEW_S else "warn",
            f"The clock of {peer.name} is {abs(skew_s):.0f} seconds {'ahead of' if skew_s > 0 else 'behind'} "
            f"that of {server.name if server else 'this machine'}",
            "Certificates need the correct time. Where it is wrong, run: timedatectl set-ntp true",
        )


def _ranges(layout: Layout, peer: Peer) -> Iterator[Finding]:
    def in_use(host: Peer) -> list[str]:
        addresses = (address.ip for address in host.survey.addresses)
        return [*host.survey.routes, *(ip for ip in addresses if version_of(ip) == 4)]

    network = layout.network
    overlaps = overlapping((network.cidr, network.service_cidr), in_use(peer))
    if overlaps and network.modify_index and network.enabled and peer.is_client:
        cidr, services = free_ranges(n for host in layout.peers for n in in_use(host)) or (
            "CIDR",
            "CIDR",
        )
        yield Finding(
            "ranges",
            "warn",
            f"{peer.name} uses {overlaps[0]}, which overlaps the cluster network, so it will stay outside of it",
            f"While no job uses that network, run: nomadpy network enable -cidr {cidr} -service-cidr {services}",
        )


def _reachability(layout: Layout, receiver: Peer) -> Iterator[Finding]:
    address, best = layout.addresses[receiver], layout.best(receiver)
    groups: dict[frozenset[PortRange], list[Peer]] = {}
    for sender in layout.others(receiver):
        if layout.lacks_ip_version(sender, receiver):
            continue  # No firewall rule would help; see `_ip_versions`.
        blocked = layout.blocked(sender, receiver)
        if WIREGUARD in layout.path(receiver, sender).open:  # Either end can open the tunnel.
            blocked -= {WIREGUARD}
        if blocked:
            groups.setdefault(frozenset(blocked), []).append(sender)
    for ports, senders in groups.items():
        is_fatal = any(_cannot_join(layout, sender, receiver) for sender in senders)
        message = f"{', '.join(s.name for s in senders)} cannot reach {receiver.name} at {address} on {_listed(ports)}"
        is_behind_nat = receiver.is_forwarded(address) or layout.is_outbound_only(receiver)
        if is_behind_nat and TASKS in ports and ports <= {TASKS, PROXY}:
            message += ", so only the tasks on the cluster network can be reached there"
            fix = "That includes Compose services. Open these ports to the other hosts only for tasks that need them."
            yield Finding("network", "warn", message, fix)
            continue
        if not is_fatal:
            message += next(
                (f", so {text}" for port, text in _CONSEQUENCES.items() if port in ports), ""
            )
        fix = "Allow that from the other hosts, in the host's firewall and the provider's, and forward it through any NAT."
        if all(len(layout.blocked(sender, receiver, best)) < len(ports) for sender in senders):
            if receiver.current:
                fix += f" Or use an address that works: nomadpy cluster address -advertise {best} {receiver.name}"
        elif others := [ip for ip in receiver.candidates if ip != address]:
            fix += f" Setup also tried {', '.join(others)}."
        yield Finding("network", "fail" if is_fatal else "warn", message, fix)


def _cannot_join(layout: Layout, sender: Peer, receiver: Peer) -> bool:
    """Servers must all reach each other. Any other host needs only one of them."""
    if sender.is_server and receiver.rpc in layout.blocked(sender, receiver):
        return True
    servers = [
        peer for peer in layout.others(sender) if peer.is_server and (peer.current or layout.is_new)
    ]
    return receiver in servers and all(
        layout.blocked(sender, server)
        & ({server.rpc} if sender.current else {server.api, server.rpc})
        for server in servers
    )


def _encryption(layout: Layout, peer: Peer) -> Iterator[Finding]:
    partners = [
        p for p in layout.others(peer) if p.is_client and (p.is_changing or peer.is_changing)
    ]
    if peer.survey.has_wireguard or not (peer.is_client and partners and layout.network.enabled):
        return
    ends = [(host, layout.addresses[host]) for host in (peer, *partners)]
    message, fix = (
        f"The kernel of {peer.name} has no WireGuard",
        "Use a kernel that has it, as Debian's and Ubuntu's do.",
    )
    has_vxlan = layout.network.allow_unencrypted
    if any(host.is_forwarded(ip) or layout.is_outbound_only(host) for host, ip in ends):
        message += ", which the cluster network needs to cross the NAT between these hosts"
        yield Finding("wireguard", "fail" if has_vxlan else "warn", message, fix)
    elif any(layout.is_on_internet(host, ip) for host, ip in ends):
        message += (
            ", which the cluster network needs between public addresses. VXLAN is not encrypted"
        )
        yield Finding("wireguard", "warn", message, fix)
    elif not has_vxlan:
        fix += " On a network that you trust, run: nomadpy network enable -allow-unencrypted"
        yield Finding("wireguard", "warn", f"{message}, so it gets no tunnel to other hosts", fix)


def _listed(ports: Iterable[PortRange]) -> str:
    return ", ".join(f"{port.protocol.upper()} {port.text()}" for port in sorted(ports))
