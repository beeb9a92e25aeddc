"""Track and call the servers in other regions.

Every server sends hellos to every server in the other regions. A hello lists the servers in the
sender's region and one address for each other region, so a single join connects them all. The
leader stores these lists for servers to use after a restart.

User requests use separate connections, because each connection has a concurrency limit and
blocking queries must not delay hellos.
"""

import asyncio
from collections.abc import AsyncIterator

import msgspec

from nomadpy.feature_state.regions import REGION_SERVERS, RegionServersSet
from nomadpy.hcl.durations import go_quote
from nomadpy.models.calls import ServerHello
from nomadpy.models.cluster.regions import RegionHello, RegionServer
from nomadpy.pki.roles import FEDERATED
from nomadpy.rpc.connection import Connection
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import regions
from nomadpy.rpc.pool import Pool
from nomadpy.runtime import logs
from nomadpy.runtime.errors import (
    ConnectionLostError,
    DeadlineError,
    DefiniteError,
    NoLeaderError,
    NomadError,
    UnreachableError,
)
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.event_loop.task_owner import OneForEach
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.members import GOODBYE, Member, Members

log = logs.get(__name__)

HELLO_INTERVAL_S = 2.0
HELLO_TIMEOUT_S = 5.0
FAILED_AFTER_S = 10.0
MAX_SERVERS = 32
"""The limit per remote region."""


