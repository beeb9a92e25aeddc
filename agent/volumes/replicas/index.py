"""The record of every replica on a node. It is one file, so that several volumes commit together.

Methods block, and raise OSError or CopyError.
"""

import contextlib
import fcntl
import os
import re
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from nomadpy.agent.volumes.capture.errors import CopyError
from nomadpy.agent.volumes.capture.files import opened
from nomadpy.runtime.files.atomic_file import replace_file, sync_path
from nomadpy.runtime.files.presence import exists

HOUR_NS = 3600 * 1_000_000_000
_ID = re.compile(r"[0-9A-Za-z][0-9A-Za-z-]{0,63}")


class Volume(msgspec.Struct, frozen=True):
    """See ReplicatedVolume. Workers do not import the wire models, which would triple their startup time."""

    id: str
    namespace: str = ""
    name: str = ""
    epoch: int = 0


class Generation(msgspec.Struct, frozen=True):
    """See ReplicaGeneration. manifest: the object that lists its entries."""

    id: str
    epoch: int
    time: int
    size_bytes: int = 0
    manifest: str = ""


class Promotion(msgspec.Struct, frozen=True):
    """A completed promotion. arrival_time: that of the volume that was filled."""

    generation: Generation
    epoch: int
    arrival_time: int


class Replica(msgspec.Struct):
    """volume: has the highest epoch seen. kept: the hourly and daily generations. kept_time: when the last one was added."""

    volume: Volume
    newest: Generation | None = None
    kept: list[Generation] = []
    kept_time: int = 0
    promotion: Promotion | None = None
    used_bytes: int = 0

    def generations(self) -> list[Generation]:
        """Return every generation once, oldest first."""
        return list({each.id: each for each in (*self.kept, self.newest) if each}.values())

    def admit(self, volume: Volume) -> None:
        """Adopt a request's epoch, or reject it."""
        if volume.epoch < self.volume.epoch:
            raise CopyError(
                f"volume {volume.name!r} has been moved, restored or recovered since this request: "
                f"its epoch is {self.volume.epoch}, not {volume.epoch}"
            )
        self.volume = volume


def worth_keeping(kept: Sequence[Generation], now_ns: int) -> list[Generation]:
    """For both an hour and a day, keep the newest generation that is at least that old, and its future replacement."""
    chosen = []
    for age_ns in (HOUR_NS, 24 * HOUR_NS):
        chosen += [each for each in kept if now_ns - each.time >= age_ns][-1:]
        chosen += [each for each in kept if 0 <= now_ns - each.time < age_ns][:1]
    return [each for each in kept if each in chosen]


class Index:
    """The index of the store in `directory`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._path = directory / "index.json"

    def directory_of(self, volume_id: str) -> Path:
        """Return where a volume's objects are."""
        if not _ID.fullmatch(volume_id):
            raise CopyError(f"{volume_id!r} is not a valid volume ID")
        return self.directory / volume_id

    def get(self, volume_id: str) -> Replica:
        """Return a volume's record, which is empty if there is none."""
        return self._read().get(volume_id) or Replica(Volume(volume_id))

    def held(self) -> dict[str, int]:
        """Return the bytes used by each volume that has files here."""
        return {
            volume_id: replica.used_bytes
            for volume_id, replica in sorted(self._read().items())
            if exists(self.directory_of(volume_id))
        }

    def fence(self, volumes: Sequence[Volume]) -> None:
        """Record the volumes' epochs, or reject them."""
        with self.edit(*(volume.id for volume in volumes)) as replicas:
            for replica, volume in zip(replicas, volumes, strict=True):
                replica.admit(volume)

    @contextlib.contextmanager
    def edit(self, *volume_ids: str) -> Iterator[list[Replica]]:
        """Change records atomically and durably."""
        for volume_id in volume_ids:
            self.directory_of(volume_id)
        if not exists(self.directory):
            self.directory.mkdir(mode=0o700, exist_ok=True)
            sync_path(self.directory.parent)
        with locked(self.directory):
            replicas = self._read()
            before = msgspec.json.encode(replicas)
            yield [replicas.setdefault(key, Replica(Volume(key))) for key in volume_ids]
            used = {key: each for key, each in replicas.items() if each != Replica(Volume(key))}
            if (after := msgspec.json.encode(used)) != before:
                replace_file(self._path, after, 0o600)

    def _read(self) -> dict[str, Replica]:
        try:
            return msgspec.json.decode(self._path.read_bytes(), type=dict[str, Replica])
        except FileNotFoundError:
            return {}
        except msgspec.DecodeError as error:
            raise CopyError(
                f"{self._path} is damaged ({error}); move it away to have the replicas sent again"
            ) from error


@contextlib.contextmanager
def locked(directory: Path) -> Iterator[None]:
    """Exclude other threads and processes, including the workers of an earlier agent."""
    with opened(directory, os.O_RDONLY) as fd:
        fcntl.flock(fd, fcntl.LOCK_EX)
        yield
