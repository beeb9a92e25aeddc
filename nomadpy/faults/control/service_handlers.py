"""Carry out the leader's orders for faults on this node's allocations. The rest is imported with the first order."""

import asyncio
from collections import Counter
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from nomadpy.models.calls import ExecStart
from nomadpy.models.calls.service_faults import ServiceFaultOrder, ServiceFaultProgress
from nomadpy.models.faults import LONGEST_S, FaultKey
from nomadpy.rpc.caller import Stream
from nomadpy.rpc.dispatch import CallContext, Dispatcher
from nomadpy.rpc.methods import faults
from nomadpy.runtime import logs

if TYPE_CHECKING:
    from nomadpy.agent.runner.alloc_runner import AllocRunner
    from nomadpy.agent.state.local_state import VolumeRecord
    from nomadpy.faults.control.service_fault import LocalFault

log = logs.get(__name__)

_INTERRUPTED = "the fault was suspended while the agent restarted"


class ServiceFaults:
    """The handlers of one client."""

    def __init__(
        self,
        data_dir: str,
        runners: Callable[[], Mapping[str, AllocRunner]],
        calls: Dispatcher,
        volumes: Callable[[], list[VolumeRecord]] = list,
    ) -> None:
        self._directory = Path(data_dir, "faults").absolute()
        self._runners = runners
        self._volumes = volumes
        self._faults: dict[FaultKey, LocalFault] = {}
        self._relay_counts = Counter[str]()
        self._new: asyncio.Queue[FaultKey] = asyncio.Queue()
        calls.register(faults.APPLY, self._apply)
        calls.register(faults.CHECK_ON_NODE, self._check)
        calls.register_stream(faults.RELAY, self._relay)

    async def run(self) -> None:
        """Clean up after the previous agent, and then run faults until canceled."""
        interrupted = self._leftovers()
        if interrupted:
            await asyncio.to_thread(_undo, interrupted)
        async with asyncio.TaskGroup() as tasks:
            while key := await self._new.get():
                if any(path.stem == key[1] for path in interrupted):
                    self._faults[key].errors.add(_INTERRUPTED)
                tasks.create_task(self._run_fault(key), name="service-fault")

    async def _run_fault(self, key: FaultKey) -> None:
        await self._faults[key].run(self._directory, self._directory.with_name("leases"))
        # The leader may be slow to collect the result.
        await asyncio.sleep(2 * LONGEST_S)
        del self._faults[key]

    async def _apply(self, _: CallContext, order: ServiceFaultOrder) -> ServiceFaultProgress:
        key = order.stored.key
        if key not in self._faults:
            self._faults[key] = self._fault_for(order)
            # This node's own records may not have survived a power cut.
            if order.is_repeated:
                self._faults[key].errors.add(_INTERRUPTED)
            self._new.put_nowait(key)
        return await self._faults[key].update(order)

    async def _check(self, _: CallContext, order: ServiceFaultOrder) -> ServiceFaultProgress:
        return await self._fault_for(order).check()

    async def _relay(self, _: CallContext, request: ExecStart, stream: Stream) -> None:
        from nomadpy.faults.relay.session import serve

        await serve(self._runners().get(request.alloc_id), stream, self._relay_counts)

    def _fault_for(self, order: ServiceFaultOrder) -> LocalFault:
        from nomadpy.faults.control.service_fault import LocalFault

        return LocalFault(order, self._runners, self._faults.values(), self._volumes)

    def _leftovers(self) -> list[Path]:
        return sorted(self._directory.glob("*"))


def _undo(records: list[Path]) -> None:
    from nomadpy.faults.control.service_processes import undo_recorded

    for record in records:
        try:
            undo_recorded(record)
        except OSError as error:
            log.warning("failed to remove the rules of a finished fault", error=str(error))
