"""Create, update, repair and remove the cluster network's interfaces, routes and rules. All methods block.

Everything here outlives the agent, and nothing is recreated that is already right, so a restart drops no packets.
"""

import contextlib
import fcntl
import json
import os
import shutil
from collections.abc import Collection
from pathlib import Path
from typing import IO, Any

import psutil

from nomadpy.agent.network.firewall import Firewall
from nomadpy.agent.network.generation import RulesetCheck
from nomadpy.agent.network.xfrm import TUNNEL_PRIORITIES, Policies
from nomadpy.agent.overlay import host, plan
from nomadpy.agent.overlay.host import OverlayError, run
from nomadpy.agent.overlay.membership import BRIDGE, VXLAN, WIREGUARD, Member, cni_network
from nomadpy.agent.overlay.peers import Change
from nomadpy.models.network.overlay import VXLAN_PORT, WIREGUARD_PORT, NodeSubnet
from nomadpy.runtime import logs
from nomadpy.runtime.files.presence import exists

log = logs.get(__name__)

_LEASES = "/var/lib/cni/networks"
_VXLAN_ID = 1
_PEERS_PER_CALL = 500


class Kernel:
    """The host's side of the cluster network. Methods raise OverlayError, PluginError or OSError."""

    def __init__(self, run_dir: str, firewall: Firewall) -> None:
        self._run_dir = run_dir
        self._firewall = firewall
        self._lock: IO[bytes] | None = None
        self._rules = ""
        self._families: tuple[str, ...] = ()
        self._rules_check = RulesetCheck(lambda: self._rules == _rules(self._families))
        self._routed: set[str] = set()
        self._policies = Policies(TUNNEL_PRIORITIES)
        self._vxlan_peers: dict[str, str] = {}
        self._has_warned = False

    def acquire(self, node_id: str) -> None:
        """Make sure that no other agent in this network namespace uses the interfaces."""
        for program in ("ip", "bridge", "nft"):
            host.find(program)
        if self._lock is not None:
            return
        os.makedirs(self._run_dir, exist_ok=True)
        lock = _lock_path(self._run_dir).open("ab")
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            is_taken = _label()[0] not in ("", node_id) and has_allocations()
        except BlockingIOError:
            is_taken = True
        if is_taken:
            lock.close()
            raise OverlayError(
                f"another agent on this host uses {BRIDGE}: run one client per host, or remove a "
                "former one with `nomadpy node cleanup`"
            )
        self._lock = lock

    def close(self) -> None:
        """Release the lock. The interfaces stay."""
        if self._lock is not None:
            self._lock.close()
            self._lock = None

    def configure(
        self,
        node_id: str,
        member: Member,
        peers: Collection[NodeSubnet],
        *,
        address: str,
        private_key: str,
        keepalive: bool,
        moved: Collection[Change] = (),
    ) -> None:
        """Bring everything in line with the table. moved: changes since the kernel was last updated."""
        self._rules = ""
        self._ensure_bridge(node_id, member)
        batch = plan.batch_for(member, [(None, peer) for peer in peers], keepalive=keepalive)
        # The rules come first, so that a tunnel never accepts packets unchecked.
        run("nft", "-f", "-", stdin="\n".join([*plan.ruleset(member), *batch.nft, ""]))
        self._vxlan_peers = {}
        self._policies.forget()
        self._admit(member, [(None, peer) for peer in peers])
        _ensure_tunnels(member, address)
        self._routed = {peer.subnet for peer in peers if plan.tunnel_to(member, peer)}
        stale = [
            f"route del {network} dev {name}"
            for name, network in host.routes()
            if name in member.tunnels and str(network) not in self._routed
        ]
        wg = []
        if WIREGUARD in member.tunnels:
            port = str(WIREGUARD_PORT)
            run("wg", "set", WIREGUARD, "listen-port", port, "private-key", "/dev/stdin", stdin=private_key)  # fmt: skip
            wg = _wireguard_lines(member, peers, moved, keepalive=keepalive)
        _execute(plan.Batch(ip=[*stale, *batch.ip], bridge=batch.bridge, wg=wg))
        self._families = ("ip", "ip6") if plan.has_ipv6_table(member) else ("ip",)
        self._rules = _rules(self._families)

    def update(self, member: Member, changes: list[Change], *, keepalive: bool) -> None:
        """Apply changes to peers, with commands in proportion to their number."""
        for old, _ in changes:
            if old is not None:
                self._routed.discard(old.subnet)
        self._routed.update(new.subnet for _, new in changes if new and plan.tunnel_to(member, new))
        if VXLAN in member.tunnels:
            if not changes:
                self._policies.forget()
            self._admit(member, changes)
        _execute(plan.batch_for(member, changes, keepalive=keepalive))

    def _admit(self, member: Member, changes: list[Change]) -> None:
        for old, new in changes:
            if old is not None:
                self._vxlan_peers.pop(old.subnet, None)
            if new is not None and plan.tunnel_to(member, new) == VXLAN:
                self._vxlan_peers[new.subnet] = new.endpoint.address
        has_vxlan = VXLAN in member.tunnels
        policies = plan.vxlan_policies(self._vxlan_peers.values(), is_ipv6=member.is_ipv6)
        try:
            self._policies.load(policies if has_vxlan else ())
        except OverlayError as error:
            if has_vxlan and not self._has_warned:
                self._has_warned = True
                log.warning("only nftables restricts VXLAN to other nodes", error=error.message)

    def is_intact(self, member: Member) -> bool:
        """Whether nothing was removed since `configure`, as by a firewall reload or a network manager."""
        if not self._rules:
            return False
        routed = {str(network) for name, network in host.routes() if name in member.tunnels}
        try:
            return routed == self._routed and _has_interfaces(member) and self._rules_check.passes()
        except OverlayError:
            return False

    def disconnect(self) -> None:
        """Remove the tunnels, if this agent owns them. Allocations keep their bridge."""
        if self._lock is not None:
            _delete_links(WIREGUARD, VXLAN)

    def _ensure_bridge(self, node_id: str, member: Member) -> None:
        label = (node_id, member.subnet, member.config.cidr)
        if BRIDGE in _links() and _label() != label:
            if has_allocations() and _label()[0]:
                self.disconnect()
                raise OverlayError(
                    f"allocations still use the former subnet {_label()[1]}: drain the node"
                )
            if not has_allocations():
                _delete_links(WIREGUARD, VXLAN, BRIDGE)
                self._firewall.close_bridge(BRIDGE)
        # Otherwise the bridge takes the lowest address of its ports, and loses it when that allocation stops.
        link, mac = _links().get(BRIDGE), plan.mac_of(member.subnet)
        lines = [] if link else [f"link add {BRIDGE} address {mac} type bridge"]
        if link and link["address"] != mac:
            lines.append(f"link set {BRIDGE} address {mac}")
        lines += [
            f"link set {BRIDGE} alias {','.join(label)} up",
            f"address replace {member.gateway}/{member.config.node_prefix} brd + dev {BRIDGE}",
        ]
        _execute(plan.Batch(ip=lines))


