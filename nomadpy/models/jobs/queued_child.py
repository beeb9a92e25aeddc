"""The queue entry of a dispatched or periodic child job whose parent limits concurrency."""

import msgspec

from nomadpy.models.base import always

DEFAULT_PRIORITY = 50


class QueuedChild(msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """An unfinished child job. `key` selects one of the parent's queues, which is ordered by `priority`, then `number`.

    A `running` child holds a slot until its tasks have exited. `most` is the parent's latest concurrency limit.
    """

    namespace: str
    job_id: str
    parent_id: str
    key: str
    number: int
    most: int
    running: bool = always(lambda: False)
    # Since log format 14.
    priority: int = DEFAULT_PRIORITY
