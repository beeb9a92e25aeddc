"""Fetch service names from the servers and add them to the proxy's table. Runs in the agent."""

import asyncio
from collections.abc import Callable

import msgspec

from nomadpy.agent.dns.consul_feed import ConsulFeed
from nomadpy.agent.dns.settings import DnsSettings
from nomadpy.agent.proxy.controller.local_allocations import Residents
from nomadpy.agent.proxy.controller.table_watcher import NAMES_WAIT_S, pause_s, tables
from nomadpy.agent.proxy.instance_resolver import Names
from nomadpy.agent.proxy.messages import ListenerError, Status
from nomadpy.agent.proxy.table import Table
from nomadpy.agent.services.certificates import NodeProof
from nomadpy.models.nodes.proxy import ProxiedService, unpack
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import proxies
from nomadpy.runtime import logs
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.event_loop.notifier import ChangeNotifier

log = logs.get(__name__)


class NameFeed:
    """Runs alongside NodeProxy."""

    def __init__(
        self,
        caller: Caller,
        proof: Callable[[], NodeProof],
        entropy: Entropy,
        *,
        registered: asyncio.Event,
        residents: Residents,
        settings: DnsSettings | None,
        places: Callable[[DnsSettings], DnsSettings],
        consul: ConsulFeed | None = None,
    ) -> None:
        """settings: None if DNS is disabled. places: adds the current gateways; may block. consul: None if that domain is forwarded."""
        self._consul = consul
        self._caller = caller
        self._proof = proof
        self._entropy = entropy
        self._registered = registered
        self._residents = residents
        self._settings = settings
        self._add_gateways = places
        self._known: list[ProxiedService] | None = None
        self._problems: list[ListenerError] = []
        self.changes = ChangeNotifier() if consul is None else consul.changes

    @property
    def is_ready(self) -> bool:
        """Whether the names have been fetched, or are not needed."""
        has_consul = self._consul is None or self._consul.known is not None
        return (self._known is not None and has_consul) or not self._is_wanted

    @property
    def _is_wanted(self) -> bool:
        """Whether DNS has possible users: a task with its own network, a container, or an address configured by the operator."""
        users = self._residents.containers or self._residents.all()
        return self._settings is not None and bool(self._settings.listen or users)

    async def follow(self) -> None:
        """Watch the servers for name changes once DNS is needed."""
        await self._registered.wait()
        async with asyncio.TaskGroup() as group:
            if self._consul is not None:
                group.create_task(self._consul.follow(), name="consul-names")
            if self._settings is not None:
                await self._follow_nomad()

    async def _follow_nomad(self) -> None:
        while True:
            upcoming = self._residents.changes.upcoming
            if self._is_wanted:
                break
            await upcoming.wait()
        if self._consul is not None:
            self._consul.wanted.set()
        resolver = Names()
        services: list[ProxiedService] = []
        async for table in tables(
            proxies.NAMES, self._caller, self._proof, self._entropy, wait_s=NAMES_WAIT_S
        ):
            if table.packed:
                services = await asyncio.to_thread(unpack, table.packed)
            resolved = await resolver.resolved(services)
            if resolved != self._known:
                self._known = resolved
                self.changes.beat()
            await asyncio.sleep(pause_s(services))

    async def add_to(self, table: Table) -> Table:
        """Add the names to the table if DNS has possible users."""
        if self._settings is None or self._known is None or not self._is_wanted:
            return table
        settings = await asyncio.to_thread(self._add_gateways, self._settings)
        table = msgspec.structs.replace(table, dns=settings, names=self._known)
        if self._consul is None:
            return table
        # Each allocation gets a listener of its own.
        residents = self._residents.all()
        return msgspec.structs.replace(table, consul=self._consul.known, residents=residents)

    def take(self, status: Status) -> None:
        """Log each listener error once."""
        for problem in status.name_errors:
            if problem not in self._problems:
                log.warning(
                    "cannot serve DNS on a node address",
                    listener=str(problem.listener),
                    reason=problem.reason,
                )
        self._problems = status.name_errors
