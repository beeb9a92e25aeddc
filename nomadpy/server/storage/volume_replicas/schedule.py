"""Decide when a set of volumes is copied next, and for how long its writers may be paused. Pure.

A pause should last under a second. A set that needs longer gets a higher limit and a proportionally longer interval, so
that its writers lose the same share of their time.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from nomadpy.models.calls.volume_replicas import ReplicaTransfer, ReplicaTransferReply
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.volume_replica import VolumeReplica
from nomadpy.runtime.backoff import doubled
from nomadpy.runtime.units import SECOND

FIRST_COPY_DELAY = 60 * SECOND
"""A new volume is empty or half initialized, and a copy of that would only look like protection."""
ROUTINE_PAUSE, MAX_PAUSE = SECOND, 8 * SECOND
_FIRST_RETRY = 15 * SECOND
_MAX_ERROR = 1000


def interval_of(members: Sequence[HostVolume], pause: int = 0) -> int:
    """Return the time between the starts of two copies, given how long the last one paused the writers."""
    configured = min(member.replication.interval for member in members if member.replication)
    return configured * min(max(pause, ROUTINE_PAUSE), MAX_PAUSE) // ROUTINE_PAUSE


def is_due(members: Sequence[HostVolume], rows: Sequence[VolumeReplica], now_ns: int) -> bool:
    """Whether to copy now. `rows` has each member's record for the target."""
    is_one_capture = len({row.attempt_time for row in rows}) == 1
    if not is_one_capture or any(
        row.epoch != member.epoch for row, member in zip(rows, members, strict=True)
    ):
        return True
    row = rows[0]
    wait = interval_of(members, row.pause)
    if row.failures and row.pause < MAX_PAUSE:
        wait = int(doubled(_FIRST_RETRY, wait, row.failures - 1))
    # A clock that was set back must not postpone copies.
    return not row.attempt_time <= now_ns < row.attempt_time + wait


def is_too_new(members: Sequence[HostVolume], now_ns: int) -> bool:
    """Whether the first copy still has to wait. Setting a policy, which raises the epoch, ends the wait."""
    return all(
        not member.epoch and 0 <= now_ns - member.create_time < FIRST_COPY_DELAY
        for member in members
    )


def keeps_failing(row: VolumeReplica) -> bool:
    """Whether the last attempt failed in a way that a retry, or a longer pause, has not solved."""
    return row.pause >= MAX_PAUSE if row.problem == "pause" else row.failures > 1


def pause_limit_s(rows: Sequence[VolumeReplica]) -> float:
    """Return the limit for the next capture."""
    return min(max(ROUTINE_PAUSE, *(2 * row.pause for row in rows)), MAX_PAUSE) / SECOND


def after_attempt(
    rows: Sequence[VolumeReplica],
    transfer: ReplicaTransfer,
    reply: ReplicaTransferReply,
    started_ns: int,
) -> list[VolumeReplica]:
    """Return the records with a transfer's result. A failure keeps the last good generation."""
    pause_s = transfer.pause_limit_s if reply.problem == "pause" else reply.pause_s
    return [
        replace(
            row,
            generation=row.generation if reply.error else reply.generations.get(row.volume_id),
            epoch=volume.epoch,
            attempt_time=started_ns,
            failures=row.failures + 1 if reply.error else 0,
            error=reply.error[:_MAX_ERROR],
            problem=reply.problem,
            pause=round(pause_s * SECOND),
            sent_bytes=reply.sent_bytes,
        )
        for row, volume in zip(rows, transfer.volumes, strict=True)
    ]
