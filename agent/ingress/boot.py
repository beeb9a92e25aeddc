"""Keep a host's ingress closed while it cannot serve. Clients try another address after a refusal, but not after a 503."""

import asyncio
import contextlib
from collections.abc import Sequence

from nomadpy.agent.ingress import in_progress
from nomadpy.agent.ingress.haproxy import Haproxy
from nomadpy.models.network.ingress import Route
from nomadpy.models.nodes.proxy import ProxiedInstance

_SAMPLED_ROUTES = 5
_SAMPLED_INSTANCES = 3
_CONNECT_S = 1.0
_POLL_S = 0.25
_IDLE_POLLS = 4
"""A request that is still arriving has no instance yet, so one poll without requests proves too little."""


async def reaches_instances(routes: Sequence[Route]) -> bool:
    """Whether the first few routes with instances each have one that accepts a connection from this host."""

    async def reaches(route: Route) -> bool:
        return any(await asyncio.gather(*map(_accepts, route.instances[:_SAMPLED_INSTANCES])))

    sample = [route for route in routes if route.instances][:_SAMPLED_ROUTES]
    return all(await asyncio.gather(*map(reaches, sample)))


async def finish_requests(haproxy: Haproxy) -> None:
    """Close the listeners, and wait for the requests in progress, other than streams. Raises HaproxyError."""
    await haproxy.close()
    idle_polls = 0
    while idle_polls < _IDLE_POLLS:
        workers = await haproxy.workers.run_on_replaced(*in_progress.COMMANDS)
        if all(worker.is_finished for worker in workers):
            return
        idle_polls = 0 if in_progress.has_requests(workers) else idle_polls + 1
        await asyncio.sleep(_POLL_S)


async def _accepts(instance: ProxiedInstance) -> bool:
    with contextlib.suppress(OSError):
        async with asyncio.timeout(_CONNECT_S):
            _, writer = await asyncio.open_connection(instance.address, instance.port)
        writer.close()
        return True
    return False
