"""Collect request figures from the ingress nodes, and merge them."""

import collections
import itertools
from collections.abc import Collection
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from nomadpy.models.network.ingress import Route
from nomadpy.models.network.request_summary import Counts, PathKey, Summary
from nomadpy.models.network.requests import (
    ClientRequests,
    Figures,
    IntervalRequests,
    NodeFiguresRequest,
    PathRequests,
    RequestFigures,
    ServiceRequests,
    StuckRequests,
    merge_stuck,
    resolution_s,
)
from nomadpy.models.nodes.node import Node
from nomadpy.rpc.methods import requests as methods
from nomadpy.runtime.units import SECOND
from nomadpy.server.observability.requests import scope
from nomadpy.server.observability.usage.fan_out import NODE_TIMEOUT_S, query_nodes

if TYPE_CHECKING:
    from nomadpy.server.kernel.core import Core
    from nomadpy.server.kernel.forward import Router

TOP_PATHS = 10
TOP_CLIENTS = 5
_TOP_WHILE_MERGING = 200


async def request_figures(
    core: Core,
    router: Router,
    namespace: str,
    *,
    jobs: Collection[str] = (),
    services: Collection[str] = (),
    since_s: int,
    until_s: int | None = None,
    step_s: int = 0,
    timeout_s: float = NODE_TIMEOUT_S,
) -> RequestFigures:
    """Return the figures of these jobs' and services' routes, or of the whole namespace. This checks no permissions.

    The period is in Unix seconds, and is rounded inward to the nodes' intervals. Without `until_s`, it includes the
    present. `step_s` adds the history, and is rounded up to those intervals.
    """
    state = core.snapshot()
    now_s = core.clock.now_ns() // SECOND
    routes = scope.routes_by_service(state, core.settings.ingress_tags, namespace, jobs, services)
    since_s = max(since_s, _round_up(scope.history_start_ns(state, namespace), SECOND) // SECOND)
    interval_s = resolution_s(now_s - since_s)
    query = NodeFiguresRequest(
        namespace=namespace,
        services=tuple(routes),
        since_s=_round_up(since_s, interval_s),
        until_s=None if until_s is None else until_s - until_s % resolution_s(now_s - until_s),
        step_s=_round_up(step_s, interval_s),
    )
    summaries = {service: Summary() for service in routes}
    history: dict[int, Counts] = collections.defaultdict(Counts)
    starts_s = [query.since_s]
    stuck: dict[str, list[StuckRequests]] = {service: [] for service in routes}

    async def merge(node: Node, node_timeout_s: float) -> None:
        request = replace(query, node_id=node.id)
        reply = await router.call(methods.CLIENT_FIGURES, request, timeout_s=node_timeout_s)
        starts_s.append(reply.complete_since_s)
        for service, summary in summaries.items():
            stuck[service] += reply.stuck.get(service, ())
            if service in reply.services:
                summary.merge(reply.services[service])
                summary.trim(_TOP_WHILE_MERGING)
        for timestamp, counts in reply.history.items():
            history[timestamp].merge(counts)

    nodes = scope.ingress_nodes(state) if routes else []
    unreachable = await query_nodes(core.clock, nodes, merge, timeout_s=timeout_s)
    total = Counts()
    for summary in summaries.values():
        total.merge(summary.total)
    end_s = max(query.since_s, now_s + 1 if query.until_s is None else query.until_s)
    return RequestFigures(
        since=query.since_s,
        until=end_s,
        complete_since=max(starts_s),
        total=Figures(**_figures(total)),
        services=[
            _service(name, routes[name], summary, merge_stuck(stuck[name]))
            for name, summary in summaries.items()
        ],
        step_seconds=query.step_s,
        history=_intervals(history, query.since_s, end_s, query.step_s) if step_s else [],
        sampled=any(summary.sampled for summary in summaries.values()),
        unreachable=unreachable,
    )


def _intervals(
    history: dict[int, Counts], since_s: int, end_s: int, step_s: int
) -> list[IntervalRequests]:
    """An unfinished step joins the one before it, because its few requests could look like a recovery."""
    starts_s = list(range(since_s, end_s, step_s))
    if len(starts_s) > 1 and end_s - starts_s[-1] < step_s:
        unfinished = history[starts_s.pop()]
        history[starts_s[-1]].merge(unfinished)
    return [
        IntervalRequests(timestamp=start_s, seconds=next_s - start_s, **_figures(history[start_s]))
        for start_s, next_s in itertools.pairwise([*starts_s, end_s])
    ]


def _service(
    name: str, routes: list[Route], summary: Summary, stuck: list[StuckRequests]
) -> ServiceRequests:
    def path_row(key: PathKey) -> PathRequests:
        method, host, path = key
        counts = summary.paths[key]
        return PathRequests(
            method=method, host=host, path=path, example=counts.example, **_figures(counts)
        )

    clients = {key: summary.clients[key] for key in summary.top_clients(TOP_CLIENTS)}
    return ServiceRequests(
        service=name,
        jobs=scope.jobs_of(routes),
        urls=scope.urls_of(routes),
        sampled=summary.sampled,
        stuck=sum(row.requests for row in stuck),
        longest_stuck_seconds=max((row.longest_seconds for row in stuck), default=0),
        stuck_paths=stuck[:TOP_PATHS],
        failing_paths=list(map(path_row, summary.failing(TOP_PATHS))),
        slowest_paths=list(map(path_row, summary.slowest(TOP_PATHS))),
        busiest_paths=list(map(path_row, summary.busiest(TOP_PATHS))),
        failing_clients=[
            ClientRequests(
                key=key,
                requests=client.requests,
                errors=client.errors,
                failed_paths=len(client.failed_paths),
            )
            for key, client in clients.items()
            if client.errors
        ],
        **_figures(summary.total),
    )


def _figures(counts: Counts) -> dict[str, Any]:
    return {
        "requests": counts.requests,
        "errors": counts.errors,
        "broken": counts.broken,
        "slow": counts.slow,
        "p50_ms": counts.percentile_ms(50),
        "p95_ms": counts.percentile_ms(95),
        "p99_ms": counts.percentile_ms(99),
        "max_ms": counts.max_ms,
    }


def _round_up(value: int, step: int) -> int:
    return -(-value // step) * step
