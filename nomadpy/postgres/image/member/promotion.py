"""Tell a failover from a planned handover, on the member that takes over."""

from __future__ import annotations

import subprocess
import time

from . import archive, unarchived
from .local import log

REPORT_S = 120
_HANDOVER_S = 20
"""A primary that loses the servers also shuts down cleanly, but its lock then has to expire."""


class Promotion:
    """failover_s: when this member last took over from a primary that had failed, or 0."""

    def __init__(self) -> None:
        self.failover_s = 0
        self._streamed_s: float | None = None

    def note_streaming(self) -> None:
        """The member follows a primary."""
        self._streamed_s = time.monotonic()

    def note_primary(self, timeline: int) -> None:
        """The member accepts writes."""
        if self._streamed_s is None:
            return
        waited_s, self._streamed_s = time.monotonic() - self._streamed_s, None
        if waited_s > _HANDOVER_S or not _follows_shutdown(timeline):
            self.failover_s = int(time.time())
            log("took over from a primary that failed")


def _follows_shutdown(timeline: int) -> bool:
    """A server that archives starts a new segment for its shutdown checkpoint."""
    lineage = unarchived.local_lineage(timeline)
    number, offset = divmod(lineage[timeline], archive.SEGMENT_BYTES)
    segment = unarchived.WAL / archive.segment_name(lineage, number)
    first = subprocess.run(["pg_waldump", "--limit=1", segment], capture_output=True).stdout
    return offset < 200 and b"CHECKPOINT_SHUTDOWN" in first
