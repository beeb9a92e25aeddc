"""Keep the data of volumes that the servers no longer assign to this node.

A copy is never offered to jobs, and only an operator deletes it, unless its reason is one of EXPIRING_REASONS. It has its own ID,
so that the volume can return to this node.
"""

import asyncio
import contextlib
import os
import shutil
import uuid
from collections import Counter
from collections.abc import Iterable

import msgspec
from msgspec.structs import replace

from nomadpy.agent.state.local_state import LocalState, VolumeRecord
from nomadpy.agent.volumes.host_volume_plugins import MKDIR
from nomadpy.models.nodes.volume_backup import (
    COPY_ATTRIBUTE,
    EXPIRING_REASONS,
    OVERWRITTEN,
    VolumeCopy,
)
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock, SystemClock
from nomadpy.runtime.descriptors import open_fd
from nomadpy.runtime.event_loop.clock_jumps import has_expired
from nomadpy.runtime.units import SECOND

log = logs.get(__name__)

KEEP_DELETED_S = 24 * 3600
_KEEP_ON_FULL_DISK_S, _FULL_DISK_FREE = 3600, 0.05
_MAX_DELETED = 100
"""For each namespace, because no quota counts them."""


class VolumeCopies:
    """The copies on one node. The caller serializes changes by volume name. Methods raise OSError."""

    def __init__(self, state: LocalState, clock: Clock | None = None) -> None:
        self._state = state
        self._clock = clock or SystemClock()
        self._started_s = self._clock.monotonic()
        self._added_s: dict[str, float] = {}
        self.records: dict[str, VolumeRecord] = {}
        """By copy ID. A record keeps the volume's ID until its directory is renamed."""

    async def load(self, records: Iterable[VolumeRecord]) -> None:
        """Load the copies from the stored records, and finish any rename that a crash interrupted."""
        for record in records:
            # Of two records of one copy, keep the one that `vacate` has yet to delete.
            if record.copy and (record.id != record.copy.id or record.copy.id not in self.records):
                self.records[record.copy.id] = record
        for record in list(self.records.values()):
            if record.copy is not None and record.copy.reason == "replaced":
                try:
                    await self.vacate(record.copy.volume_id)
                except OSError as error:
                    log.warning("failed to rename volume copy", path=record.path, error=str(error))

    def attributes(self) -> dict[str, str]:
        """Return the node attributes that list the copies."""
        return {
            COPY_ATTRIBUTE.format(copy_id): msgspec.json.encode(
                replace(record.copy, host_path=record.path)
            ).decode()
            for copy_id, record in sorted(self.records.items())
            if record.copy is not None
        }

    def occupies(self, volume_id: str) -> bool:
        """Whether a copy's data is where the plugin would look for this volume."""
        return any(record.id == volume_id for record in self.records.values())

    def has_copy_of(self, volume_id: str) -> bool:
        """Whether this volume was set aside here."""
        copies = (record.copy for record in self.records.values())
        return any(
            copy is not None and copy.volume_id == volume_id and copy.reason != OVERWRITTEN
            for copy in copies
        )

    def conflict(self, name: str, plugin_id: str) -> str:
        """Return the ID of a copy that an external plugin could mistake for a new volume, or ""."""
        for copy_id, record in self.records.items():
            if plugin_id != MKDIR and (record.name, record.plugin_id) == (name, plugin_id):
                return copy_id
        return ""

    def deleted(self) -> list[VolumeCopy]:
        """Return the copies of deleted volumes, newest first."""
        copies = (record.copy for record in self.records.values())
        return sorted((c for c in copies if c and c.reason == "deleted"), key=lambda c: -c.time)

    def expired(self) -> list[str]:
        """Return the IDs of the copies that are due to be erased."""
        counts, expired = Counter[str](), []
        copies = (record.copy for record in self.records.values())
        expiring = (copy for copy in copies if copy and copy.reason in EXPIRING_REASONS)
        for copy in sorted(expiring, key=lambda copy: -copy.time):
            disk = shutil.disk_usage(os.path.dirname(self.records[copy.id].path))
            keep_s = (
                KEEP_DELETED_S if disk.free > _FULL_DISK_FREE * disk.total else _KEEP_ON_FULL_DISK_S
            )
            counts[copy.namespace] += 1
            if counts[copy.namespace] > _MAX_DELETED or self._is_older(copy, keep_s):
                expired.append(copy.id)
        return expired

    def _is_older(self, copy: VolumeCopy, age_s: int) -> bool:
        """The copy's date counts only if this process has not seen all of its life."""
        if self._clock.monotonic() - self._added_s.get(copy.id, self._started_s) > age_s:
            return True
        return copy.id not in self._added_s and has_expired(
            self._clock, copy.time, copy.time + age_s * SECOND
        )

    async def move_into(self, copy_id: str, volume: VolumeRecord) -> VolumeRecord:
        """Replace a volume's directory with a copy, and return its new record. The kernel rejects this unless it is empty."""
        source = self.records[copy_id]
        if volume.undeleted_from != source.id:
            await asyncio.to_thread(os.stat, source.path)
        # This comes first, so that a repetition can tell a finished move from a copy that has vanished.
        marked = replace(volume, undeleted_from=source.id)
        await self._state.put_volume(marked)
        try:
            await asyncio.to_thread(rename_durably, source.path, volume.path)
        except OSError:
            await self._state.put_volume(volume)
            raise
        await self._state.delete_volume(source.id)
        del self.records[copy_id]
        return marked

    async def add(self, record: VolumeRecord, node_id: str, reason: str, time_ns: int) -> None:
        """Turn a volume's stored record into a copy's, in one write."""
        copy = VolumeCopy(
            id=str(uuid.uuid5(uuid.NAMESPACE_OID, f"{node_id}/{record.id}/{time_ns}")),
            volume_id=record.id,
            name=record.name,
            namespace=record.namespace,
            plugin_id=record.plugin_id,
            reason=reason,
            time=time_ns,
        )
        record = replace(record, copy=copy)
        await self._state.put_volume(record)
        self.remember(copy.id, record)
        log.warning("host volume set aside", name=record.name, copy_id=copy.id, reason=reason)

    def remember(self, copy_id: str, record: VolumeRecord) -> None:
        """Add a copy whose record has just been stored."""
        self.records[copy_id] = record
        self._added_s = {key: at_s for key, at_s in self._added_s.items() if key in self.records}
        self._added_s[copy_id] = self._clock.monotonic()

    async def vacate(self, volume_id: str) -> None:
        """Rename the directory of a `mkdir` volume's copy, so that the volume's own path is free. Idempotent."""
        for copy_id, record in list(self.records.items()):
            if record.id == volume_id and record.plugin_id == MKDIR:
                path = os.path.join(os.path.dirname(record.path), copy_id)
                await asyncio.to_thread(rename_durably, record.path, path)
                renamed = replace(record, id=copy_id, path=path)
                await self._state.put_volume(renamed)
                await self._state.delete_volume(volume_id)
                self.records[copy_id] = renamed


def rename_durably(source: str, target: str) -> None:
    """Rename a directory, unless it is already gone. Raises OSError."""
    with contextlib.suppress(FileNotFoundError):
        os.rename(source, target)
    with open_fd(os.path.dirname(target), os.O_RDONLY | os.O_DIRECTORY) as directory:
        os.fsync(directory)
