"""Track cluster membership. Each server sends a hello to the others every second, and silence means
failure.

Each address has its own task, so an unresponsive host does not delay the others. An incoming
hello proves that its sender is alive, but only a dial confirms its address (address_claims.py).

The cluster bootstraps when exactly `bootstrap_expect` servers all know each other and expect
the same number. They then start Raft from the same peer list. This prevents two halves from
forming separate clusters, and no cluster forms if there are more servers than expected. A
server that starts later finds the others initialized and waits for the leader to add it
(peers/autopilot.py), or to send it the log if it is already a peer.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Protocol

import msgspec

from nomadpy.models.calls import ServerAddress, ServerHello, ServerHelloReply, StateSums
from nomadpy.models.cluster.cluster_status import BackupStatus, CertificateExpiry
from nomadpy.models.cluster.hosts import LeaderGap
from nomadpy.models.cluster.machines import are_different
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import servers
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import AddressError, NomadError
from nomadpy.runtime.event_loop.task_owner import OneForEach
from nomadpy.runtime.event_loop.ticks import next_tick
from nomadpy.server.kernel.address_claims import AddressClaims
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.settings import ServerSettings

log = logs.get(__name__)

HELLO_INTERVAL_S = 1.0
HELLO_TIMEOUT_S = 3.0
"""Includes the dial, if there is no connection yet."""
FAILED_AFTER_S = 5.0
"""Longer than the two combined, so that one lost hello is not a failure."""
GOODBYE = "left"


class Outgoing(Protocol):
    """The subset of rpc.pool.Pool that Members uses."""

    async def call[Q: msgspec.Struct, R: msgspec.Struct](
        self, address: str, method: Method[Q, R], request: Q, *, timeout_s: float | None = None
    ) -> R: ...


Bootstrap = Callable[[list[ServerAddress]], Awaitable[None]]
"""Starts Raft from a list of servers; see Server."""


class Member(msgspec.Struct):
    """A server's last known state. `seen` is in monotonic seconds, and `status` is alive, failed or
    left.
    """

    hello: ServerHello
    seen: float
    status: str = "alive"


class Members:
    """This server's view of all servers."""

    def __init__(
        self,
        core: Core,
        outgoing: Outgoing,
        bootstrap: Bootstrap,
        configuration: Callable[[], list[ServerAddress]],
        *,
        clock: Clock,
    ) -> None:
        self._core = core
        self._settings: ServerSettings = core.settings
        self._outgoing = outgoing
        self._bootstrap = bootstrap
        self._clock = clock
        self._members: dict[str, Member] = {}
        self.pruned: set[str] = set()
        """The IDs that an operator deleted. Other servers still list them, which must not bring them back."""
        self._configuration = configuration
        self._warned_ids: frozenset[str] = frozenset()
        self._leaving = False
        self._removed = False
        self._refused = ""
        self._claims = AddressClaims()
        self._differing: set[str] = set()
        """Servers that were already logged for an acl.enabled mismatch."""
        self._silent: dict[str, bool] = {}  # address: whether it can never be used
        self.foreign: set[str] = set()  # addresses in other regions, set by regions/peers.py
        self.discovered: list[str] | None = []
        """What the queries in retry_join have found, or None until they find something. The daemon sets it."""
        self._greeted_discovered: list[str] | None = []
        self.checked: StateSums | None = None  # sent with each hello, set by state_check.py
        self.found: Callable[[str, str], None] = lambda _id, _address: None
        """Told at which address a server has answered."""
        self.durable: Callable[[], tuple[int, int]] = lambda: (0, 0)
        self.remember: Callable[[str, tuple[int, int]], None] = lambda _id, _durable: None
        """These two exchange what Raft needs to detect a disk that went back in time."""
        self.too_old: Callable[[ServerHello], str] = lambda _hello: ""  # set by log_format.py
        self.upgraded_since_ns: Callable[[], int] = lambda: 0  # set by log_format.py
        self.leader_gap: Callable[[], LeaderGap | None] = lambda: None  # set by alerts/monitor.py
        self.expiry: CertificateExpiry | None = None  # set by daemon/certificates/expiry_report.py
        self.backups: Callable[[], list[BackupStatus]] = list
        self.failing_dependencies: Callable[[], str] = str  # set by daemon/process.py

    @property
    def configuration(self) -> list[ServerAddress]:
        """Return the servers in the Raft configuration, or [] before bootstrap."""
        return self._configuration()

    def me(self) -> ServerHello:
        """Return this server's current hello message."""
        settings, raft = self._settings, self._core.raft
        leader = raft.leader
        return ServerHello(
            id=settings.id,
            name=settings.name,
            region=settings.region,
            datacenter=settings.datacenter,
            rpc=settings.rpc_address,
            http=settings.http_address,
            version=settings.version,
            expect=settings.bootstrap_expect,
            initialized=raft.initialized,
            leader_id=leader.id if leader else "",
            raft_index=raft.last_index,
            raft_term=raft.term,
            known=sorted({settings.id, *self._members}),
            configuration=self.configuration,
            leaving=self._leaving,
            formats=settings.log_formats,
            build=settings.build,
            checked=self.checked,
            access_control=settings.acl_enabled,
            upgraded_since_ns=self.upgraded_since_ns(),
            expiry=self.expiry,
            leader_gap=self.leader_gap(),
            backups=self.backups(),
            auto_advertise=settings.auto_advertise,
            has_acme_block=settings.acme is not None,
            machine=settings.machine,
            durable=self.durable(),
            failing_dependencies=self.failing_dependencies(),
        )

    def leave(self) -> None:
        """Announce that this server is leaving, so that the others do not add it again."""
        self._leaving = True

    def handle_hello(self, hello: ServerHello) -> ServerHelloReply:
        """Answer another server's hello, and remember it."""
        rejection = self._note(hello)
        return ServerHelloReply(
            me=self.me(),
            members=[m.hello for m in self.all()],
            removed=hello.id in self._core.raft.removed,
            # Despite the field's name, the peer treats it as the reason it cannot participate.
            too_old=rejection or self.too_old(hello),
        )

    def all(self) -> list[Member]:
        """Every member, this server included, by name."""
        local = Member(self.me(), self._clock.monotonic())
        return sorted([local, *self._others()], key=lambda m: (m.hello.name, m.hello.id))

    def _others(self) -> Iterable[Member]:
        """Return the other members, with their current status."""
        now = self._clock.monotonic()
        for member in self._members.values():
            if member.status != GOODBYE:
                silent = now - member.seen > FAILED_AFTER_S
                member.status = "failed" if silent else "alive"
        return self._members.values()

    def by_id(self, server_id: str) -> Member | None:
        """One member, or None."""
        return next((m for m in self.all() if m.hello.id == server_id), None)

    def addresses(self) -> list[ServerAddress]:
        """Live servers for agents to talk to, the leader first."""
        leader, settings = self._core.raft.leader, self._settings
        others = [member.hello for member in self._others() if member.status == "alive"]
        live = [ServerAddress(name=hello.name, rpc=hello.rpc, id=hello.id) for hello in others]
        live.append(ServerAddress(name=settings.name, rpc=settings.rpc_address, id=settings.id))
        live.sort(
            key=lambda server: (leader is None or server.id != leader.id, server.name, server.id)
        )
        return live

    def answering(self) -> dict[str, str]:
        """Map each confirmed address of another live server to its ID."""
        return {
            m.hello.rpc: m.hello.id
            for m in self.all()
            if m.status == "alive" and self._claims.found_at(m.hello.rpc) == m.hello.id
        }

    def other_addresses(self) -> list[str]:
        """The RPC addresses of the other live servers."""
        local_address = self._settings.rpc_address
        return [server.rpc for server in self.addresses() if server.rpc != local_address]

    def is_alone(self) -> bool:
        """Whether this server has yet to join a cluster, or reaches none of its servers."""
        return not self._core.raft.initialized or not self.other_addresses()

    def join_addresses(self) -> set[str]:
        """The RPC addresses that retry_join lists or has found."""
        return {*self._settings.retry_join, *(self.discovered or ())}

    async def run(self) -> None:
        """Send hellos to all servers until canceled."""
        async with asyncio.TaskGroup() as group:
            greetings = OneForEach(group, self._greet, name="hello")
            while True:
                if self._core.raft.initialized:
                    greetings.start(self._targets())
                    await next_tick(HELLO_INTERVAL_S)
                else:
                    # Hear from every server first, so that an existing cluster is not overlooked.
                    self._greeted_discovered = self.discovered
                    await self.greet_all()
                    await self._maybe_bootstrap()
                    await asyncio.sleep(0.25)

    async def greet_all(self) -> None:
        """Send one hello to every server, and wait for the responses."""
        async with asyncio.TaskGroup() as group:
            OneForEach(group, self._greet, name="hello").start(self._targets())

    def _targets(self) -> list[str]:
        known = {m.hello.rpc for m in self._members.values() if m.status != GOODBYE}
        known.update(server.rpc for server in self.configuration)
        if self.is_alone():
            # Every address may have changed since the last start, and these names resolve to the new ones.
            known.update(self.join_addresses() - self.foreign)
        known.discard(self._settings.rpc_address)
        return sorted(known)

    def force_leave(self, name: str, *, prune: bool) -> None:
        """Treat a member as gone until its next hello; prune deletes it. An unknown name changes nothing."""
        for member in list(self._members.values()):
            hello = member.hello
            if name in (hello.name, f"{hello.name}.{hello.region}"):
                member.status = GOODBYE
                if prune:
                    del self._members[hello.id]
                    self.pruned.add(hello.id)

    async def _greet(self, address: str) -> None:
        try:
            await self.greet(address)
        except NomadError as error:
            # Log only once, because this is retried every second.
            log_at_level = log.debug if address in self._silent else log.warning
            self._silent[address] = isinstance(error, AddressError)
            log_at_level("server is not responding", address=address, error=error.message)
        else:
            self._silent.pop(address, None)

    async def greet(self, address: str) -> None:
        """Exchange hellos with one address. Raises NomadError if it does not respond."""
        reply = await self._outgoing.call(
            address, servers.HELLO, self.me(), timeout_s=HELLO_TIMEOUT_S
        )
        self._note(reply.me, found_at=address)
        if reply.removed and not self._removed:
            self._removed = True
            log.error(
                "this server was removed from the cluster: to join as a new server, stop it, "
                "rename its raft directory to keep it, and restart it",
                told_by=reply.me.name,
            )
        if reply.too_old and reply.too_old != self._refused:
            log.error(
                "this server is not participating in the cluster",
                reason=reply.too_old,
                told_by=reply.me.name,
            )
        self._refused = reply.too_old
        known_addresses = {m.hello.rpc for m in self._members.values()} | {
            self._settings.rpc_address
        }
        for hello in reply.members:
            is_new = hello.id not in self._members and hello.id not in self.pruned
            if is_new and hello.rpc not in known_addresses:
                # Known only secondhand. It counts once it responds, but its address is worth trying.
                self._members[hello.id] = Member(hello, self._clock.monotonic())

    async def responding_machine(self, server_id: str) -> str:
        """Return the machine that responds as a member at its known address, or ""."""
        address = self._members[server_id].hello.rpc
        try:
            reply = await self._outgoing.call(
                address, servers.HELLO, self.me(), timeout_s=HELLO_TIMEOUT_S
            )
        except NomadError:
            return ""
        return reply.me.machine if reply.me.id == server_id else ""

    def _may_be_copy(self, hello: ServerHello, found_at: str) -> bool:
        """A server stays on its machine until that is silent, or another one responds at its address."""
        known = self._members.get(hello.id)
        if known is None:
            # This server has just started, so the configured address gets the first chance.
            configured = {server.id: server.rpc for server in self.configuration}
            address = configured.get(hello.id, hello.rpc)
            is_vacated = address in self._silent or self._claims.found_at(address)
            return not is_vacated and address not in (
                hello.rpc,
                found_at,
                self._settings.rpc_address,
            )
        is_alive = self._clock.monotonic() - known.seen <= FAILED_AFTER_S
        is_replaced = found_at == known.hello.rpc
        return is_alive and not is_replaced and are_different(known.hello.machine, hello.machine)

    def _note(self, hello: ServerHello, *, found_at: str = "") -> str:
        """Record a hello, and return why its sender is rejected, or "". found_at: the address that was dialed."""
        if hello.id == self._settings.id:
            return ""
        if hello.region != self._settings.region:
            log.warning(
                "received a hello from another region", name=hello.name, region=hello.region
            )
            return ""
        if self._may_be_copy(hello, found_at):
            return ""  # A real copy finds out through Hosts.Claim.
        known = self._members.get(hello.id)
        self.remember(hello.id, hello.durable)
        if hello.rpc == found_at:
            self._claims.answered(hello)
            self.found(hello.id, hello.rpc)
            for other in self._others_at(hello):
                # It was replaced: that host lost its data and came back as a different server.
                del self._members[other]
        elif hello.rpc == self._settings.rpc_address or (
            self._claims.found_at(hello.rpc) != hello.id and self._others_at(hello)
        ):
            is_local = hello.rpc == self._settings.rpc_address
            rejection = self._claims.contest(hello, holder=self._settings.name if is_local else "")
            if known is None:
                return rejection
            # It is alive, so keep using its previous address.
            hello = msgspec.structs.replace(hello, rpc=known.hello.rpc)
        if known is None:
            log.info("server joined", name=hello.name, address=hello.rpc, id=hello.id)
            self.pruned.discard(hello.id)
        self._compare_access_control(hello)
        status = GOODBYE if hello.leaving else "alive"
        self._members[hello.id] = Member(hello, self._clock.monotonic(), status)
        return ""

    def _compare_access_control(self, hello: ServerHello) -> None:
        acl_enabled = self._settings.acl_enabled
        if hello.access_control == acl_enabled or not self._core.raft.is_leader:
            self._differing.discard(hello.id)
        elif hello.id not in self._differing:
            self._differing.add(hello.id)
            log.warning(
                "acl.enabled on this server differs from the leader's; use the same value on all "
                "servers",
                name=hello.name,
                id=hello.id,
                enabled=hello.access_control,
                enabled_on_leader=acl_enabled,
            )

    def _others_at(self, hello: ServerHello) -> list[str]:
        """Return the IDs of other servers known at this hello's address."""
        return [
            m.hello.id
            for m in self._members.values()
            if m.hello.rpc == hello.rpc and m.hello.id != hello.id and m.status != GOODBYE
        ]

    def _has_ungreeted(self) -> bool:
        """Whether the queries in retry_join may yet lead to an existing cluster."""
        return self.discovered is None or self.discovered != self._greeted_discovered

    async def _maybe_bootstrap(self) -> None:
        if self._core.raft.initialized:
            return
        local_id = self._settings.id
        if any(member.hello.initialized for member in self._members.values()):
            return
        expect = self._settings.bootstrap_expect
        if expect == 0:
            return
        if expect == 1 and (any(self._silent.values()) or self._has_ungreeted()):
            # It may be trying to join a cluster at a mistyped address, and could never join after
            # bootstrapping its own.
            return
        all_ids = {local_id, *self._members}
        if len(all_ids) > expect:
            self._warn_once(
                frozenset(all_ids),
                "cannot bootstrap: found more servers than bootstrap_expect; start exactly that "
                "many",
                expect=expect,
                found=len(all_ids),
            )
            return
        if len(all_ids) < expect:
            return
        for member in self._members.values():
            hello = member.hello
            if hello.expect != expect or set(hello.known) != all_ids:
                return
        listed = [
            ServerAddress(name=h.name, rpc=h.rpc, id=h.id)
            for h in sorted(
                [self.me(), *(m.hello for m in self._members.values())], key=lambda h: h.id
            )
        ]
        try:
            await self._bootstrap(listed)
        except NomadError as error:
            # A leader may have just sent us the peer list.
            log.warning("this server did not bootstrap the cluster", error=error.message)

    def _warn_once(self, ids: frozenset[str], text: str, **fields: object) -> None:
        """Warn once for each set of servers."""
        if ids != self._warned_ids:
            self._warned_ids = ids
            log.error(text, **fields)
