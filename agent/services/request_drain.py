"""Wait until the ingress and the proxies of all nodes have no request in progress at a deregistered instance."""

import asyncio
from collections.abc import Callable

from nomadpy.models.network.requests import InProgress, InProgressRequest
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import requests as methods
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError

log = logs.get(__name__)

POLL_S = 0.25
_CALL_TIMEOUT_S = 5.0


class RequestDrain:
    """credentials: returns the node's ID and secret."""

    def __init__(self, caller: Caller, credentials: Callable[[], tuple[str, str]]) -> None:
        self._caller = caller
        self._credentials = credentials

    async def wait(
        self, alloc_id: str, grace_s: float, say: Callable[[str], None], *, is_stopping: bool
    ) -> None:
        """Return once the requests have finished, or after `grace_s`. say: adds a task event.

        is_stopping: all of its services were deregistered, so also wait for the nodes that have yet to learn of that.
        """
        unfinished = 0
        node_ids: tuple[str, ...] | None = None
        has_announced = False
        try:
            async with asyncio.timeout(grace_s):
                while node_ids != ():
                    if node_ids:
                        await asyncio.sleep(POLL_S)
                    reply = await self._query(alloc_id, node_ids)
                    if reply is None:
                        if has_announced:
                            continue
                        return
                    unfinished = sum(state.unfinished for state in reply.nodes.values())
                    if unfinished and not has_announced:
                        say(f"Waiting up to {grace_s:g}s for {_requests(unfinished)} to finish")
                        has_announced = True
                    busy = [
                        node_id
                        for node_id, state in reply.nodes.items()
                        if state.unfinished or (is_stopping and state.is_routed)
                    ]
                    # A node that was busy probably still is.
                    busy += [node_id for node_id in node_ids or () if node_id in reply.unreachable]
                    node_ids = tuple(busy)
        except TimeoutError:
            if unfinished:
                say(f"{_requests(unfinished)} did not finish within {grace_s:g}s")

    async def _query(self, alloc_id: str, node_ids: tuple[str, ...] | None) -> InProgress | None:
        """Return None if the servers cannot tell."""
        node_id, secret_id = self._credentials()
        request = InProgressRequest(
            node_id=node_id, secret_id=secret_id, alloc_id=alloc_id, node_ids=node_ids
        )
        try:
            return await self._caller.call(methods.IN_PROGRESS, request, timeout_s=_CALL_TIMEOUT_S)
        except NomadError as error:
            log.warning(
                "failed to query requests in progress", alloc_id=alloc_id, error=error.message
            )
        return None


def _requests(count: int) -> str:
    return "1 request" if count == 1 else f"{count} requests"
