"""Report allocations that started without their predecessor's ephemeral disk. Pure."""

from collections.abc import Iterable

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.handover import DISK_LOST
from nomadpy.models.allocations.outcome import Cause
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.job_owner import owning_database

REPORT_NS = 3600 * 10**9
"""How long the job is degraded. Nothing can bring the data back, so the report must expire."""


def lost_disk(allocs: Iterable[Allocation], now_ns: int) -> Cause | None:
    """Return a recent loss, if there is one. It expires REPORT_NS after its time."""
    for alloc in allocs:
        text = alloc.client_description
        if (
            text.startswith(DISK_LOST)
            and not terminal(alloc)
            # A database's disk is sticky only to keep the member near its volume.
            and owning_database(alloc.job) is None
            and now_ns < alloc.create_time + REPORT_NS
        ):
            return Cause(text[0].lower() + text[1:], alloc.create_time, alloc.id)
    return None
