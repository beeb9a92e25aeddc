"""Join the cluster network, follow the other nodes' changes, rotate the key, and repair the host."""

import asyncio
import contextlib
import os
from collections.abc import Callable
from pathlib import Path
from typing import NoReturn

from nomadpy.agent.dependencies.base import Dependency, Reading
from nomadpy.agent.overlay import host, keys, plan
from nomadpy.agent.overlay.host import OverlayError
from nomadpy.agent.overlay.kernel import Kernel
from nomadpy.agent.overlay.membership import (
    STATE_DIR_NAME,
    VXLAN,
    WIREGUARD,
    HostPorts,
    Member,
    Membership,
)
from nomadpy.agent.overlay.peers import JOURNAL, Change, Journal, PeerTable
from nomadpy.agent.services.certificates import NodeProof
from nomadpy.config.cluster_network import ClientNetworkBlock
from nomadpy.models.calls import NetworkChanges, NetworkChangesRequest, SubnetClaimRequest
from nomadpy.models.envelope import QueryOptions, longest_wait_s
from nomadpy.models.network.addresses import is_public
from nomadpy.models.network.overlay import (
    BACKEND_ATTRIBUTE,
    NO_TUNNEL,
    PROBLEM_ATTRIBUTE,
    TUNNELED_PORTS_ATTRIBUTE,
    Endpoint,
)
from nomadpy.models.nodes.dependencies import NETWORKS
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import overlay
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.error_text import without_errno
from nomadpy.runtime.errors import ConflictError, NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most

log = logs.get(__name__)

CHECK_S = 10.0
"""How often the host is checked for damage, conflicts and a new address."""
WAIT_S = 300.0
PROBE_S = 60.0
"""How often a host without WireGuard is checked for it."""
KEEPALIVE_NODES = 256
"""Up to this cluster size, all nodes send keepalives, so that NAT needs no configuration."""
ROTATION_RETRY_S = 600.0
_CALL_TIMEOUT_S = 15.0
_OPTED_OUT = "the node opted out with client { cluster_network { enabled = false } }"
_NAMES = {WIREGUARD: "wireguard", VXLAN: "vxlan"}


