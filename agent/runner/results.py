"""The interface through which a runner stores what a finished batch allocation left behind."""

from collections.abc import Callable
from typing import Protocol

import msgspec

from nomadpy.agent.state.local_state import AllocRecord
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.run_files import (
    AllocResult,
)


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """result: None if the allocation left nothing behind. error: why its outputs are not stored, which fails it.

    rejection: why some outputs can never be stored. It fails an allocation that would have succeeded, and that one is not
    rescheduled.
    """

    result: AllocResult | None = None
    error: str = ""
    rejection: str = ""


class Results(Protocol):
    """Serves all allocations of a node."""

    def saved(self, record: AllocRecord) -> Outcome | None:
        """Return what an earlier agent process collected, if anything."""
        ...

    async def collect(self, alloc: Allocation, on_transfer: Callable[[], None]) -> Outcome:
        """Store the result of an allocation whose tasks are dead. on_transfer: called if there are outputs."""
        ...
