"""The worker that captures volumes as directory trees for restic.

Without reflinks, a tree is a full copy. To save that space, files that have not changed for a while can be borrowed: restic reads
them from the volume, and the agent then has this worker confirm that they are still the same.
"""

import hashlib
import os
import stat
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import msgspec
from msgspec.structs import replace

from nomadpy.agent.volumes.capture import files, worker
from nomadpy.agent.volumes.capture.build import build_tree
from nomadpy.agent.volumes.capture.errors import CopyError
from nomadpy.agent.volumes.capture.snapshot import Snapshot, capture
from nomadpy.agent.volumes.capture.tree import Entry, Tree

_MAX_MOUNTS = 1000


class Job(msgspec.Struct, frozen=True, kw_only=True):
    """paths: by volume ID. cold_s: the age at which a file can be borrowed. copy_bytes: borrow above this size, even if a copy fits."""

    paths: dict[str, str]
    staging: str
    pause_limit_s: float
    cold_s: float
    copy_bytes: int | None


class View(msgspec.Struct, frozen=True):
    """A directory to back up. mounts: see confine.py. is_live: some of it is read from the volume.

    could_copy: there was space for a full copy. inconsistent: why there is no capture. time_ns: the moment of the capture.
    contents: a digest that two full copies share only if no file has changed between them.
    """

    path: str
    mounts: str = ""
    is_live: bool = False
    could_copy: bool = False
    inconsistent: str = ""
    time_ns: int = 0
    contents: str = ""


class _Stage:
    def __init__(self, tree: Tree, directory: Path) -> None:
        directory.mkdir()
        self._tree, self._directory = tree, directory
        self._cold: dict[bytes, Entry] = {}
        self._held: set[str] = set()
        self._borrowed: set[bytes] = set()
        self._expected: list[Entry] = []
        self.snapshot = Snapshot(tree, directory / "files", self._held)

    def leave_cold_files(self, cold_s: float) -> None:
        listing = self._tree.listing
        for path, entry in listing.entries.items():
            is_reliable = path not in listing.recent and path not in listing.digests
            if not is_reliable or listing.time_ns - entry.ctime_ns < cold_s * 1e9:
                continue
            if entry.version:
                with self._tree.open(entry) as fd:
                    if fd is None:
                        continue
                    self._tree.watch(fd)
                    self._held.add(entry.version)
            self._cold[path] = entry

    def build(self, could_copy: bool) -> View:
        entries = self.snapshot.entries()
        self._borrowed = self._largest_cold_parts(entries) if self._cold else set()
        self._expected = self._borrowed_entries()
        if b"" in self._borrowed:
            return View(str(self._tree.root), is_live=True, could_copy=could_copy)
        root = self._directory / "tree" / self._tree.root.name
        root.mkdir(parents=True)
        own = [entry for entry in entries if self._borrowed.isdisjoint(_parents(entry.path))]
        build_tree(root, own, self._place)
        if not self._borrowed:
            versions = msgspec.msgpack.encode([(entry.path, entry.version) for entry in entries])
            return View(str(root), contents=hashlib.sha256(versions).hexdigest()[:32])
        parts = [(path, self._cold[path].inode) for path in sorted(self._borrowed)]
        mounts = self._directory / "mounts"
        mounts.write_bytes(msgspec.msgpack.encode((str(self._tree.root), parts)))
        return View(str(root), str(mounts), is_live=True, could_copy=could_copy)

    def is_unchanged(self) -> bool:
        self._tree.scan()
        return self._borrowed_entries() == self._expected

    def _borrowed_entries(self) -> list[Entry]:
        return [
            entry
            for path, entry in self._tree.listing.entries.items()
            if self._borrowed and not self._borrowed.isdisjoint((path, *_parents(path)))
        ]

    def _largest_cold_parts(self, entries: list[Entry]) -> set[bytes]:
        warm: set[bytes] = set()
        for entry in entries:
            if self._cold.get(entry.path) != entry:
                warm.update(_parents(entry.path), [entry.path])
        if not warm:
            return {b""}
        sizes: Counter[bytes] = Counter()
        for entry in entries:
            if stat.S_ISREG(entry.mode) and entry.path not in warm:
                part = [entry.path, *(path for path in _parents(entry.path) if path not in warm)][
                    -1
                ]
                # A mount point is an empty file, which must not be linked to another name.
                if part != entry.path or entry.links == 1:
                    sizes[part] += entry.size
        return {path for path, _ in sizes.most_common(_MAX_MOUNTS if os.geteuid() == 0 else 0)}

    def _place(self, entry: Entry, path: bytes) -> None:
        if entry.version not in self._held:
            os.rename(self.snapshot.staged_path(entry), path)
            return
        with files.opened(path, os.O_RDWR | os.O_CREAT | os.O_EXCL) as target:
            if entry.path in self._borrowed:
                return
            with self._tree.open(entry) as source:
                if source is not None:
                    files.copy_contents(source, target, self.snapshot.check_space)
                if source is None or not entry.matches(os.fstat(source)):
                    raise CopyError("a file changed before it could be copied; try again")


def _parents(path: bytes) -> Iterator[bytes]:
    while path:
        path = path.rpartition(b"/")[0]
        yield path


def _main(job: Job) -> None:
    staging = Path(job.staging)
    trees = {key: Tree(Path(path)) for key, path in job.paths.items()}
    stages = {key: _Stage(tree, staging / key) for key, tree in trees.items()}
    shared_device = staging.stat().st_dev if files.has_reflinks(staging) else None
    needed_bytes = 0
    for tree in trees.values():
        listing = tree.scan()
        needed_bytes += 0 if tree.root.stat().st_dev == shared_device else listing.allocated_bytes
    could_copy = files.has_space(staging, needed_bytes)
    if not could_copy or (job.copy_bytes is not None and needed_bytes > job.copy_bytes):
        for stage in stages.values():
            stage.leave_cold_files(job.cold_s)
    pauser = worker.Pauser(staging, job.pause_limit_s)
    time_ns = capture([stage.snapshot for stage in stages.values()], pauser.pause)
    result: object = {
        key: replace(stage.build(could_copy), time_ns=time_ns) for key, stage in stages.items()
    }
    while True:
        worker.report(worker.Report("result", result))
        result = (key := worker.read(str), stages[key].is_unchanged())


if __name__ == "__main__":
    worker.serve(_main, Job)
