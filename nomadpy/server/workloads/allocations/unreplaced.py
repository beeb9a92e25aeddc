"""Give up on allocations that the scheduler keeps on a down node, once an operator has said that it will not return."""

import asyncio
import contextlib
from collections.abc import Sequence

from nomadpy.fsm.commands import AllocTransition
from nomadpy.models.allocations.allocation import Allocation, DesiredTransition
from nomadpy.models.allocations.handover import is_unreplaced
from nomadpy.server.kernel.core import Core
from nomadpy.server.workloads.evaluations import new_evaluations

_SCHEDULER_WAIT_S = 5.0


async def abandon_unreplaced(core: Core, alloc_ids: Sequence[str]) -> None:
    """Have the scheduler mark the kept ones among these allocations as lost, and wait briefly for it."""

    def kept() -> list[Allocation]:
        allocs = map(core.snapshot().alloc, alloc_ids)
        return [alloc for alloc in allocs if alloc is not None and is_unreplaced(alloc)]

    allocs = kept()
    if not allocs:
        return
    jobs = {(alloc.namespace, alloc.job_id): alloc.job for alloc in allocs if alloc.job}
    evaluations = [
        new_evaluations.for_job(
            core.snapshot().job(*key) or job,
            "alloc-stop",
            entropy=core.entropy,
            now_ns=core.clock.now_ns(),
        )
        for key, job in jobs.items()
    ]
    transitions = {alloc.id: DesiredTransition(migrate=True) for alloc in allocs}
    await core.propose(AllocTransition(transitions=transitions, evaluations=evaluations))
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(_SCHEDULER_WAIT_S):
            while True:
                await asyncio.sleep(0.05)
                if not kept():
                    return
