"""The worker that captures volumes at one moment, and reports each as a compressed tar archive."""

import contextlib
import gzip
import hashlib
import io
import os
import stat
import tarfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import IO, Any, NamedTuple

import msgspec

from nomadpy.agent.volumes.capture import worker
from nomadpy.agent.volumes.capture.errors import CopyError
from nomadpy.agent.volumes.capture.snapshot import Pause, Snapshot, capture
from nomadpy.agent.volumes.capture.tree import Entry, Tree
from nomadpy.models.nodes.volume_transfer import ARCHIVE_ROOT, MAX_CHUNK_BYTES, TransferEvent

_TYPES = {
    stat.S_IFDIR: tarfile.DIRTYPE,
    stat.S_IFREG: tarfile.REGTYPE,
    stat.S_IFLNK: tarfile.SYMTYPE,
    stat.S_IFIFO: tarfile.FIFOTYPE,
}
_CHANGED = "a volume that was not in use changed during the export; try again"

Send = Callable[[TransferEvent, bytes], None]


class Job(msgspec.Struct, frozen=True, kw_only=True):
    """paths: by volume ID. unused: the volumes without tasks, which are read in place and so need no free space."""

    paths: dict[str, str]
    unused: list[str]
    staging: str
    pause_limit_s: float


class Message(NamedTuple):
    """What the worker reports: an event, and the bytes that follow it."""

    event: TransferEvent
    data: bytes


class _EveryVersion:
    def __contains__(self, _version: object) -> bool:
        return True


class _Chunks(io.RawIOBase):
    """Sends what is written to it as `data` events."""

    def __init__(self, volume_id: str, send: Send) -> None:
        self.digest = hashlib.sha256()
        self._volume_id = volume_id
        self._send = send

    def writable(self) -> bool:
        return True

    def write(self, buffer: Any) -> int:
        chunk = bytes(buffer[:MAX_CHUNK_BYTES])
        self.digest.update(chunk)
        self._send(TransferEvent(kind="data", volume_id=self._volume_id, size=len(chunk)), chunk)
        return len(chunk)


def export(job: Job, pause: Pause, send: Send) -> None:
    """Raises CopyError and OSError."""
    snapshots = {
        key: Snapshot(
            Tree(Path(path)), Path(job.staging, key), _EveryVersion() if key in job.unused else ()
        )
        for key, path in job.paths.items()
    }
    for snapshot in snapshots.values():
        snapshot.tree.scan()
    try:
        time_ns = capture(list(snapshots.values()), pause)
    except CopyError as error:
        if error.problem == "other":
            raise
        advice = "After `nomadpy down`, an export needs neither a pause nor free space"
        raise CopyError(f"{error}. {advice}", error.problem) from error
    send(TransferEvent(kind="captured", time=time_ns), b"")
    for key, snapshot in snapshots.items():
        send(_send_archive(key, snapshot, send, in_place=key in job.unused), b"")


def _send_archive(key: str, snapshot: Snapshot, send: Send, *, in_place: bool) -> TransferEvent:
    captured = snapshot.entries()
    chunks = _Chunks(key, send)
    entries = [entry for entry in captured if stat.S_IFMT(entry.mode) in _TYPES]
    first_names: dict[str, str] = {}
    size_bytes = 0
    with (
        io.BufferedWriter(chunks, MAX_CHUNK_BYTES) as buffered,
        gzip.GzipFile(fileobj=buffered, mode="wb", compresslevel=1, mtime=0) as compressed,
        tarfile.open(fileobj=compressed, mode="w", format=tarfile.PAX_FORMAT) as archive,
    ):
        for entry in entries:
            member = _member(entry)
            if not entry.version:
                archive.addfile(member)
            elif (first := first_names.setdefault(entry.version, member.name)) != member.name:
                member.type = tarfile.LNKTYPE
                member.linkname = first
                archive.addfile(member)
            else:
                member.size = entry.size
                size_bytes += entry.size
                with _contents(snapshot, entry, in_place=in_place) as file:
                    archive.addfile(member, file)
    if in_place and list(snapshot.tree.scan().entries.values()) != captured:
        raise CopyError(_CHANGED)
    return TransferEvent(
        kind="done",
        volume_id=key,
        size=size_bytes,
        entries=len(entries),
        skipped=len(captured) - len(entries),
        sha256=chunks.digest.hexdigest(),
    )


def _member(entry: Entry) -> tarfile.TarInfo:
    """Owners are only numbers, because the host's names mean nothing in a container."""
    member = tarfile.TarInfo(f"{ARCHIVE_ROOT}/{os.fsdecode(entry.path)}".rstrip("/"))
    member.type = _TYPES[stat.S_IFMT(entry.mode)]
    member.mode = stat.S_IMODE(entry.mode)
    member.uid = entry.uid
    member.gid = entry.gid
    member.mtime = entry.mtime_s
    member.linkname = os.fsdecode(entry.target)
    member.pax_headers = {
        f"SCHILY.xattr.{os.fsdecode(name)}": value.decode(errors="surrogateescape")
        for name, value in entry.xattrs
    }
    return member


@contextlib.contextmanager
def _contents(snapshot: Snapshot, entry: Entry, *, in_place: bool) -> Iterator[IO[bytes]]:
    if not in_place:
        with snapshot.staged_path(entry).open("rb") as file:
            yield file
        return
    with snapshot.tree.open(entry) as descriptor:
        if descriptor is None or not entry.matches(os.fstat(descriptor)):
            raise CopyError(_CHANGED)
        with open(descriptor, "rb", closefd=False) as file:
            yield file


def _main(job: Job) -> None:
    pauser = worker.Pauser(Path(job.staging), job.pause_limit_s)

    def send(event: TransferEvent, data: bytes) -> None:
        worker.report(worker.Report("result", Message(event, data)))

    export(job, pauser.pause, send)


if __name__ == "__main__":
    worker.serve(_main, Job)
