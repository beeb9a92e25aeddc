"""Watch a service table on the servers with blocking queries."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import TypeVar

from nomadpy import logs
from nomadpy.agent.server_list import Backoff
from nomadpy.agent.services.certificates import NodeProof
from nomadpy.entropy import Entropy
from nomadpy.errors import NomadError, UnsupportedError
from nomadpy.models.calls import NameTable, ProxyTable, ProxyTableRequest
from nomadpy.models.envelope import QueryOptions
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.method import Method

log = logs.get(__name__)

OLD_SERVERS_S = 60.0
"""When servers that do not know the table are asked again."""
_CALL_TIMEOUT_S = 15.0

Answer = TypeVar("Answer", ProxyTable, NameTable)


async def tables(
    method: Method[ProxyTableRequest, Answer],
    caller: Caller,
    proof: Callable[[], NodeProof],
    entropy: Entropy,
    *,
    wait_s: float,
) -> AsyncIterator[Answer | None]:
    """Every answer, for ever; None when the servers are too old to know the table.

    wait_s: how long servers may wait for a change. After it the answer has the same mark as the one before.
    """
    backoff = Backoff(entropy)
    mark = ""
    while True:
        node = proof()
        request = ProxyTableRequest(
            node_id=node.node_id,
            secret_id=node.secret_id,
            mark=mark,
            options=QueryOptions(
                min_index=1 if mark else 0, wait_ns=int(wait_s * 1e9), allow_stale=True
            ),
        )
        try:
            answer = await caller.call(
                method, request, timeout_s=wait_s * 17 / 16 + _CALL_TIMEOUT_S
            )
        except UnsupportedError:
            yield None
            await asyncio.sleep(OLD_SERVERS_S)
        except NomadError as error:
            log.warning("failed to fetch services", method=method.name, error=error.message)
            await asyncio.sleep(backoff.next_s())
        else:
            backoff.reset()
            mark = answer.mark
            yield answer
