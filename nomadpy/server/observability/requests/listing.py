"""Search the access logs of the ingress nodes, and merge the matches."""

from msgspec.structs import replace

from nomadpy.models.cluster.alerts import MAX_CLOCK_SKEW_S
from nomadpy.models.network.requests import LoggedRequest, NodeSearchRequest, RequestList
from nomadpy.models.nodes.node import Node
from nomadpy.rpc.methods import requests as methods
from nomadpy.runtime.units import SECOND
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.forward import Router
from nomadpy.server.observability.requests.scope import ingress_nodes
from nomadpy.server.observability.usage.fan_out import query_nodes

SETTLE_NS = SECOND // 4
"""How long after a request ends its line is assumed to be in the log."""


async def list_requests(core: Core, router: Router, query: NodeSearchRequest) -> RequestList:
    """Return the newest matches. The cursor waits for the slowest clock, so that following it skips no request."""
    newest: list[LoggedRequest] = []
    starts_ns = [0]
    ends_ns = [query.until_ns]

    async def merge(node: Node, timeout_s: float) -> None:
        request = replace(query, node_id=node.id)
        reply = await router.call(methods.CLIENT_SEARCH, request, timeout_s=timeout_s)
        starts_ns.append(reply.complete_since_ns)
        ends_ns.append(reply.now_ns - SETTLE_NS)
        newest.extend(replace(match, node_id=node.id) for match in reversed(reply.requests))
        newest.sort(key=lambda match: match.time)
        if len(newest) > query.limit:
            starts_ns.append(newest[-query.limit - 1].time)
            del newest[: -query.limit]

    nodes = ingress_nodes(core.snapshot()) if query.services else []
    unreachable = await query_nodes(core.clock, nodes, merge)
    cursor_ns = max(min(ends_ns), query.until_ns - int(MAX_CLOCK_SKEW_S * SECOND), query.after_ns)
    return RequestList(
        services=list(query.services),
        requests=[match for match in newest if match.time <= cursor_ns],
        cursor=str(cursor_ns),
        complete_since=max(starts_ns) if max(starts_ns) > query.after_ns else 0,
        unreachable=unreachable,
    )
