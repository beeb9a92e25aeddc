"""Send node events from a client to the servers."""

import asyncio
from collections import deque
from collections.abc import Callable

from nomadpy.models.calls.from_agents import NodeEventReport
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import nodes
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError

log = logs.get(__name__)

_MAX_QUEUED = 10
"""Servers keep no more events than this for a node."""
_RETRY_DELAYS_S = (1, 2, 5, 15, 30, 60)
_TIMEOUT_S = 15.0


class NodeEvents:
    """A queue of node events. Delivery is best effort, so also log each event."""

    def __init__(self, caller: Caller, credentials: Callable[[], tuple[str, str]]) -> None:
        self._caller = caller
        self._credentials = credentials
        self._queue: deque[tuple[str, str]] = deque(maxlen=_MAX_QUEUED)
        self._pending = asyncio.Event()

    def emit(self, subsystem: str, message: str) -> None:
        """Queue an event."""
        if (subsystem, message) not in self._queue:
            self._queue.append((subsystem, message))
        self._pending.set()

    async def run(self, registered: asyncio.Event) -> None:
        """Send events forever, once the node is registered."""
        await registered.wait()
        while True:
            await self._pending.wait()
            self._pending.clear()
            while self._queue:
                await self._send(*self._queue.popleft())

    async def _send(self, subsystem: str, message: str) -> None:
        node_id, secret_id = self._credentials()
        report = NodeEventReport(
            node_id=node_id, secret_id=secret_id, subsystem=subsystem, message=message
        )
        for delay_s in _RETRY_DELAYS_S:
            try:
                await self._caller.call(nodes.EMIT_EVENT, report, timeout_s=_TIMEOUT_S)
            except NomadError as error:
                log.info("failed to send a node event", error=error.message)
                await asyncio.sleep(delay_s)
            else:
                return
