"""Watch a service table on the servers with blocking queries."""

import asyncio
from collections.abc import AsyncIterator, Callable

from nomadpy.agent.services.certificates import NodeProof
from nomadpy.models.calls import NameTable, ProxyTable, ProxyTableRequest
from nomadpy.models.envelope import QueryOptions, longest_wait_s
from nomadpy.models.nodes.proxy import ProxiedService
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.method import Method
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import NomadError

log = logs.get(__name__)

NAMES_WAIT_S = 60.0
"""The blocking query wait time for DNS names. Load balancer hostnames are resolved again after each query."""
INSTANCES_PER_S = 2000
_CALL_TIMEOUT_S = 15.0


async def tables[Answer: (ProxyTable, NameTable)](
    method: Method[ProxyTableRequest, Answer],
    caller: Caller,
    proof: Callable[[], NodeProof],
    entropy: Entropy,
    *,
    wait_s: float,
) -> AsyncIterator[Answer]:
    """Yield every response, forever.

    wait_s: the blocking query wait time. A query that times out returns the same mark as the previous one.
    """
    backoff = Backoff(entropy)
    mark = ""
    while True:
        node = proof()
        request = ProxyTableRequest(
            node_id=node.node_id,
            secret_id=node.secret_id,
            mark=mark,
            supports_middleware=True,
            supports_backend_ca=True,
            options=QueryOptions(
                min_index=1 if mark else 0, wait_ns=int(wait_s * 1e9), allow_stale=True
            ),
        )
        try:
            reply = await caller.call(
                method, request, timeout_s=longest_wait_s(wait_s) + _CALL_TIMEOUT_S
            )
        except NomadError as error:
            log.warning("failed to fetch services", method=method.name, error=error.message)
            await asyncio.sleep(backoff.next_s())
        else:
            backoff.reset()
            mark = reply.mark
            yield reply


def pause_s(services: list[ProxiedService]) -> float:
    """The delay between queries, which keeps a large cluster's names from saturating its network."""
    return 0.5 + sum(len(service.instances) for service in services) / INSTANCES_PER_S
