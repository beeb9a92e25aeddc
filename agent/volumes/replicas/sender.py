"""The worker that captures volumes and sends them to their replicas."""

import contextlib
import os
import resource
import socket
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import msgspec
from msgspec.structs import replace

from nomadpy.agent.volumes.capture import files, worker
from nomadpy.agent.volumes.capture.errors import CopyError
from nomadpy.agent.volumes.capture.snapshot import Pause, Snapshot, capture
from nomadpy.agent.volumes.capture.tree import SETTLE_NS, Entry, Tree, key_of
from nomadpy.agent.volumes.replicas import manifest, protocol, rsync
from nomadpy.agent.volumes.replicas.index import Generation
from nomadpy.agent.volumes.replicas.protocol import File, Peer
from nomadpy.runtime.clock import SystemClock

_BATCH_FILES = 16_000
_BATCH_BYTES = 1 << 30
_LIVE_ROUNDS = 3
_SHORT_ROUND_NS = 30 * 1_000_000_000


class Job(msgspec.Struct, frozen=True, kw_only=True):
    """paths: the directories by volume ID. fd: the connection to the receiver."""

    node_id: str
    paths: dict[str, str]
    staging: str
    fd: int
    pause_limit_s: float
    warm_up: bool = False
    unused: bool = False


class Result(msgspec.Struct, frozen=True):
    """See ReplicaTransferReply."""

    generations: dict[str, Generation]
    pause_s: float


class _Upload:
    """The transfer of one volume."""

    def __init__(self, peer: Peer, volume_id: str, tree: Tree, staging: Path) -> None:
        self._peer, self._volume_id, self._tree = peer, volume_id, tree
        peer.send(protocol.Begin(volume_id, tree.listing.allocated_bytes))
        self._held = set(peer.receive(protocol.Inventory).versions)
        keys = {key_of(entry.version) for entry in tree.listing.entries.values()}
        obsolete = [version for version in self._held if key_of(version) not in keys]
        peer.send(protocol.Discard(volume_id, obsolete))
        self._held.difference_update(obsolete)
        self.snapshot = Snapshot(tree, staging / volume_id, self._held)

    def send_live(self, *, everything: bool) -> None:
        """Send settled files straight from the volume. everything: also the others, as a basis for the next transfer."""
        listing = self._tree.listing

        def is_settled(entry: Entry, fd: int) -> bool:
            is_reliable = entry.path not in listing.recent and entry.path not in listing.digests
            return is_reliable and entry.matches(os.fstat(fd))

        @contextlib.contextmanager
        def open_file(entry: Entry) -> Iterator[int | None]:
            with self._tree.open(entry) as fd:
                if fd is not None and is_settled(entry, fd):
                    self._tree.watch(fd)
                    yield fd
                else:
                    yield fd if everything else None

        self._send(self.snapshot.pending(), open_file, is_settled)

    def send_captured(self) -> str:
        """Send the staged files and the manifest, and return its version."""
        entries, path_of = self.snapshot.entries(), self.snapshot.staged_path
        version, data = manifest.encode(entries)
        listing = replace(entries[0], version=version)
        path_of(listing).write_bytes(data)
        by_version = {entry.version: entry for entry in (*entries, listing) if entry.version}
        self._send(
            (entry for entry in by_version.values() if entry.version not in self._held),
            lambda entry: files.opened(path_of(entry), os.O_RDONLY),
            lambda _entry, _fd: True,
        )
        return version

    def _send(
        self,
        entries: Iterable[Entry],
        open_file: Callable[[Entry], contextlib.AbstractContextManager[int | None]],
        is_intact: Callable[[Entry, int], bool],
    ) -> None:
        queue = deque(entries)
        max_files = min(_BATCH_FILES, resource.getrlimit(resource.RLIMIT_NOFILE)[0] - 100)
        while queue:
            with contextlib.ExitStack() as stack:
                batch: dict[int, Entry] = {}
                size = 0
                while queue and len(batch) < max_files and size < _BATCH_BYTES:
                    entry = queue.popleft()
                    if (fd := stack.enter_context(open_file(entry))) is not None:
                        batch[fd] = entry
                        size += entry.size
                if batch:
                    queue.extend(self._send_batch(batch, is_intact))

    def _send_batch(
        self, batch: dict[int, Entry], is_intact: Callable[[Entry, int], bool]
    ) -> list[Entry]:
        """Return the files to send again. One that is truncated while rsync reads it fails the whole batch."""
        described = []
        for fd, entry in batch.items():
            status = os.fstat(fd)
            described.append(
                File(fd, entry.version, entry.path, status.st_size, status.st_blocks * 512)
            )
        error = rsync.send(self._peer, self._volume_id, described)
        intact = [fd for fd, entry in batch.items() if is_intact(entry, fd)]
        self._peer.send(protocol.Outcome([] if error else intact))
        if not error:
            self._held.update(batch[fd].version for fd in intact)
            return []
        if len(intact) == len(batch):
            # If the receiver has failed, its error ends the stream and is the one to report.
            self._peer.send(protocol.Commit({}, 0))
            self._peer.receive(protocol.Committed)
            raise CopyError(error)
        return [batch[fd] for fd in intact]


def send(job: Job, peer: Peer, pause: Pause) -> dict[str, Generation]:
    """Run a transfer, and return the receiver's newest generations. Raises OSError and CopyError."""
    trees = {key: Tree(Path(path), job.node_id) for key, path in job.paths.items()}
    time_ns = SystemClock().now_ns()
    manifests = {
        key: manifest.encode(tree.scan().entries.values())[0] for key, tree in trees.items()
    }
    if manifests != peer.receive(protocol.Hello).manifests:
        if job.unused and any(tree.listing.recent for tree in trees.values()):
            # Settled files need no staging, so a volume can leave a nearly full disk.
            time.sleep(SETTLE_NS / 1e9)  # noqa: TID251 - its own process, no Clock
            for tree in trees.values():
                tree.scan()
        uploads = {key: _Upload(peer, key, tree, Path(job.staging)) for key, tree in trees.items()}
        for _ in range(_LIVE_ROUNDS):
            for upload in uploads.values():
                upload.send_live(everything=job.warm_up)
            # What changed during a long round would need too much staging space.
            if SystemClock().now_ns() - time_ns < _SHORT_ROUND_NS:
                break
            time_ns = min(tree.scan().time_ns for tree in trees.values())
        if not job.warm_up:
            time_ns = capture([upload.snapshot for upload in uploads.values()], pause)
            manifests = {key: upload.send_captured() for key, upload in uploads.items()}
    peer.send(protocol.Commit({} if job.warm_up else manifests, time_ns))
    return peer.receive(protocol.Committed).generations


def _main(job: Job) -> None:
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(limit, 2 * _BATCH_FILES), limit))
    pauser = worker.Pauser(Path(job.staging), job.pause_limit_s)
    generations = send(job, Peer(socket.socket(fileno=job.fd)), pauser.pause)
    worker.report(worker.Report("result", Result(generations, pauser.longest_s)))


if __name__ == "__main__":
    worker.serve(_main, Job)
