"""Drain this node before its agent exits."""

import asyncio
from typing import Protocol

from nomadpy.agent.node.registration import Registration
from nomadpy.models.calls import LeaveReply, NodeLeave
from nomadpy.models.nodes.node import DrainSpec
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import nodes
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import (
    NomadError,
    NotFoundError,
    PermissionDeniedError,
)
from nomadpy.runtime.event_loop.notifier import wait_at_most

log = logs.get(__name__)

POLL_S = 0.5
UNREACHABLE_S = 20.0
"""Long enough for an election. The servers may be shutting down too, so the agent waits no longer."""
_CALL_TIMEOUT_S = 5.0


class Client(Protocol):
    """The subset of CoreAgent that a drain uses."""

    clock: Clock
    registration: Registration

    @property
    def caller(self) -> Caller: ...

    def credentials(self) -> tuple[str, str]: ...


async def drain_before_exit(agent: Client, spec: DrainSpec, *, stops_host: bool) -> bool:
    """Wait until the node's allocations have moved, and return whether they have. Logs the reason if not."""
    # The servers take a first registration as the node's return, so it must not come later.
    await wait_at_most(agent.registration.registered, UNREACHABLE_S)
    if not agent.registration.registered.is_set():
        log.warning("cannot drain before exiting", error=agent.registration.problem)
        return False
    node_id, secret_id = agent.credentials()
    request = NodeLeave(node_id=node_id, secret_id=secret_id, spec=spec, stops_host=stops_host)
    log.info("draining before exiting; send the signal again to exit now")
    try:
        while not (reply := await _progress(agent, request)).is_drained:
            if reply.stays:
                log.info("not draining, because a restart of this host was announced")
                return False
            await asyncio.sleep(POLL_S)
    except NomadError as error:
        log.warning("cannot drain before exiting", error=error.message)
        return False
    if reply.holds_data:
        log.warning("this node is leaving with the only copy of some data; keep its disk")
    return True


async def _progress(agent: Client, request: NodeLeave) -> LeaveReply:
    deadline_s = agent.clock.monotonic() + UNREACHABLE_S
    while True:
        try:
            return await agent.caller.call(nodes.LEAVE, request, timeout_s=_CALL_TIMEOUT_S)
        except NotFoundError, PermissionDeniedError:
            raise
        except NomadError:
            if agent.clock.monotonic() >= deadline_s:
                raise
        await asyncio.sleep(POLL_S)
