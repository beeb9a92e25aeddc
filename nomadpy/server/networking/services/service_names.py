"""Proxy.Names: all registered services, for the DNS servers on the nodes.

The list can be large, so it is built and encoded off the event loop, once for all nodes.
"""

import asyncio

from nomadpy.feature_state.network.dns_names import named_instance, names_of
from nomadpy.models import calls
from nomadpy.models.nodes.proxy import pack
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import proxies
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.long_work import RunBlocking
from nomadpy.server.kernel.reads.query import Found
from nomadpy.state.engine.memo import Memo
from nomadpy.state.engine.snapshot import Snapshot

_TABLES = ("services", "virtual_addresses", "alloc_endpoints")


class ServiceNames:
    """RPC handlers."""

    def __init__(self, services: Services, run_blocking: RunBlocking) -> None:
        """run_blocking: runs a function off the event loop."""
        self._core = services.core
        self._queries = services.queries
        self._run_blocking = run_blocking
        self._cached = calls.NameTable()
        self._instances = Memo(named_instance)
        self._build_lock = asyncio.Lock()
        services.router.register(proxies.NAMES, self.names)

    async def names(self, _: CallContext, request: calls.ProxyTableRequest) -> calls.NameTable:
        """Block until there are newer names than the node has."""
        await self._queries.caught_up()
        known_node(self._core.snapshot(), request.node_id, request.secret_id)

        def read(snapshot: Snapshot) -> Found:
            changed = str(snapshot.table_index(*_TABLES)) != request.mark
            return Found(index=request.options.min_index + changed, value=changed)

        result = await self._queries.find(
            request.options, [("table", table) for table in _TABLES], read
        )
        if not result.value:
            return calls.NameTable(mark=request.mark)
        async with self._build_lock:
            snapshot = self._core.snapshot()
            index = snapshot.table_index(*_TABLES)
            if not is_good(_number(self._cached.mark), index, _number(request.mark)):
                packed = await self._run_blocking(lambda: self._pack(snapshot))
                self._cached = calls.NameTable(mark=str(index), packed=packed)
            return self._cached

    def _pack(self, snapshot: Snapshot) -> bytes:
        rows = {(row.namespace, row.id): row for row in snapshot.services()}
        return pack(names_of(snapshot, self._instances.map(snapshot, rows)))


def is_good(made: int, index: int, known: int) -> bool:
    """Whether the cached names are recent enough for a node. All three arguments are service table
    indexes, or -1.

    Anything newer than the node's copy is enough, because it queries again soon. Nodes pause
    between queries, so names are built at most once per pause, however often services change.
    """
    return made == index or 0 < known < made < index


def _number(mark: str) -> int:
    return int(mark) if mark.isascii() and mark.isdigit() else -1
