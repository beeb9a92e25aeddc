"""Usage.*: query every client for its usage history, and merge the replies.

Any server can respond, even without a leader. Access depends only on the namespace that a client
recorded with each series, so it still applies after a job is purged.
"""

import asyncio

import msgspec

from nomadpy.models.envelope import ALL_NAMESPACES, Answer
from nomadpy.models.nodes.node import Node
from nomadpy.models.usage import (
    NodeUsageRequest,
    UnreachableNode,
    UsageHistory,
    UsageRead,
    WasteReport,
)
from nomadpy.rpc.authorization import granted, namespace_of
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import usage
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.runtime.units import SECOND
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.observability.usage import parameters, waste
from nomadpy.server.observability.usage.fan_out import query_nodes, without_names
from nomadpy.server.observability.usage.merge import MergedSeries

_SERIES_PER_YIELD = 50


class Usage:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._router = services.router
        self._long_work = services.long_work
        services.router.register(usage.HISTORY, self.history)
        services.router.register(usage.NODE_HISTORY, self.node_history)
        services.router.register(usage.WASTE, self.waste)

    async def history(self, context: CallContext, request: UsageRead) -> Answer:
        """Return the usage of tasks, jobs, namespaces or services."""
        group_by = parameters.grouping(request)
        if group_by == "node":
            raise InvalidRequestError(f"by=node requires {usage.NODE_HISTORY}")
        return await self._history(context, request, group_by, self._namespaces(context, request))

    async def node_history(self, context: CallContext, request: UsageRead) -> Answer:
        """Return the usage of whole hosts."""
        if parameters.grouping(request) != "node":
            raise InvalidRequestError(f"{usage.NODE_HISTORY} requires by=node")
        return await self._history(context, request, "node", None)

    async def waste(self, context: CallContext, request: UsageRead) -> Answer:
        """Return reserved and used resources by job and namespace."""
        now_s = self._core.clock.now_ns() // SECOND
        prices = waste.Prices(
            parameters.price(request.flags, "cpu_price"),
            parameters.price(request.flags, "memory_price"),
        )
        query = NodeUsageRequest(
            window=parameters.total_window(request.flags, now_s),
            by="job",
            metrics=waste.WASTE_METRICS,
            namespaces=self._namespaces(context, request),
            jobs=parameters.names(request.jobs, "job"),
            totals=True,
        )
        merged, unreachable = await self._collect(context, query, self._nodes(""))

        def encode() -> bytes:
            jobs = waste.by_job(merged.totals(), prices)
            return msgspec.json.encode(
                WasteReport(
                    since=query.window.start_s,
                    until=min(query.window.end_s, now_s),
                    jobs=jobs,
                    namespaces=waste.by_namespace(jobs, prices),
                    total=waste.total(jobs, prices),
                    unreachable=unreachable,
                )
            )

        return Answer(body=await self._long_work.do(encode))

    async def _history(
        self,
        context: CallContext,
        request: UsageRead,
        group_by: str,
        namespaces: tuple[str, ...] | None,
    ) -> Answer:
        window = parameters.history_window(request.flags, self._core.clock.now_ns() // SECOND)
        query = NodeUsageRequest(
            window=window,
            by=group_by,
            metrics=parameters.metrics(request, group_by),
            namespaces=namespaces,
            jobs=parameters.names(request.jobs, "job"),
            services=parameters.names(request.services, "service"),
        )
        nodes = self._nodes(request.flags.get("node_id", ""))
        merged, unreachable = await self._collect(context, query, nodes)

        def encode() -> bytes:
            return msgspec.json.encode(
                UsageHistory(
                    step_seconds=window.step_s,
                    timestamps=list(range(window.start_s, window.end_s, window.step_s)),
                    series=merged.series(),
                    unreachable=unreachable,
                )
            )

        return Answer(body=await self._long_work.do(encode))

    def _namespaces(self, context: CallContext, request: UsageRead) -> tuple[str, ...] | None:
        """Return the namespaces to query, or None for all, including deleted ones."""
        permissions, namespace = context.principal.rights, namespace_of(request)
        if namespace != ALL_NAMESPACES:
            return (namespace,)
        if permissions.management:
            return None
        names = (row.name for row in self._core.snapshot().namespaces())
        return tuple(name for name in names if granted(context.needs, permissions, name))

    def _nodes(self, node_id: str) -> list[Node]:
        """Return the nodes to query. Any of them may have run an allocation that is now gone."""
        snapshot = self._core.snapshot()
        if not node_id:
            return list(snapshot.nodes())
        if (node := snapshot.node(node_id)) is None:
            raise NotFoundError(f'node "{node_id}" not found; node_id must be a full node ID')
        return [node]

    async def _collect(
        self, context: CallContext, query: NodeUsageRequest, nodes: list[Node]
    ) -> tuple[MergedSeries, list[UnreachableNode]]:
        if not context.principal.rights.management:
            rows = map(self._core.snapshot().namespace, query.namespaces or ())
            starts = {
                row.name: row.history_start // SECOND for row in rows if row and row.history_start
            }
            query = msgspec.structs.replace(query, not_before_s=starts)
        merged = MergedSeries(query)
        if query.namespaces == ():
            return merged, []

        async def merge(node: Node, timeout_s: float) -> None:
            request = msgspec.structs.replace(query, node_id=node.id)
            reply = await self._router.call(usage.CLIENT_USAGE, request, timeout_s=timeout_s)
            merged.check(reply.series)
            for number, series in enumerate(reply.series, 1):
                merged.add(node.id, node.name, series)
                if number % _SERIES_PER_YIELD == 0:
                    await asyncio.sleep(0)

        unreachable = await query_nodes(self._core.clock, nodes, merge)
        can_read_nodes = granted(("node:read",), context.principal.rights)
        return merged, unreachable if can_read_nodes else without_names(unreachable)
