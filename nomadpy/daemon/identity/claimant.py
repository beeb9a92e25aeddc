"""Query the servers for another machine that has this host's identity. The simulator runs this too."""

import asyncio
from collections.abc import Iterable

from msgspec.structs import replace

from nomadpy.models.cluster.machines import ClaimReply, IdentityClaim, Machine
from nomadpy.rpc.methods import machines
from nomadpy.rpc.pool import Pool
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError

log = logs.get(__name__)

NEW_HARDWARE_WAIT_S = 30.0
"""Long enough for this machine's network to come up, and for the original's agent to restart."""
TIMEOUT_S = 5.0
REPEAT_S = 10.0
_RETRY_S = 2.0


class Claimant:
    """Sends one agent's claim. Methods return the machine that keeps the identity instead, or ""."""

    def __init__(self, pool: Pool, claim: IdentityClaim) -> None:
        self._pool = pool
        self._claim = claim

    async def before_start(self, previous: str, servers: Iterable[str]) -> str:
        """Check a disk that last ran on the machine `previous`. Without any response, it counts as migrated."""
        loop = asyncio.get_running_loop()
        is_new = Machine.parse(previous).hardware != Machine.parse(self._claim.machine).hardware
        deadline = loop.time() + NEW_HARDWARE_WAIT_S
        while True:
            replies = await self._send(self._claim, servers)
            holder = next((reply.holder for reply in replies if reply.holder), "")
            may_return = loop.time() < deadline or any(reply.is_restarting for reply in replies)
            if holder or not (is_new and may_return):
                return holder
            await asyncio.sleep(_RETRY_S)

    async def while_running(self, servers: Iterable[str], leading_for_s: float = 0.0) -> str:
        """Accept only a leader's decision, because two servers could each reject a different machine."""
        replies = await self._send(replace(self._claim, leading_for_s=leading_for_s), servers)
        return next((reply.holder for reply in replies if reply.from_leader), "")

    async def report_quarantine(self, servers: Iterable[str]) -> None:
        """Keep the alert about this copy raised, until canceled."""
        while True:
            await self._send(replace(self._claim, is_quarantined=True), servers)
            await asyncio.sleep(REPEAT_S)

    async def _send(self, claim: IdentityClaim, servers: Iterable[str]) -> list[ClaimReply]:
        replies = []

        async def send(address: str) -> None:
            try:
                async with asyncio.timeout(TIMEOUT_S):
                    replies.append(await self._pool.call(address, machines.CLAIM, claim))
            except (NomadError, TimeoutError) as error:
                log.debug("identity claim failed", server=address, error=str(error))

        async with asyncio.TaskGroup() as group:
            for address in sorted(set(servers)):
                group.create_task(send(address), name="identity-claim")
        return replies
