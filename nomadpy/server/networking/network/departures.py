"""Proxy.Departures: tell nodes which instances are gone, and which ones are on nodes that do not respond.

Every server derives the same journal from the log, so a node can switch between them.
"""

import asyncio
import contextlib
import itertools
from collections import deque
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.models.calls.departures import Departure, Departures, DeparturesRequest, Destination
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import proxies
from nomadpy.runtime.event_loop.notifier import ChangeNotifier
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.networking.network.departure_rules import RULES, is_silent, node_destinations
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.schema import NODES

MAX_JOURNAL = 5000
"""A node that is further behind than this misses the oldest departures."""
_MAX_WAIT_S = 300.0


class _Entry(NamedTuple):
    log_index: int
    recorded_s: float
    departure: Departure


class DepartureJournal:
    """Follows the state's change feed, and handles the RPC."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        self._entries: deque[_Entry] = deque(maxlen=MAX_JOURNAL)
        self._silent: dict[str, tuple[Destination, ...]] | None = None
        self._changed_index = self._core.snapshot().index
        self._changes = ChangeNotifier()
        self._core.store.subscribe(self._record, RULES)
        services.router.register(proxies.DEPARTURES, self.departures)

    def _record(self, changes: ChangeSet) -> None:
        snapshot, has_changed = self._core.store.snapshot(), changes.restored
        if changes.restored:
            self._silent = None
        for change in changes.changes:
            if change.before is None or change.table not in RULES:
                continue
            departure = RULES[change.table](snapshot, change)
            if departure is not None and departure.destinations:
                self._entries.append(_Entry(changes.index, self._core.clock.monotonic(), departure))
                has_changed = True
            if change.table == NODES.name and is_silent(change.before) != is_silent(change.after):
                self._silent, has_changed = None, True
        if has_changed:
            self._changed_index = changes.index
            self._changes.beat()

    async def departures(self, _: CallContext, request: DeparturesRequest) -> Departures:
        """Block until something has changed since the node's last reply."""
        await self._queries.caught_up()
        known_node(self._core.snapshot(), request.node_id, request.secret_id)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(min(request.options.wait_ns / 1e9, _MAX_WAIT_S)):
                while request.since and self._changed_index <= request.since:
                    await self._changes.upcoming.wait()
        snapshot, now_s = self._core.snapshot(), self._core.clock.monotonic()
        if self._silent is None:
            self._silent = {
                node.id: destinations
                for node in snapshot.nodes()
                if is_silent(node) and (destinations := node_destinations(snapshot, node))
            }
        since = request.since or snapshot.index
        recent = itertools.takewhile(lambda entry: entry.log_index > since, reversed(self._entries))
        return Departures(
            index=snapshot.index,
            departures=[replace(row.departure, age_s=now_s - row.recorded_s) for row in recent],
            silent=self._silent,
        )
