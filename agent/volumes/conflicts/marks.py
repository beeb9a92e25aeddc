"""Record which replicas and backups were made from a volume's directory, so that a later one reveals a rollback.

The marks are on the same disk as the volumes, and go back in time with them. They are not inside a volume, because
databases insist on an empty directory. Everything blocks.
"""

import contextlib
import itertools
import os
from collections.abc import Iterable, Iterator
from pathlib import Path

import msgspec

from nomadpy.agent.state.local_state import VolumeRecord
from nomadpy.models.nodes.volume_conflict import CopyKind, StoredCopy, VolumeConflict
from nomadpy.runtime import logs
from nomadpy.runtime.files.atomic_file import remove_file, replace_file

log = logs.get(__name__)

MAX_SCANNED_FILES = 100_000


class Mark(msgspec.Struct, frozen=True):
    """Covers the copies from up to `until_ns`, and those in `known_ids` whatever their time.

    An unchanged volume's replica keeps its ID while its time advances, and a wrong clock can date a copy in the future.
    """

    until_ns: int
    known_ids: list[str] = []

    @classmethod
    def covering(cls, copies: Iterable[StoredCopy], now_ns: int) -> Mark:
        """Return the mark of a directory that is current now, and from which all of the copies derive."""
        by_time = sorted(copies, key=lambda copy: copy.time)
        known = [copy for copy in by_time if copy.time > now_ns] or by_time[-1:]
        return cls(now_ns, [copy.id for copy in known])

    def covers(self, copy: StoredCopy) -> bool:
        """Whether the directory has every write that the copy has."""
        return copy.time <= self.until_ns or copy.id in self.known_ids


class History(msgspec.Struct):
    """One volume's marks. arrival_time: see VolumeRecord. A kind without a mark has not been listed yet."""

    arrival_time: int
    marks: dict[CopyKind, Mark] = {}
    conflict: VolumeConflict | None = None

    def newer_copy(self, copies: Iterable[StoredCopy]) -> StoredCopy | None:
        """Return the best of the copies that have writes which the directory lacks."""
        newer = [
            copy
            for copy in copies
            if copy.kind in self.marks and not self.marks[copy.kind].covers(copy)
        ]
        if self.conflict is not None and self.conflict.newer is not None:
            newer.append(self.conflict.newer)
        return max(newer, key=lambda copy: (copy.consistent, copy.time), default=None)


class MarkFiles:
    """Nothing is cached, because a disk can be mounted or replaced while the agent runs."""

    def __init__(self, volumes_dir: str) -> None:
        self._directory = Path(volumes_dir, ".marks")

    def read(self, volume: VolumeRecord) -> History:
        """Return the history of the volume's current stay on this node. Raises OSError."""
        try:
            history = msgspec.json.decode((self._directory / volume.id).read_bytes(), type=History)
        except FileNotFoundError:
            return History(volume.arrival_time)
        except msgspec.DecodeError as error:
            log.warning("ignoring a volume's damaged marks", volume_id=volume.id, error=str(error))
            return History(volume.arrival_time)
        return (
            history if history.arrival_time == volume.arrival_time else History(volume.arrival_time)
        )

    def write(self, volume: VolumeRecord, history: History) -> None:
        """Store a history durably. Raises OSError."""
        try:
            self._directory.mkdir(mode=0o700, exist_ok=True)
            replace_file(self._directory / volume.id, msgspec.json.encode(history), 0o600)
        except OSError as error:
            if history.conflict is not None:
                raise
            # A full disk must not stop backups, and an outdated mark would make the next one look foreign.
            log.warning("failed to store a volume's marks", volume_id=volume.id, error=str(error))
            self.forget(volume.id)

    def forget(self, volume_id: str) -> None:
        """Treat the directory as current, whatever copies exist. Raises OSError."""
        remove_file(self._directory / volume_id)


def last_change_ns(directory: str, before_ns: int) -> int:
    """Return the latest modification time below a limit, among the first MAX_SCANNED_FILES files."""
    times = itertools.islice(_modification_times(directory), MAX_SCANNED_FILES)
    return max((time_ns for time_ns in times if time_ns <= before_ns), default=0)


def _modification_times(directory: str) -> Iterator[int]:
    with contextlib.suppress(RecursionError):
        for parent, _, names in os.walk(directory):
            for name in (".", *names):
                with contextlib.suppress(OSError):
                    yield os.lstat(os.path.join(parent, name)).st_mtime_ns
