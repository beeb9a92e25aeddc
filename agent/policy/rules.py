"""Build a node's nftables ruleset from its view. Pure.

The rules are in the host's network namespace, out of the tasks' reach.

- The bridge table pins each port to its MAC and IPv4 address, and accepts only frames for the host. So all traffic is
  routed, even between neighbors, and br_netfilter is not needed.
- Both the source's node and the destination's node must allow a connection. An allocation starts only once its node has
  a current view, so a reused address is judged correctly by one of them, however stale the other is.
- A packet is judged by its connection's two ends. Within the cluster network, the verdict is cached in the connection's
  mark until the rules change, so revoking access also ends open connections.

Job and namespace names appear only as hashes, so user text never becomes nftables syntax.
"""

import functools
import hashlib
from collections.abc import Collection, Iterable

import msgspec

from nomadpy.agent.overlay.membership import OWN_INTERFACES, Member
from nomadpy.agent.policy import holds
from nomadpy.agent.policy.nft_script import Chain, Name, Ruleset, Set
from nomadpy.agent.policy.view import Port, View
from nomadpy.models.network.policy import (
    EVERYONE,
    AllocEndpoint,
    ClosedPorts,
    Profile,
    is_isolated,
    may_connect,
)

_CLIENT = "ct original ip saddr"
_DIALED = "ct original ip daddr"
_SERVER = "ct reply ip saddr"
"""The destination after DNAT."""
_VERDICTS = "ipv4_addr : verdict"
_CLOSED = ("closed", "")
_ISOLATED = ("isolated", "")
FILTER_CHAINS = (("ip", "forward"), ("bridge", "from_port"))
"""A base chain of each table that always has a `drop` rule."""

Group = tuple[str, str]
"""("named", ENTRY): the jobs that an `allow_from` entry matches. ("allows", ENTRY): those that have it.

_CLOSED: those with any. _ISOLATED: those with `isolate`.
"""


def ruleset(member: Member, ports: Collection[Port], view: View) -> Ruleset:
    """Return the rules for a node's allocations. A port without an endpoint can send and receive nothing."""
    builder = _Builder(member, view)
    local = list(filter(None, map(view.endpoint_of, ports)))
    builder.add_ports(ports)
    builder.add_policies(local)
    builder.add_services(backends(ports, view))
    builder.add_verdict_cache()
    return Ruleset(builder.chains, builder.sets)


def backends(ports: Collection[Port], view: View) -> dict[str, list[str]]:
    """Return the healthy instances of each virtual address that one of the node's allocations may connect to.

    An address without any gets its standby instances.
    """
    callers = list(
        {endpoint.profile: None for endpoint in map(view.endpoint_of, ports) if endpoint}
    )
    reachable: dict[Profile, bool] = {}
    by_address: dict[str, list[str]] = {}
    standby: dict[str, list[str]] = {}
    for endpoint in view.endpoints.values():
        if (endpoint.serves or endpoint.standby) and endpoint.profile not in reachable:
            reachable[endpoint.profile] = any(
                may_connect(caller, endpoint.profile, isolated=view.isolated) for caller in callers
            )
        for address in endpoint.serves if reachable.get(endpoint.profile) else ():
            by_address.setdefault(address, []).append(endpoint.address)
        for address in endpoint.standby if reachable.get(endpoint.profile) else ():
            standby.setdefault(address, []).append(endpoint.address)
    return {address: sorted(instances) for address, instances in (standby | by_address).items()}


