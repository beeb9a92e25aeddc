"""The worker that receives a transfer into the store. It does not trust the sender."""

import contextlib
import filecmp
import os
import socket
import stat
from collections.abc import Callable
from pathlib import Path

import msgspec
from msgspec.structs import replace

from nomadpy.agent.volumes.capture import files, worker
from nomadpy.agent.volumes.capture.errors import CopyError
from nomadpy.agent.volumes.capture.tree import key_of, unique_version
from nomadpy.agent.volumes.replicas import manifest, protocol, rsync
from nomadpy.agent.volumes.replicas.index import Generation, Index, Volume
from nomadpy.agent.volumes.replicas.protocol import Batch, File, Peer
from nomadpy.agent.volumes.replicas.store import Store, empty_directory, sizes_in, verify

_Bases = dict[int, tuple[str, os.stat_result]]


class Job(msgspec.Struct, frozen=True, kw_only=True):
    """id: that of the new generation. fd: the connection to the sender."""

    id: str
    store: str
    volumes: list[Volume]
    fd: int
    warm_up: bool = False
    is_final: bool = False


class _Download:
    """The transfer of one volume. `newest` is the stored generation, if it is complete."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.newest: Generation | None = None
        self._by_path: dict[bytes, str] = {}
        self._present = set(filter(manifest.VERSION.match, os.listdir(store.objects)))
        if (newest := store.record().newest) is not None:
            # A damaged generation is replaced by this transfer.
            with contextlib.suppress(FileNotFoundError, CopyError):
                entries = manifest.load(store.objects / newest.manifest)
                self._by_path = {entry.path: entry.version for entry in entries if entry.version}
                self._by_path[b""] = newest.manifest
                self.newest = newest if self._present.issuperset(self._by_path.values()) else None
            if self.newest is None:
                self._present.discard(newest.manifest)
        self._needed = {*self._by_path.values(), *([newest.manifest] if newest else [])}
        self._committed = {key_of(name): name for name in self._needed & self._present}
        self._unfinished = {key_of(name): name for name in self._present - self._needed}
        self.is_changed = bool(self._unfinished)

    def begin(self, size_bytes: int) -> protocol.Inventory:
        self.is_changed = True
        if not files.has_space(self.store.directory, size_bytes):
            stored_bytes = sum(sizes_in(self.store.objects).values())
            self.store.require_space(max(0, size_bytes - stored_bytes))
        return protocol.Inventory(list(self._present))

    def discard(self, versions: list[str]) -> None:
        for version in versions:
            if version in self._present and version not in self._needed:
                os.unlink(self.store.objects / version)
                self._present.remove(version)

    def receive(self, peer: Peer, batch: Batch) -> None:
        store = self.store
        store.require_space(sum(min(file.size, file.allocated_bytes) for file in batch.files))
        bases = self._link_bases(batch.files)
        intact: set[int] = set()
        try:
            error = rsync.receive(
                peer, batch, store.incoming, lambda: files.has_space(store.directory)
            )
            claimed = peer.receive(protocol.Outcome).intact
            if error and claimed:
                raise CopyError(error)
            intact.update(claimed)
        finally:
            self._adopt(batch.files, bases, intact)

    def _link_bases(self, batch: list[File]) -> _Bases:
        """Give rsync an earlier version of each file. It writes a new file, and so leaves that object alone."""
        bases = {}
        for file in batch:
            key = key_of(file.version)
            names = (
                self._unfinished.get(key),
                self._by_path.get(file.path),
                self._committed.get(key),
            )
            if name := next((name for name in names if name in self._present), None):
                path = f"{self.store.objects}/{name}"
                bases[file.number] = (path, os.lstat(path))
                os.link(path, f"{self.store.incoming}/{file.number}", follow_symlinks=False)
        return bases

    def _adopt(self, batch: list[File], bases: _Bases, intact: set[int]) -> None:
        """Keep what arrived. A partial file gets a version that nothing refers to, and is the basis of the next attempt."""
        versions = {}
        for file in batch:
            path = f"{self.store.incoming}/{file.number}"
            try:
                status = os.lstat(path)
            except FileNotFoundError:
                continue
            basis_path, basis = bases.get(file.number, ("", None))
            if not stat.S_ISREG(status.st_mode) or (basis and basis.st_ino == status.st_ino):
                continue
            if file.number not in intact or status.st_size != file.size:
                if basis is None or status.st_size >= basis.st_size:
                    versions[str(file.number)] = unique_version(file.version)
                continue
            # After a reboot or a move, every file has a new version. That must not double the space.
            if basis and basis.st_nlink == 1 and filecmp.cmp(basis_path, path, shallow=False):
                os.unlink(path)
                os.link(basis_path, path)
            versions[str(file.number)] = file.version
        filecmp.clear_cache()
        self.store.adopt(versions, self.store.objects)
        empty_directory(self.store.incoming)
        for version in versions.values():
            if (earlier := self._unfinished.get(key_of(version), version)) != version:
                self.discard([earlier])
            self._present.add(version)
            self._unfinished[key_of(version)] = version


def receive(job: Job, peer: Peer, on_commit: Callable[[], None] = lambda: None) -> None:
    """Serve a transfer, and then clean up. Raises OSError and CopyError."""
    index = Index(Path(job.store))
    index.fence(job.volumes)
    with contextlib.ExitStack() as stack:
        downloads = {}
        for volume in sorted(job.volumes, key=lambda volume: volume.id):
            store = Store(index, volume)
            stack.enter_context(store.opened())
            downloads[volume.id] = _Download(store)
        try:
            commit = _receive_files(peer, downloads)
        except (CopyError, OSError) as error:
            for download in downloads.values():
                if CopyError.of(error).problem == "space":
                    download.store.collect()
                download.store.measure()
            raise
        if is_complete := bool(commit.manifests) and not job.warm_up:
            _commit(index, job.id, downloads, commit)
        newest = {key: stored for key in downloads if (stored := index.get(key).newest)}
        peer.send(protocol.Committed(newest))
        peer.finish()
        on_commit()
        for download in downloads.values():
            if is_complete and download.is_changed:
                download.store.collect()
            # A promotion follows the final transfer of a move, and should have the disk to itself.
            if (
                is_complete and not job.is_final and download.store.rotate()
            ) or download.is_changed:
                download.store.measure()


def _receive_files(peer: Peer, downloads: dict[str, _Download]) -> protocol.Commit:
    manifests = {
        key: each.newest.manifest if each.newest else "" for key, each in downloads.items()
    }
    peer.send(protocol.Hello(manifests))
    while True:
        match message := peer.receive(protocol.Message):
            case protocol.Begin(volume_id, size_bytes) if volume_id in downloads:
                peer.send(downloads[volume_id].begin(size_bytes))
            case protocol.Discard(volume_id, versions) if volume_id in downloads:
                downloads[volume_id].discard(versions)
            case Batch(volume_id) if volume_id in downloads:
                downloads[volume_id].receive(peer, message)
            case protocol.Commit(sent) if not sent or sent.keys() == downloads.keys():
                return message
            case _:
                raise CopyError(
                    f"the {type(message).__name__} message is not part of this transfer"
                )


def _commit(
    index: Index, generation_id: str, downloads: dict[str, _Download], commit: protocol.Commit
) -> None:
    unchanged = [
        newest
        for key, download in downloads.items()
        if (newest := download.newest)
        and (newest.manifest, newest.epoch) == (commit.manifests[key], download.store.volume.epoch)
    ]
    stores = [download.store for download in downloads.values()]
    if len(unchanged) == len(stores) and len({each.id for each in unchanged}) == 1:
        generations = [replace(each, time=commit.time) for each in unchanged]
    else:
        generations = []
        for store in stores:
            version = commit.manifests[store.volume.id]
            size_bytes = verify(store.objects, version)
            generations.append(
                Generation(generation_id, store.volume.epoch, commit.time, size_bytes, version)
            )
    with index.edit(*downloads) as replicas:
        for replica, store, newest in zip(replicas, stores, generations, strict=True):
            replica.admit(store.volume)
            replica.newest, replica.promotion = newest, None
            replica.used_bytes = max(replica.used_bytes, newest.size_bytes)
            replica.kept = [
                newest if (each.id, each.manifest) == (newest.id, newest.manifest) else each
                for each in replica.kept
            ]


def _main(job: Job) -> None:
    done = worker.Report("result", True)
    receive(job, Peer(socket.socket(fileno=job.fd)), lambda: worker.report(done))
    worker.report(done)


if __name__ == "__main__":
    worker.serve(_main, Job)
