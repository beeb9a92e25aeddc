"""Load policy rules into the kernel, and detect their removal. All methods block and raise OverlayError."""

import hashlib
import itertools
import socket
from collections.abc import Collection, Iterable
from ipaddress import IPv4Network

from nomadpy.agent.network.generation import NETLINK_NETFILTER, RulesetCheck
from nomadpy.agent.network.netlink import split_events
from nomadpy.agent.overlay.host import OverlayError, run
from nomadpy.agent.overlay.membership import Member
from nomadpy.agent.policy import holds, nft_script
from nomadpy.agent.policy.nft_script import FAMILIES, TABLE, Ruleset
from nomadpy.agent.policy.rules import FILTER_CHAINS
from nomadpy.agent.policy.view import Port
from nomadpy.runtime import logs

log = logs.get(__name__)

# From linux/netfilter/nfnetlink.h and nf_tables.h.
_NFTABLES_GROUP = 1 << 6
_TABLE_DELETED = 10 << 8 | 2
_UNPINNED = (("-p", "udp"), ("-p", "tcp", "--state", "SYN_SENT"))


class PolicyKernel:
    """The policy tables. Each update is one atomic transaction. Calls must not overlap."""

    def __init__(self) -> None:
        self._loaded: Ruleset | None = None
        self._version = ""
        self._warned = False
        self._check = RulesetCheck(self._has_chains)

    def load(self, rules: Ruleset, held: Collection[str] = ()) -> None:
        """Apply the difference from the previous ruleset, or replace the tables if their contents are unknown.

        held: the virtual addresses whose holds start in the same transaction.
        """
        loaded, self._loaded = self._loaded, None
        if loaded is not None:
            try:
                self._apply(nft_script.difference(loaded, rules) + holds.start_holds(held))
            except OverlayError as error:
                log.warning("replacing the network policy rules", error=error.message)
                loaded = None
        if loaded is None:
            self._version = ""
            self._apply(nft_script.replacement(rules) + holds.start_holds(held))
        self._loaded = rules

    def _apply(self, lines: list[str]) -> None:
        """Each transaction replaces an empty marker chain, so it fails if the tables are not as the last one left them."""
        if not lines:
            return
        previous = self._version
        version = hashlib.blake2b("\n".join([previous, *lines]).encode(), digest_size=8).hexdigest()
        for family in FAMILIES:
            lines.append(f"add chain {family} {TABLE} v{version}")
            if previous:
                lines.append(f"delete chain {family} {TABLE} v{previous}")
        _nft(lines)
        self._version = version

    def verify(self) -> bool:
        """Whether the tables are as loaded, and not flushed or restored from an older dump. If not, `load` replaces them."""
        if self._loaded is None:
            return False
        intact = self._check.passes()
        if not intact:
            log.warning("network policy rules were removed from the firewall, restoring them")
            self._loaded = None
        return intact

    def _has_chains(self) -> bool:
        try:
            run("nft", "list", "chain", "ip", TABLE, f"v{self._version}")
            return all(
                "drop" in run("nft", "list", "chain", family, TABLE, base)
                for family, base in FILTER_CHAINS
            )
        except OverlayError:
            return False

    def remove(self) -> None:
        """Delete the tables."""
        self._loaded = None
        _nft(nft_script.removal())

    def route_through_host(self, member: Member, port: Port, namespace: str) -> None:
        """Make an allocation send to its neighbors through the gateway, the only path that the bridge rules accept."""
        halves = IPv4Network(member.subnet).subnets()
        routes = [f"route replace {member.gateway}/32 dev eth0"]
        routes += [f"route replace {half} via {member.gateway} dev eth0" for half in halves]
        run("nsenter", f"--net={namespace}", "ip", "-batch", "-", stdin="\n".join([*routes, ""]))
        # With br_netfilter, a connection to the allocation's own virtual address is bridged back to its port.
        # A static entry replaces flooding, which would show a port the frames for its neighbors.
        settings = [
            f"fdb replace {port.mac} dev {port.interface} master static",
            f"link set dev {port.interface} hairpin on flood off",
        ]
        run("bridge", "-batch", "-", stdin="\n".join([*settings, ""]))
        # The host may still know the MAC address of this IP address's previous owner.
        run("ip", "neighbor", "flush", "to", port.address, "dev", member.bridge)

    def forget_udp_flows(self, flows: Iterable[tuple[str, str]]) -> None:
        """Unpin UDP flows, each a virtual address and a former instance. A client that keeps sending would never move.

        The same goes for a TCP handshake that has had no response. Established connections are left to drain.
        """
        for (virtual, instance), selection in itertools.product(flows, _UNPINNED):
            try:
                run("conntrack", "-D", *selection, "--orig-dst", virtual, "--reply-src", instance)
            except OverlayError as error:
                # It also fails when nothing matches.
                if "0 flow entries" not in error.message and not self._warned:
                    self._warned = True
                    log.warning("UDP flows may stay on stopped instances", error=error.message)


def _nft(lines: list[str]) -> None:
    run("nft", "-f", "-", stdin="\n".join([*lines, ""]))


def open_events() -> socket.socket:
    """Return a nonblocking socket that receives nftables changes. Raises OSError."""
    events = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER)
    try:
        events.bind((0, _NFTABLES_GROUP))
    except OSError:
        events.close()
        raise
    events.setblocking(False)
    return events


def deletes_table(data: bytes) -> bool:
    """Whether a datagram from `open_events` reports that a table was deleted, as a firewall reload does."""
    return any(kind == _TABLE_DELETED for kind, _ in split_events(data))