class Peers:
    """This server's view of the other regions."""

    def __init__(self, core: Core, members: Members, pool: Pool) -> None:
        self._core = core
        self._members = members
        self._control, self._users = pool.separate(), pool.separate()
        self._servers: dict[str, dict[str, RegionServer]] = {}  # by region and address
        self._seen: dict[str, float] = {}  # when an address answered, or was learned
        self._silent: set[str] = set()  # addresses whose last call failed
        self._warned: set[str] = set()
        self._hints: dict[str, str] = {}  # by region
        self._wake = asyncio.Event()

    def regions(self) -> list[str]:
        """Return this region and all joined regions, including unreachable ones."""
        return sorted({self._core.settings.region, *self._servers})

    def all(self) -> list[Member]:
        """The servers of the other regions."""
        return [
            Member(
                ServerHello(region=region, http="", **msgspec.structs.asdict(server)),
                self._seen[address],
                "alive" if self._is_alive(address) else "failed",
            )
            for region, servers in sorted(self._servers.items())
            for address, server in servers.items()
        ]

    def _is_alive(self, address: str) -> bool:
        seen = self._seen.get(address)
        return seen is not None and self._core.clock.monotonic() - seen <= FAILED_AFTER_S

    def _alive(self, region: str) -> list[str]:
        return [address for address in self._servers.get(region, ()) if self._is_alive(address)]

    # -- calls ------------------------------------------------------------------------------------------

    async def call[Q: msgspec.Struct, R: msgspec.Struct](
        self, region: str, method: Method[Q, R], request: Q, *, timeout_s: float, repeat: bool
    ) -> R:
        """Try the region's servers in order. repeat: also retry after an indefinite error. Raises NomadError."""
        failure: NomadError = no_path(region)
        async for connection in self.connections(region, for_user=method is regions.FORWARD):
            try:
                return await connection.call(method, request, timeout_s=timeout_s)
            except (UnreachableError, NoLeaderError) as error:
                failure = error
            except (ConnectionLostError, DeadlineError) as error:
                self._silent.add(connection.address)
                if not repeat:
                    raise
                failure = error
        raise failure

    async def connections(self, region: str, *, for_user: bool) -> AsyncIterator[Connection]:
        """Yield a connection to each of a region's live servers. Raises DefiniteError for an unknown region."""
        if region not in self._servers:
            raise self._not_joined(region)
        addresses = self._alive(region)
        self._core.entropy.shuffle(addresses)
        for address in sorted(addresses, key=self._silent.__contains__):
            try:
                connection = await (self._users if for_user else self._control).get(
                    address, FEDERATED
                )
            except NomadError as error:
                log.debug("cannot connect to another region", address=address, error=error.message)
                continue
            # Requests carry tokens, and the address may belong to another region by now.
            if connection.peer.region == region:
                yield connection

    def _not_joined(self, region: str) -> DefiniteError:
        if region in self._core.settings.federated_regions:
            return no_path(
                region,
                "it has not joined yet. Run `nomadpy server join` with the address of one of its servers",
            )
        known = ", ".join(self.regions())
        return no_path(
            region,
            f"the known regions are {known}. Check -region, NOMAD_REGION and the job's region",
        )

    # -- hellos -----------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Send hellos until canceled."""
        try:
            async with asyncio.TaskGroup() as group:
                greetings = OneForEach(group, self._greet, name="region-hello")
                storing = OneForEach(group, self._store, name="region-store")
                while True:
                    self._load_stored()
                    self._wake.clear()
                    greetings.start(self._targets())
                    storing.start(sorted(self._servers))
                    self._end_calls_to_failed()
                    await wait_at_most(self._wake, HELLO_INTERVAL_S)
        finally:
            await self._control.close()
            await self._users.close()

    async def greet(self, address: str) -> None:
        """Exchange hellos with a server of another region. Raises NomadError."""
        connection = await self._control.get(address, FEDERATED)
        reply = await connection.call(regions.HELLO, self._hello(), timeout_s=HELLO_TIMEOUT_S)
        self._learn(connection.peer.region, reply)
        self._members.foreign.add(address)
        self._seen[address] = self._core.clock.monotonic()
        self._silent.discard(address)
        self._warned.discard(address)

    async def handle_hello(self, context: CallContext, hello: RegionHello) -> RegionHello:
        """Answer Region.Hello."""
        self._learn(context.peer.region, hello)
        return self._hello()

    async def _greet(self, address: str) -> None:
        try:
            await self.greet(address)
        except NomadError as error:
            log_at_level = log.debug if address in self._warned else log.warning
            self._warned.add(address)
            self._silent.add(address)
            log_at_level(
                "no server in another region is responding", address=address, error=error.message
            )

    def _hello(self) -> RegionHello:
        in_raft = {server.id for server in self._members.configuration}
        return RegionHello(
            servers=[
                msgspec.convert(member.hello, RegionServer, from_attributes=True)
                for member in self._members.all()
                if member.status == "alive"
                or (member.status != GOODBYE and member.hello.id in in_raft)
            ],
            complete=self._core.raft.is_leader,
            others={name: alive[0] for name in self._servers if (alive := self._alive(name))},
        )

    def _learn(self, region: str, hello: RegionHello) -> None:
        if region not in self._servers:
            log.info("region joined", region=region)
        servers = {} if hello.complete else dict(self._servers.get(region, {}))
        servers.update((server.rpc, server) for server in hello.servers)
        self._servers[region] = dict(sorted(servers.items())[:MAX_SERVERS])
        for address in self._servers[region]:
            if address not in self._seen:
                self._seen[address] = self._core.clock.monotonic()
                self._wake.set()
        for name in self._core.settings.federated_regions:
            if name in hello.others:
                self._hints[name] = hello.others[name]

    def _targets(self) -> list[str]:
        settings = self._core.settings
        targets = {address for servers in self._servers.values() for address in servers}
        missing = [name for name in settings.federated_regions if not self._alive(name)]
        if missing and self._core.raft.initialized:
            local_addresses = {member.hello.rpc for member in self._members.all()}
            targets.update(self._members.join_addresses() - local_addresses)
            targets.update(self._hints[name] for name in missing if name in self._hints)
        return sorted(targets)

    def _end_calls_to_failed(self) -> None:
        """A blocking query or stream would otherwise hang for minutes on a broken link."""
        # A new control connection carries the hello that may end the failure.
        older = [connection for connection in self._control.connections if connection.received_data]
        for connection in (*self._users.connections, *older):
            if not self._is_alive(connection.address):
                connection.close()

    def _load_stored(self) -> None:
        stored = self._core.snapshot().rows(REGION_SERVERS)
        for region in self._core.settings.federated_regions:
            if not self._alive(region) and (servers := stored.get(region)):
                self._learn(region, RegionHello(servers=servers))

    async def _store(self, region: str) -> None:
        core, servers = self._core, list(self._servers[region].values())
        if core.raft.is_leader and core.snapshot().rows(REGION_SERVERS).get(region) != servers:
            try:
                await core.propose(RegionServersSet(region=region, servers=servers))
            except NomadError as error:
                log.debug(
                    "failed to store a region's servers; retrying",
                    region=region,
                    error=error.message,
                )


def no_path(region: str, why: str = "none of its servers are responding") -> DefiniteError:
    """Return the error for an unreachable region. It starts with Nomad's message, which clients match."""
    return DefiniteError(f"No path to region {go_quote(region[:80])}: {why}")
