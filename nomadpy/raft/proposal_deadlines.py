"""Time out proposals. Those with nearly the same deadline share one timer, which is cheaper than one for each."""

import asyncio
import math
from typing import Any

from nomadpy.runtime.errors import ProposalTimeoutError

SLOTS_PER_S = 20
"""Deadlines are rounded up to these slots."""

Waiting = dict[asyncio.Future[Any], None]


class ProposalDeadlines:
    """The futures of proposals in flight, by deadline."""

    def __init__(self) -> None:
        self._slots: dict[int, Waiting] = {}

    def add(self, future: asyncio.Future[Any], timeout_s: float) -> Waiting:
        """Fail `future` with ProposalTimeoutError after `timeout_s`. Delete it from the result once it is done."""
        loop = future.get_loop()
        slot = math.ceil((loop.time() + timeout_s) * SLOTS_PER_S)
        waiting = self._slots.get(slot)
        if waiting is None:
            waiting = self._slots[slot] = {}
            loop.call_at(slot / SLOTS_PER_S, self._expire, slot)
        waiting[future] = None
        return waiting

    def _expire(self, slot: int) -> None:
        for future in self._slots.pop(slot):
            if not future.done():
                future.set_exception(
                    ProposalTimeoutError("raft: no majority confirmed the command in time")
                )
