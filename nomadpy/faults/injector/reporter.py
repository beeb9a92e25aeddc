"""Report an active fault to every server, and learn from their replies whether to stop it.

The fault process has its own connections, so this works while the agent is killed, paused or partitioned.
"""

import asyncio
import contextlib
import math
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import msgspec

from nomadpy.faults.injector.instructions import Contact
from nomadpy.faults.injector.socket_marks import spare
from nomadpy.models.calls import FaultReport
from nomadpy.models.faults import KINDS, FaultEffect, NodeFault
from nomadpy.pki.tls import load_material
from nomadpy.rpc.methods import faults
from nomadpy.rpc.pool import Pool
from nomadpy.rpc.tls_network import TLSNetwork
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.errors import NomadError

EVERY_S = 0.25
ANSWER_S = 1.0


class Reporter:
    """Reports one fault. `ends_at` is in event loop time, and is set once the fault has started."""

    def __init__(self, fault: NodeFault, contact: Contact, stop: Callable[[], None]) -> None:
        """Raises ConfigError when the node's certificates cannot be read."""
        material = load_material(*map(Path, contact.tls_files)) if contact.tls_files else None
        network = TLSNetwork(material, role="client", region=contact.region, prepare=spare)
        self._pool = Pool(network, None, SystemEntropy())
        self._servers = contact.servers
        self._fault = fault
        self._stop = stop
        self.ends_at = math.inf

    def record(self, count: int) -> None:
        """Report the highest measurement of the fault's effect from now on."""
        fault = self._fault
        if fault.effect is None or count > fault.effect.count:
            effect = FaultEffect(count=count, unit=KINDS[fault.fault].unit)
            self._fault = msgspec.structs.replace(fault, effect=effect)

    @contextlib.asynccontextmanager
    async def reporting(self) -> AsyncIterator[None]:
        """Keep the fault listed on all reachable servers for the duration of the block."""
        await self._report_to_all(ended=False)
        try:
            async with asyncio.TaskGroup() as tasks:
                loops = [
                    tasks.create_task(self._report_periodically(s), name=s) for s in self._servers
                ]
                yield
                for loop in loops:
                    loop.cancel()
        finally:
            await self.report_end()

    async def report_end(self) -> None:
        """Tell all servers that the fault is undone, and close the connections."""
        await self._report_to_all(ended=True)
        await self._pool.close()

    async def _report_periodically(self, server: str) -> None:
        while True:
            await asyncio.sleep(EVERY_S)
            await self._report_to(server, ended=False)

    async def _report_to_all(self, *, ended: bool) -> None:
        async with asyncio.TaskGroup() as tasks:
            for server in self._servers:
                tasks.create_task(self._report_to(server, ended=ended), name=server)

    async def _report_to(self, server: str, *, ended: bool) -> None:
        left_ns = max(0.0, self.ends_at - asyncio.get_running_loop().time()) * 1e9
        fault = msgspec.structs.replace(
            self._fault, remaining=int(min(left_ns, self._fault.duration))
        )
        # The timer ends the fault whether or not a server answers.
        with contextlib.suppress(NomadError):
            report = FaultReport(fault=fault, ended=ended)
            if (await self._pool.call(server, faults.REPORT, report, timeout_s=ANSWER_S)).stop:
                self._stop()