class Overlay:
    """The node's cluster network. It costs nothing until the servers report that the cluster has one."""

    def __init__(
        self,
        settings: ClientNetworkBlock,
        membership: Membership,
        kernel: Kernel,
        caller: Caller,
        clock: Clock,
        entropy: Entropy,
        *,
        state_dir: Path,
        proof: Callable[[], NodeProof],
        node_address: Callable[[], str],
        publish: Callable[[dict[str, str]], None],
        dynamic_ports: range,
    ) -> None:
        """publish: replaces the node attributes that describe the cluster network."""
        self._settings = settings
        self._membership = membership
        self._kernel = kernel
        self._caller = caller
        self._clock = clock
        self._entropy = entropy
        self._proof = proof
        self._node_address = node_address
        self._publish = publish
        self._dynamic_ports = dynamic_ports
        self._key_file = state_dir / STATE_DIR_NAME / "keys.json"
        self._journal = Journal(state_dir / STATE_DIR_NAME / JOURNAL)
        self._table = PeerTable()
        self._keys: list[keys.Key] = []
        self._exists = asyncio.Event()
        self._wake = asyncio.Event()
        self._updated = asyncio.Event()
        self._updates: list[NetworkChanges] = []
        self._unapplied: list[Change] = []
        self._configured: tuple[object, ...] = ()
        self._no_wireguard: str | None = None
        self._probe_at_s = self._check_at_s = self._rotate_at_s = 0.0
        self._conflict = self._claim_problem = ""
        self._uplink_mtu = 0
        self._desired: Endpoint | None = None
        self._is_current = self._is_single_node = False
        self._repairs = 0
        self._repair_error = ""

    def dependencies(self) -> list[Dependency]:
        """See HasDependencies. Whether the tunnel passes traffic is checked by the leader's pings."""
        tunnel = Dependency(
            name="tunnel",
            title="the cluster network's tunnel",
            verb="breaking",
            fix="See `nomadpy network status`. Check whether another program on the host manages its interfaces or routes.",
            probe=self._probe,
            scopes=(NETWORKS,),
        )
        return [tunnel]

    async def _probe(self) -> Reading:
        problem = "the cluster network's tunnel cannot be repaired" if self._repair_error else ""
        return Reading(problem=problem, detail=self._repair_error, exits=self._repairs)

    def hear(self, *, exists: bool) -> None:
        """Take note of whether the cluster has a cluster network, which every heartbeat reports."""
        if exists and not self._exists.is_set():
            self._exists.set()
            if not self._table.index:
                self._membership.decided.clear()

    async def run(self, loaded: asyncio.Event) -> None:
        """Restore the network from disk and then follow the servers. loaded: set once the node has its ID and address."""
        await loaded.wait()
        with contextlib.closing(self._kernel):
            await self._serve()

    async def _serve(self) -> None:
        self._table = await asyncio.to_thread(self._journal.load)
        if self._table.index:
            await self._reconcile()
        elif not self._exists.is_set():
            self._membership.decided.set()
            await self._exists.wait()
        async with asyncio.TaskGroup() as group:
            group.create_task(self._follow(), name="overlay-follow")
            group.create_task(self._announce(), name="overlay-announce")
            await self._maintain()

    # -- servers ----------------------------------------------------------------------------------

    async def _follow(self) -> NoReturn:
        await self._exists.wait()
        backoff, index, restored = Backoff(self._entropy), 0, 0
        while True:
            node = self._proof()
            # The first read is consistent, so that a lagging server cannot undo what is on disk.
            options = QueryOptions(
                min_index=index, wait_ns=int(WAIT_S * 1e9), allow_stale=bool(index)
            )
            request = NetworkChangesRequest(
                node_id=node.node_id, secret_id=node.secret_id, restored=restored, options=options
            )
            try:
                update = await self._caller.call(
                    overlay.CHANGES, request, timeout_s=longest_wait_s(WAIT_S) + _CALL_TIMEOUT_S
                )
            except NomadError as error:
                log.warning("failed to fetch cluster network changes", error=error.message)
                await asyncio.sleep(backoff.next_s())
                continue
            if index and update.restored != restored:
                # After a restore from a backup, indexes can be lower than those that the node has seen.
                index = 0
                await asyncio.sleep(backoff.next_s())
            elif update.index > index:
                backoff.reset()
                index, restored = update.index, update.restored
                self._updates.append(update)
                self._wake.set()
            else:
                await asyncio.sleep(backoff.next_s())

    async def _announce(self) -> NoReturn:
        """Claim a subnet whenever the servers' row differs from this node's endpoint."""
        backoff = Backoff(self._entropy)
        while True:
            await self._updated.wait()
            self._updated.clear()
            node, desired = self._proof(), self._desired
            own_subnet = self._table.of_node(node.node_id)
            if desired is None or (
                own_subnet.endpoint == desired if own_subnet else not self._table.config.enabled
            ):
                self._claim_problem = ""
                continue
            member = self._membership.member
            request = SubnetClaimRequest(
                node_id=node.node_id,
                secret_id=node.secret_id,
                endpoint=desired,
                in_use=member.subnet if member else "",
                can_wait=self._rotation_can_wait(),
            )
            try:
                await self._caller.call(overlay.CLAIM, request, timeout_s=_CALL_TIMEOUT_S)
                backoff.reset()
            except NomadError as error:
                if request.can_wait and isinstance(error, ConflictError):
                    log.info("postponing WireGuard key rotation", reason=error.message)
                    self._rotate_at_s = self._clock.monotonic() + ROTATION_RETRY_S
                else:
                    log.warning("failed to claim a subnet", error=error.message)
                    self._claim_problem = error.message
                    await asyncio.sleep(backoff.next_s())
                self._wake.set()

    def _rotation_can_wait(self) -> bool:
        """Whether the claim only replaces a key that is less than twice as old as it should be."""
        own_subnet = self._table.of_node(self._proof().node_id)
        return (
            own_subnet is not None
            and len(self._keys) > 1
            and own_subnet.endpoint.public_key == self._keys[0].public
            and self._desired is not None
            and self._desired.public_key == self._keys[-1].public
            and (own_subnet.endpoint.address, own_subnet.endpoint.vxlan)
            == (self._desired.address, self._desired.vxlan)
            and self._clock.now_ns() - self._keys[0].created_ns < 2 * self._settings.key_rotation
        )

    # -- the host ---------------------------------------------------------------------------------

    async def _maintain(self) -> NoReturn:
        while True:
            await wait_at_most(self._wake, CHECK_S)
            self._wake.clear()
            updates, self._updates = self._updates, []
            for update in updates:
                if update.config != self._table.config:
                    self._check_at_s = 0.0
                self._unapplied += self._table.apply(update)
                self._is_current, self._is_single_node = True, update.single_node
                try:
                    await asyncio.to_thread(self._journal.record, update, self._table)
                except OSError as error:
                    log.error("failed to store the cluster network's subnets", error=str(error))
            if self._table.index:
                await self._reconcile()
            if self._is_current:
                self._updated.set()

    async def _reconcile(self) -> None:
        try:
            member, problem = await asyncio.to_thread(self._converge)
            self._repair_error = ""
        except (NomadError, OSError) as error:
            # Allocations that joined earlier may still be connected.
            member, problem = (
                self._membership.member,
                getattr(error, "message", without_errno(error)),
            )
            self._configured = ()
            self._repair_error = problem if member and member.tunnels else ""
        self._unapplied = []
        enabled = self._table.config.enabled
        problem = problem if enabled else ""
        if member is None and enabled and not problem:
            return  # The claim is on its way.
        if problem and problem != self._membership.problem:
            log.warning(
                "new allocations use the local bridge, not the cluster network", reason=problem
            )
        backend = (",".join(_NAMES[name] for name in member.tunnels) or NO_TUNNEL) if member else ""
        if member is not None and member != self._membership.member:
            log.info("joined the cluster network", subnet=member.subnet, backend=backend)
        self._membership.update(member, problem)
        attributes = {BACKEND_ATTRIBUTE: backend, PROBLEM_ATTRIBUTE: problem}
        if member is not None and member.host_ports is not None:
            attributes[TUNNELED_PORTS_ATTRIBUTE] = member.host_ports.ports
        self._publish({name: value for name, value in attributes.items() if value})

    def _converge(self) -> tuple[Member | None, str]:
        """Return the node's membership after updating the host, and why new allocations cannot join. Blocks."""
        config, node_id = self._table.config, self._proof().node_id
        own_subnet = self._table.of_node(node_id)
        address = self._settings.address or self._node_address()
        if obstacle := self._obstacle(address):
            self._desired = None
            return None, obstacle
        is_due = self._clock.monotonic() >= self._check_at_s
        if is_due:
            self._check_at_s = self._clock.monotonic() + CHECK_S * 0.9
            self._conflict = host.conflict(config) if self._settings.enabled else _OPTED_OUT
            self._uplink_mtu = host.uplink_mtu(self._node_address())
        tunnels, is_ipv6 = self._tunnels(), ":" in address
        # A single host keeps its network when nodes without tunnels are added, because its jobs depend on it.
        is_alone = len(self._table.subnets) == 1 if own_subnet else self._is_single_node
        can_connect = bool(tunnels) or is_alone
        lacks_tunnels = self._settings.enabled and not can_connect
        problem = self._without_tunnels() if lacks_tunnels else self._conflict
        if own_subnet is None and (problem or not config.enabled):
            self._desired = None
            self._kernel.disconnect()
            return None, problem
        self._kernel.acquire(node_id)
        key, next_key = self._select_keys(
            own_subnet.endpoint.public_key if own_subnet else "", tunnels
        )
        self._desired = Endpoint(
            address=address,
            public_key=next_key.public if next_key else "",
            vxlan=VXLAN in tunnels and not is_ipv6,
        )
        if own_subnet is None or not can_connect:
            self._configured = ()
            return self._while_unassigned(can_connect=can_connect), problem or self._claim_problem
        mtu = self._settings.mtu or self._uplink_mtu - plan.overhead(tunnels, is_ipv6=is_ipv6)
        member = Member(
            config=config,
            subnet=own_subnet.subnet,
            tunnels=tunnels,
            mtu=mtu,
            is_ipv6=is_ipv6,
            host_ports=self._host_ports(address) if tunnels else None,
        )
        keepalive = self._settings.behind_nat or len(self._table.subnets) <= KEEPALIVE_NODES
        desired = (member, address, key)
        if desired == self._configured:
            try:
                self._kernel.update(member, _merged(self._unapplied), keepalive=keepalive)
                if not is_due or self._kernel.is_intact(member):
                    return member, problem
            except OverlayError as error:
                log.warning("failed to update cluster network peers", error=error.message)
            self._repairs += 1
            log.warning("repairing the cluster network")
        self._kernel.configure(
            node_id,
            member,
            self._table.subnets.values(),
            address=address,
            private_key=key.private if key else "",
            keepalive=keepalive,
            moved=_merged(self._unapplied),
        )
        self._configured = desired
        return member, problem

    def _host_ports(self, tunnel_address: str) -> HostPorts | None:
        """Return the ports to offer through the tunnel. A private network needs none, and the rules cost throughput."""
        address, ports = self._node_address(), self._dynamic_ports
        is_exposed = (
            self._settings.behind_nat
            or is_public(tunnel_address)
            or is_public(address)
            or not host.is_local(tunnel_address)
        )
        # The rules would capture the replies to connections from such a port.
        if not is_exposed or ":" in address or host.has_ephemeral_ports(ports):
            return None
        return HostPorts(address, f"{ports[0]}-{ports[-1]}")

    def _while_unassigned(self, *, can_connect: bool) -> Member | None:
        """Keep the network of a node that lost its row, since it usually gets the same subnet back."""
        if can_connect:
            return self._membership.member
        self._kernel.disconnect()
        return None

    def _obstacle(self, address: str) -> str:
        if os.geteuid() != 0:
            return "the agent must run as root"
        if not address:
            return "the node has no IP address: set client { cluster_network { address } }"
        return ""

    def _tunnels(self) -> tuple[str, ...]:
        now_s = self._clock.monotonic()
        if self._no_wireguard is None or (self._no_wireguard and now_s >= self._probe_at_s):
            self._probe_at_s = now_s + PROBE_S
            self._no_wireguard = host.wireguard_obstacle()
        usable = {WIREGUARD: not self._no_wireguard, VXLAN: self._table.config.allow_unencrypted}
        return tuple(name for name, is_usable in usable.items() if is_usable)

    def _without_tunnels(self) -> str:
        return (
            f"{self._no_wireguard}. To use VXLAN without encryption instead, run "
            "`nomadpy network enable -allow-unencrypted`"
        )

    def _select_keys(
        self, announced: str, tunnels: tuple[str, ...]
    ) -> tuple[keys.Key | None, keys.Key | None]:
        """Return the key to use and the key to announce.

        A new key is stored before it is announced, and used only once the servers distribute it, so that this node and its
        peers switch at the same time even if the agent crashes in between.
        """
        if WIREGUARD not in tunnels:
            return None, None
        stored = self._keys or keys.load(self._key_file)
        now_ns, kept = self._clock.now_ns(), stored
        if stored and stored[-1].public == announced:
            kept = stored[-1:]
        is_old = len(kept) == 1 and abs(now_ns - kept[0].created_ns) >= self._settings.key_rotation
        if not kept or (is_old and self._is_current):
            kept = [*kept, keys.generate(self._entropy, now_ns)]
        if kept != stored:
            keys.store(self._key_file, kept)
        self._keys = kept
        is_postponed = self._clock.monotonic() < self._rotate_at_s
        return kept[0], kept[0] if is_postponed else kept[-1]


def _merged(changes: list[Change]) -> list[Change]:
    """Return one change per subnet."""
    merged: dict[str, Change] = {}
    for old, new in changes:
        if row := old or new:
            merged[row.subnet] = (merged.get(row.subnet, (old, new))[0], new)
    return list(merged.values())
