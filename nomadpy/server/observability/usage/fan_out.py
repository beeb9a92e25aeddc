"""Query many nodes at once, and report those that did not respond."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from nomadpy.models.nodes.node import Node
from nomadpy.models.usage import UnreachableNode
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import InvalidRequestError, NomadError

CONCURRENCY = 32
NODE_TIMEOUT_S = 5.0
QUERY_TIMEOUT_S = 20.0


async def query_nodes(
    clock: Clock,
    nodes: Sequence[Node],
    query: Callable[[Node, float], Awaitable[None]],
    *,
    timeout_s: float = NODE_TIMEOUT_S,
) -> list[UnreachableNode]:
    """Call `query` with each node and its timeout.

    Only InvalidRequestError fails the whole query.
    """
    deadline_s = clock.monotonic() + QUERY_TIMEOUT_S
    waiting = iter(nodes)
    unreachable: list[UnreachableNode] = []

    async def error_of(node: Node) -> str:
        if node.status in ("down", "disconnected"):
            return f"the node is {node.status}"
        remaining_s = deadline_s - clock.monotonic()
        if remaining_s <= 0:
            return f"the query timed out after {QUERY_TIMEOUT_S:g} seconds"
        try:
            await query(node, min(timeout_s, remaining_s))
        except InvalidRequestError:
            raise
        except NomadError as error:
            return error.message
        return ""

    async def work() -> None:
        for node in waiting:
            if error := await error_of(node):
                missing = UnreachableNode(node_id=node.id, node_name=node.name, error=error)
                unreachable.append(missing)

    try:
        async with asyncio.TaskGroup() as tasks:
            for number in range(min(CONCURRENCY, len(nodes))):
                tasks.create_task(work(), name=f"node-query-{number}")
    except ExceptionGroup as errors:
        if isinstance(errors.exceptions[0], InvalidRequestError):
            raise errors.exceptions[0] from None
        raise
    return sorted(unreachable, key=lambda node: (node.node_name, node.node_id))


def without_names(nodes: Sequence[UnreachableNode]) -> list[UnreachableNode]:
    """Return the list for a caller who lacks node:read."""
    by_id = sorted(nodes, key=lambda node: node.node_id)
    return [UnreachableNode(node_id=node.node_id, error=node.error) for node in by_id]
