"""The queue entry of a dispatched or periodic child job whose parent limits concurrency."""

from __future__ import annotations

import msgspec


class QueuedChild(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """An unfinished child job. `key` selects one of the parent's queues, and `number` gives the order.

    A `running` child holds a slot until its tasks have exited. `most` is the parent's latest concurrency limit.
    """

    namespace: str
    job_id: str
    parent_id: str
    key: str
    number: int
    most: int
    running: bool = False