def has_allocations() -> bool:
    """Whether any allocation is attached to the bridge."""
    return any(link.get("master") == BRIDGE for link in _links().values())


def remove(run_dir: str, firewall: Firewall, directory: Path) -> bool:
    """Remove what the stopped agent with this state directory left on the host. Returns whether there was anything."""
    lock = _lock_path(run_dir)
    if not directory.is_dir() or not exists(lock):
        return False
    with lock.open("ab") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False  # They belong to another agent on this host.
    if has_allocations():
        return False
    subnet = _label()[1]
    _delete_links(WIREGUARD, VXLAN, BRIDGE)
    for family in ("ip", "ip6"):
        table = f"table {family} {plan.TABLE}"
        run("nft", "-f", "-", stdin=f"{table}\ndelete {table}\n")
    with contextlib.suppress(OverlayError):  # The kernel may lack IPsec.
        Policies(TUNNEL_PRIORITIES).load(())
    firewall.close_bridge(BRIDGE)
    shutil.rmtree(os.path.join(_LEASES, cni_network(subnet)), ignore_errors=True)
    lock.unlink()
    return True


def _lock_path(run_dir: str) -> Path:
    return Path(run_dir, f"overlay-{os.stat('/proc/thread-self/ns/net').st_ino}.lock")


def _links() -> dict[str, dict[str, Any]]:
    return {link["ifname"]: link for link in json.loads(run("ip", "-json", "-details", "link"))}