class _Builder:
    def __init__(self, member: Member, view: View) -> None:
        self._member = member
        self._gateway, self._any_gateway = member.gateway, member.any_gateway
        self._view = view
        self._any_isolated = any(endpoint.profile.isolate for endpoint in view.endpoints.values())
        self._groups: dict[Group, Set] = {}
        self.chains = _base_chains(member)
        self.sets: dict[Name, Set] = {("ip", holds.HELD): holds.HELD_SET}

    def add_ports(self, ports: Collection[Port]) -> None:
        for name, kind, keys in (
            ("ports", "ifname", [f'"{port.interface}"' for port in ports]),
            (
                "senders",
                "ifname . ether_addr . ipv4_addr",
                [f'"{port.interface}" . {port.mac} . {port.address}' for port in ports],
            ),
        ):
            self.sets["bridge", name] = Set(kind, dict.fromkeys(keys, ""))
        hairpins = {f"{port.address} . {port.address}": "" for port in ports}
        self.sets["ip", "hairpins"] = Set("ipv4_addr . ipv4_addr", hairpins)

    def add_policies(self, local: list[AllocEndpoint]) -> None:
        names = {endpoint.profile: _name(endpoint.profile) for endpoint in local}
        for profile, name in names.items():
            peers = f"peers_{name}"
            if profile.is_sandboxed:
                self.chains["ip", f"sandbox_{name}"] = Chain(self._sandbox(profile, peers))
                peers = f"sandbox_{name}"
            self.chains["ip", f"out_{name}"] = Chain(self._outbound(profile, peers))
            self.chains["ip", f"peers_{name}"] = Chain(self._peers(profile))
            self.chains["ip", f"in_{name}"] = Chain(self._inbound(profile))
        for name, prefix in (("sources", "out"), ("destinations", "in")):
            verdicts = {
                endpoint.address: f"goto {prefix}_{names[endpoint.profile]}" for endpoint in local
            }
            self.sets["ip", name] = Set(_VERDICTS, verdicts)
        for endpoint in self._view.endpoints.values():
            for group in _groups_of(endpoint.profile):
                if group in self._groups:
                    self._groups[group].elements[endpoint.address] = ""

    def add_services(self, services: dict[str, list[str]]) -> None:
        for address, instances in services.items():
            choices = ", ".join(
                f"{number} : {instance}" for number, instance in enumerate(instances)
            )
            rule = f"dnat to numgen random mod {len(instances)} map {{ {choices} }}"
            self.chains["ip", f"service_{address}"] = Chain([rule])
        verdicts = {address: f"goto service_{address}" for address in services}
        self.sets["ip", "services"] = Set(_VERDICTS, verdicts)

    def add_verdict_cache(self) -> None:
        """Call this last, because the mark is a digest of all other rules."""
        contents = list(self.chains.items()), list(self.sets.items())
        mark = f"{int(_digest(contents)[:8], 16) or 1:#x}"
        forward, from_own_interface = self.chains["ip", "forward"], f"iifname {OWN_INTERFACES}"
        self.chains["ip", "forward"] = forward._replace(
            rules=[
                f"ct mark {mark} {from_own_interface} accept",
                *forward.rules,
                f"{from_own_interface} oifname {OWN_INTERFACES} ct mark set {mark}",
            ]
        )

    def _outbound(self, profile: Profile, peers: str) -> list[str]:
        config = self._member.config
        # Another node's proxy would take the caller for a host process.
        other_gateways = [f"{_DIALED} {self._any_gateway} drop"]
        rules = [
            *self._closed_ports(profile),
            *self._own_gateway(profile),
            *(other_gateways if self._view.closed_mark else ()),
            f"{_DIALED} {config.cidr} goto {peers}",
            f"{_DIALED} {config.service_cidr} goto {peers}",
        ]
        if profile.egress is None:
            return rules
        if profile.egress:
            rules.append(f"{_DIALED} {{ {', '.join(profile.egress)} }} return")
        return [*rules, "goto refuse"]

    def _own_gateway(self, profile: Profile) -> list[str]:
        """The gateway serves DNS, and also every job's proxy ports and routes."""
        gateway = f"{_DIALED} {self._gateway}"
        if not profile.is_sandboxed:
            return [f"{gateway} return"]
        dns = [
            f"{gateway} meta l4proto {protocol} ct original proto-dst 53 return"
            for protocol in ("tcp", "udp")
        ]
        return [*dns, f"{gateway} goto refuse"]

    def _sandbox(self, profile: Profile, peers: str) -> list[str]:
        entries = dict.fromkeys((profile.names[0], *profile.allow_from))
        allowed = [f"{_SERVER} {self._set(('named', entry))} goto {peers}" for entry in entries]
        return [*allowed, "drop"]

    def _closed_ports(self, profile: Profile) -> list[str]:
        """After DNAT, a mapped port has the allocation's address on this node, and still the node's address elsewhere."""
        closed = self._view.closed
        if not closed:
            return []
        if ("ip", "closed_ports") not in self.sets:
            self.sets["ip", "closed_ports"] = _port_set(closed)
        name, key = f"open_ports_{_digest(profile)}", f"{_SERVER} . ct original proto-dst"
        self.sets["ip", name] = _port_set(
            row for row in closed if may_connect(profile, row.profile, isolated=True)
        )
        return [
            f"meta l4proto {protocol} {key} @closed_ports {key} != @{name} goto refuse"
            for protocol in ("tcp", "udp")
        ]

    def _peers(self, profile: Profile) -> list[str]:
        verdicts = [(("allows", name), "return") for name in profile.names]
        if self._any_isolated:
            verdicts += [(("named", profile.names[0]), "return"), (_ISOLATED, "drop")]
        verdicts.append((("named", profile.names[1]), "return"))
        rules = [f"{_SERVER} {self._set(group)} {verdict}" for group, verdict in verdicts]
        # Dropped and not rejected: the destination may be about to appear in the view, and TCP retries.
        return [*rules, "drop" if self._view.isolated else f"{_SERVER} {self._set(_CLOSED)} drop"]

    def _inbound(self, profile: Profile) -> list[str]:
        if not is_isolated(profile, by_default=self._view.isolated):
            return []
        if EVERYONE in profile.allow_from:
            return [f"{_CLIENT} {self._member.config.cidr} return", "drop"]
        entries = dict.fromkeys((profile.implied_entry, *profile.allow_from))
        return [*(f"{_CLIENT} {self._set(('named', entry))} return" for entry in entries), "drop"]

    def _set(self, group: Group) -> str:
        name = f"{group[0]}_{_name(group[1])}"
        if group not in self._groups:
            self.sets["ip", name] = self._groups[group] = Set("ipv4_addr", {})
        return f"@{name}"


