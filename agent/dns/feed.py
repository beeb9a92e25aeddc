"""Fetch service names from the servers and add them to the proxy's table. Runs in the agent."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import msgspec

from nomadpy.agent.dns.settings import DnsSettings
from nomadpy.agent.proxy.controller.local_allocations import Residents
from nomadpy.agent.proxy.controller.table_watcher import tables
from nomadpy.agent.proxy.listen_addresses import Names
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

WAIT_S = 60.0
"""The blocking query wait time. Load balancer hostnames are resolved again after each query."""
INSTANCES_PER_S = 2000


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
    ) -> None:
        """settings: None if DNS is disabled. places: adds the current gateways; may block."""
        self._caller = caller
        self._proof = proof
        self._entropy = entropy
        self._registered = registered
        self._residents = residents
        self._settings = settings
        self._places = places
        self._known: list[ProxiedService] | None = None
        self._problems: list[ListenerError] = []
        self._old_servers = False
        self.changes = ChangeNotifier()

    @property
    def is_ready(self) -> bool:
        """Whether the names have been fetched, or are not needed."""
        return self._known is not None or self._old_servers or not self._is_wanted

    @property
    def _is_wanted(self) -> bool:
        """Whether DNS has possible users: a task with its own network, or an address configured by the operator."""
        return self._settings is not None and bool(self._settings.listen or self._residents.all())

    async def follow(self) -> None:
        """Watch the servers for name changes once DNS is needed. Returns immediately if DNS is disabled."""
        if self._settings is None:
            return
        await self._registered.wait()
        while True:
            upcoming = self._residents.changes.upcoming
            if self._is_wanted:
                break
            await upcoming.wait()
        resolver = Names()
        services: list[ProxiedService] = []
        async for table in tables(
            proxies.NAMES, self._caller, self._proof, self._entropy, wait_s=WAIT_S
        ):
            if table is None:
                self._old_servers = True
                self.changes.beat()
                continue
            if table.packed:
                services = await asyncio.to_thread(unpack, table.packed)
            found = await resolver.resolved(services)
            if found != self._known:
                self._known = found
                self.changes.beat()
            await asyncio.sleep(pause_s(services))

    async def add_to(self, table: Table) -> Table:
        """The table with names, when somebody may ask for them."""
        if self._settings is None or self._known is None or not self._is_wanted:
            return table
        settings = await asyncio.to_thread(self._places, self._settings)
        return msgspec.structs.replace(table, dns=settings, names=self._known)

    def take(self, status: Status) -> None:
        """Log what could not be opened, once."""
        for problem in status.name_errors:
            if problem not in self._problems:
                log.warning(
                    "cannot serve DNS on a node address",
                    listener=str(problem.listener),
                    reason=problem.reason,
                )
        self._problems = status.name_errors


def pause_s(services: list[ProxiedService]) -> float:
    """The delay between queries, which keeps a large cluster's names from saturating its network."""
    return 0.5 + sum(len(one.instances) for one in services) / INSTANCES_PER_S