def _label() -> tuple[str, ...]:
    """Return the node, subnet and cluster range that the bridge was created for, which its alias records."""
    parts = tuple(_links().get(BRIDGE, {}).get("ifalias", "").split(","))
    return parts if len(parts) == 3 else ("", "", "")


def _delete_links(*names: str) -> None:
    present = psutil.net_if_stats()
    _execute(plan.Batch(ip=[f"link delete {name}" for name in names if name in present]))


def _ensure_tunnels(member: Member, address: str) -> None:
    links, lines = _links(), []
    # Without a local address, the interface would use IPv4.
    local = address if host.is_local(address) or member.is_ipv6 else None
    for name in (WIREGUARD, VXLAN):
        link = links.get(name)
        moved = link and name == VXLAN and _local_address(link) != local
        if link and (moved or name not in member.tunnels):
            lines.append(f"link delete {name}")
        if name not in member.tunnels:
            continue
        if name == WIREGUARD and not link:
            lines.append(f"link add {name} type wireguard")
        elif not link or moved:
            lines.append(
                f"link add {name} address {plan.mac_of(member.subnet)} type vxlan id {_VXLAN_ID} "
                f"dstport {VXLAN_PORT} nolearning" + (f" local {local}" if local else "")
            )
        if name == VXLAN and link and link["address"] != plan.mac_of(member.subnet):
            # Peers derive this address, and udev's MACAddressPolicy may have replaced it.
            lines.append(f"link set {name} address {plan.mac_of(member.subnet)}")
        lines.append(f"link set {name} mtu {member.mtu} up")
        lines.append(f"address replace {member.gateway}/32 dev {name}")
    _execute(plan.Batch(ip=lines))
    if VXLAN in member.tunnels:
        # The rules that check a packet's sender cover only IPv4.
        switch = Path(f"/proc/sys/net/ipv6/conf/{VXLAN}/disable_ipv6")
        if exists(switch):
            switch.write_text("1")


def _local_address(vxlan: dict[str, Any]) -> str | None:
    settings = vxlan["linkinfo"]["info_data"]
    address: str | None = settings.get("local") or settings.get("local6")
    return address


def _wireguard_lines(
    member: Member, peers: Collection[NodeSubnet], moved: Collection[Change], *, keepalive: bool
) -> list[str]:
    """Return the lines that make the kernel's peers match, keeping the sessions and endpoints of those that do."""
    present = set(run("wg", "show", WIREGUARD, "peers").split())
    former = {new.subnet: old for old, new in moved if new is not None}
    desired = [peer for peer in peers if plan.tunnel_to(member, peer) == WIREGUARD]
    changes: list[Change] = [
        (former.get(peer.subnet, peer) if peer.endpoint.public_key in present else None, peer)
        for peer in desired
    ]
    unwanted = sorted(present - {peer.endpoint.public_key for peer in desired})
    lines = plan.batch_for(member, changes, keepalive=keepalive).wg
    return [*(f"peer {key} remove" for key in unwanted), *lines]


def _has_interfaces(member: Member) -> bool:
    stats, addresses = psutil.net_if_stats(), psutil.net_if_addrs()
    for name in (BRIDGE, *member.tunnels):
        desired = {member.gateway, *([plan.mac_of(member.subnet)] if name == VXLAN else [])}
        if name not in stats or "up" not in stats[name].flags.split(","):
            return False
        if not desired <= {entry.address for entry in addresses.get(name, ())}:
            return False
    return True


def _rules(families: Collection[str]) -> str:
    return "".join(run("nft", "--terse", "list", "table", name, plan.TABLE) for name in families)


def _execute(batch: plan.Batch) -> None:
    if batch.nft:
        run("nft", "-f", "-", stdin="\n".join([*batch.nft, ""]))
    for start in range(0, len(batch.wg), _PEERS_PER_CALL):
        chunk = batch.wg[start : start + _PEERS_PER_CALL]
        run("wg", "set", WIREGUARD, *" ".join(chunk).split())
    for program, lines in (("bridge", batch.bridge), ("ip", batch.ip)):
        if lines:
            run(program, "-batch", "-", stdin="\n".join([*lines, ""]))