def _groups_of(profile: Profile) -> Iterable[Group]:
    yield from (("named", name) for name in profile.names)
    yield from (("allows", entry) for entry in profile.allow_from)
    if profile.allow_from:
        yield _CLOSED
    if profile.isolate:
        yield _ISOLATED


def _port_set(rows: Iterable[ClosedPorts]) -> Set:
    keys = (f"{host} . {port}" for row in rows for host in row.addresses for port in row.ports)
    return Set("ipv4_addr . inet_service", dict.fromkeys(keys, ""))


def _digest(value: object) -> str:
    return hashlib.blake2b(msgspec.msgpack.encode(value), digest_size=12).hexdigest()


_name = functools.lru_cache(maxsize=4096)(_digest)


def _base_chains(member: Member) -> dict[Name, Chain]:
    config, bridge = member.config, f'"{member.bridge}"'
    interfaces = OWN_INTERFACES
    forward = [
        f"iifname != {interfaces} oifname != {interfaces} accept",
        "ct state { invalid, untracked } drop",
        f"ip daddr {config.service_cidr} goto refuse",
        f"ct direction original iifname != {interfaces} jump foreign",
        f"{_CLIENT} {member.subnet} jump outbound",
        f"{_SERVER} {member.subnet} jump inbound",
    ]
    foreign = [
        # Such a packet would pass for an allocation's or a node's.
        f"ip saddr {config.cidr} drop",
        f"oifname {bridge} ct status dnat accept",
        # Other bridges on this host are masqueraded to the gateway, which every node trusts.
        *(["drop"] if config.isolate_namespaces else []),
    ]
    inbound = [
        # Mapped ports, and then the gateways: the nodes' proxies, ingress and host-mode tasks.
        f"ct status dnat {_DIALED} != {config.service_cidr} return",
        f"{_CLIENT} {member.any_gateway} return",
        f"{_SERVER} vmap @destinations",
        "drop",
    ]
    own_arp = "iifname . ether saddr . arp saddr ip @senders iifname . arp saddr ether . arp saddr ip @senders"
    from_port = [
        "meta pkttype host iifname . ether saddr . ip saddr @senders accept",
        "iifname != @ports accept",
        f"arp daddr ip {member.gateway} {own_arp} accept",
        # The node asks from the address that it connects from, which for a mapped port is not the gateway.
        f"meta pkttype host arp operation reply {own_arp} accept",
        "drop",
    ]
    # An ICMP error is judged by the connection that it quotes, and a raw socket can quote another task's.
    is_third_party = f"ip saddr . {_CLIENT} != @hairpins ip saddr . {_SERVER} != @hairpins"
    return {
        ("bridge", "from_port"): Chain(from_port, "filter hook prerouting priority -200"),
        ("ip", "forward"): Chain(forward, "filter hook forward priority -10"),
        ("ip", "hold"): Chain([*holds.RULES], "filter hook forward priority -11"),
        ("ip", "input"): Chain(
            [f"iifname {bridge} ct direction original jump outbound"],
            "filter hook input priority -10",
        ),
        ("ip", "errors"): Chain(
            [f"ct state related iifname {bridge} {is_third_party} drop"],
            "filter hook prerouting priority -150",
        ),
        ("ip", "balance"): Chain(
            [f"iifname {bridge} ip daddr vmap @services"], "nat hook prerouting priority -110"
        ),
        ("ip", "hairpin"): Chain(
            ["ip saddr . ip daddr @hairpins masquerade"], "nat hook postrouting priority 90"
        ),
        ("ip", "foreign"): Chain(foreign),
        ("ip", "outbound"): Chain([f"{_CLIENT} vmap @sources", "drop"]),
        ("ip", "inbound"): Chain(inbound),
        ("ip", "refuse"): Chain(["meta l4proto tcp reject with tcp reset", "reject"]),
    }
