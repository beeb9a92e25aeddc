"""Back up a stack's volumes as one set.

Small volumes on one node are captured at one moment. Otherwise, databases and dependencies are captured first, so that a file that was
saved before its row is never missing.
"""

import asyncio
import contextlib
import graphlib
from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from nomadpy.jobspec.data_mounts import data_mounts
from nomadpy.jobspec.validation.hazards import has_database_volume
from nomadpy.models.calls.volume_backups import VolumeTask
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.jobs.job import Job
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.volume_usage import used_bytes
from nomadpy.runtime.units import SECOND
from nomadpy.server.kernel.core import Core
from nomadpy.server.storage.host_volumes.sets import VolumeSets
from nomadpy.state.engine.snapshot import Snapshot

_SAME_START_NS = 2 * SECOND
_ORDER_WAIT_NS = 1800 * SECOND
_POLL_S = 0.2
_SHARED_CAPTURE_BYTES = 1 << 30
"""A shared capture copies every file, even those that have not changed."""

Rank = tuple[bool, int]


def stack_volumes(snapshot: Snapshot, volume: HostVolume) -> list[tuple[Rank, HostVolume]]:
    """Return the volumes of this one's stack, with the lowest rank for those to capture first. Pure."""
    stacks: dict[str, list[Job]] = {}
    for job in snapshot.jobs(volume.namespace):
        if not job.parent_id and (name := owning_stack(job)):
            stacks.setdefault(name, []).append(job)
    for jobs in stacks.values():
        ranks: dict[str, Rank] = {}
        for rank, source in sorted(_ranked_sources(jobs)):
            ranks.setdefault(source, rank)
        if volume.name.partition("[")[0] in ranks:
            return [
                (ranks[source], other)
                for other in snapshot.host_volumes(volume.namespace)
                if (source := other.name.partition("[")[0]) in ranks and not other.deleting
            ]
    return []


def backed_up_with(snapshot: Snapshot, volume: HostVolume) -> list[HostVolume]:
    """Return the other volumes of its service and its stack. Pure."""
    members = VolumeSets(snapshot).of(volume) + [v for _, v in stack_volumes(snapshot, volume)]
    return list({other.id: other for other in members if other.id != volume.id}.values())


def _ranked_sources(jobs: Sequence[Job]) -> Iterator[tuple[Rank, str]]:
    needs = {
        job.id: {
            wait.job
            for waits in (job.depends_on, *(group.depends_on for group in job.task_groups or ()))
            for wait in waits or ()
            if wait.job and wait.job != job.id
        }
        for job in jobs
    }
    depths: dict[str, int] = {}
    with contextlib.suppress(graphlib.CycleError):
        for name in graphlib.TopologicalSorter(needs).static_order():
            depths[name] = 1 + max((depths[other] for other in needs.get(name, ())), default=0)
    for job in jobs:
        # Many files do not declare that a service depends on its database.
        rank = not has_database_volume(job), depths.get(job.id, 0)
        mounts = (mount for mount in data_mounts(job) if mount.kind == "volume")
        yield from ((rank, mount.source) for mount in mounts if not mount.read_only)


class BackupSets:
    """Orders the captures of the backups that start together, for one term of leadership.

    A set's ID vouches for that order. It includes the term, because a new leader cannot know what was captured when.
    """

    def __init__(self, core: Core) -> None:
        self._core = core
        self._captured: dict[str, str] = {}
        """By volume, the operation whose capture no longer holds up the others."""

    def release(self, volume: HostVolume) -> None:
        """Let the later volumes proceed. If this one's backup starts over, it is no longer part of the set."""
        assert volume.operation is not None
        self._captured[volume.id] = volume.operation.id

    async def prepare(self, volume: HostVolume, request: VolumeTask) -> VolumeTask | None:
        """Wait for the volume's turn, and return its request, or None if its operation has changed."""
        core, operation = self._core, volume.operation
        assert operation is not None
        if not backed_up_with(core.snapshot(), volume):
            return request
        if self._is_capturing(volume):
            await asyncio.sleep(_SAME_START_NS / SECOND)
        snapshot = core.snapshot()
        started = {
            member.id: member.operation.id
            for member in (volume, *backed_up_with(snapshot, volume))
            if member.operation
            and member.operation.kind == "backup"
            and abs(member.operation.start_time - operation.start_time) <= _SAME_START_NS
        }
        stack = [pair for pair in stack_volumes(snapshot, volume) if pair[1].id in started]
        together, earlier = _capture_order(snapshot, volume, stack)
        if companions := sorted(together & started.keys() - {volume.id}):
            capture_id = min(started[key] for key in (volume.id, *companions))
            request = replace(request, companions=companions, capture_id=capture_id)
        while awaited := [other for other in earlier if self._is_capturing(other)]:
            if not self._is_capturing(volume):
                break
            if core.clock.now_ns() > operation.start_time + _ORDER_WAIT_NS:
                # One slow volume must not leave the others without a backup.
                self.release(volume)
            earlier = awaited
            await asyncio.sleep(_POLL_S)
        latest = core.snapshot().host_volume(volume.namespace, volume.id)
        if latest is None or latest.operation != operation:
            return None
        if len(stack) < 2 or not self._is_capturing(volume):
            return request
        set_id = f"{min(started.values())[:8]}-{core.raft.term}"
        return replace(request, set_id=set_id, is_urgent=bool(earlier))

    def _is_capturing(self, volume: HostVolume) -> bool:
        latest = self._core.snapshot().host_volume(volume.namespace, volume.id)
        before, now = volume.operation, latest.operation if latest else None
        return bool(
            before and now and now.step and before.id == now.id != self._captured.get(volume.id)
        )


def _capture_order(
    snapshot: Snapshot, volume: HostVolume, stack: list[tuple[Rank, HostVolume]]
) -> tuple[set[str], list[HostVolume]]:
    """Return the IDs of the volumes that share this one's capture, and the volumes to capture before it."""
    sets, ranks = VolumeSets(snapshot), {member.id: rank for rank, member in stack}
    together, node = {member.id for member in sets.of(volume)}, snapshot.node(volume.node_id)
    is_small = sum(used_bytes(node, key) for key in ranks) <= _SHARED_CAPTURE_BYTES
    if is_small and all(member.node_id == volume.node_id for _, member in stack):
        return together | ranks.keys(), []
    shared = {
        member.id: min(ranks.get(other.id, rank) for other in sets.of(member))
        for rank, member in stack
    }
    return together, [member for _, member in stack if shared[member.id] < shared[volume.id]]
