"""The worker that copies a directory or file that nothing writes to. It only reads the original."""

import os
import stat
import time
from pathlib import Path

import msgspec
from msgspec.structs import replace

from nomadpy.agent.volumes.capture import files, worker
from nomadpy.agent.volumes.capture.build import build_tree
from nomadpy.agent.volumes.capture.errors import CopyError
from nomadpy.agent.volumes.capture.tree import SETTLE_NS, Entry, Listing, Tree
from nomadpy.models.nodes.volume_transfer import TransferEvent
from nomadpy.runtime.files.atomic_file import sync_file_system

_SETTLE_ROUNDS = 4


class Job(msgspec.Struct, frozen=True, kw_only=True):
    """target: a directory to create. file_name: the name that `source` gets in it, if that is a file."""

    source: str
    target: str
    file_name: str = ""


def copy(job: Job) -> TransferEvent:
    """Return once the copy is verified and on disk. Raises CopyError and OSError."""
    source = Path(job.source)
    target = Path(job.target)
    tree = Tree(source.parent, only=source.name) if job.file_name else Tree(source)
    listing = _settled_listing(tree, source)
    files.require_space(target.parent, listing.allocated_bytes)
    originals = _contents(listing, job)
    if job.file_name:
        # The file is mounted alone, so its directory's permissions are not part of it.
        owner = {"uid": os.geteuid(), "gid": os.getegid()}
        root = replace(listing.entries[b""], mode=stat.S_IFDIR | 0o755, xattrs=(), **owner)
        entries = [root, *(replace(entry, path=path) for path, entry in originals.items())]
    else:
        entries = list(originals.values())

    def place(entry: Entry, path: bytes) -> None:
        with (
            tree.open(originals[entry.path]) as original,
            files.opened(path, os.O_RDWR | os.O_CREAT | os.O_EXCL) as duplicate,
        ):
            if original is None:
                raise _changed(source)
            files.copy_contents(original, duplicate, lambda: files.require_space(target))
            if files.content_digest(original) != files.content_digest(duplicate):
                raise _changed(source)

    target.mkdir(0o700)
    build_tree(target, entries, place)
    sync_file_system(target)
    if _contents(tree.scan(), job) != originals:
        raise _changed(source)
    if list(map(_metadata, Tree(target).scan().entries.values())) != list(map(_metadata, entries)):
        raise CopyError(
            f"the copy of {source} has other owners or permissions; run the agent as root"
        )
    sizes = {entry.version: entry.size for entry in entries if entry.version}
    return TransferEvent(kind="done", entries=len(entries), size=sum(sizes.values()))


def _contents(listing: Listing, job: Job) -> dict[bytes, Entry]:
    """Return the entries to copy, by their new paths. Raises CopyError."""
    if not job.file_name:
        return listing.entries
    entry = listing.entries.get(os.fsencode(os.path.basename(job.source)))
    if entry is None or not entry.version:
        raise _changed(Path(job.source))
    return {os.fsencode(job.file_name): entry}


def _metadata(entry: Entry) -> object:
    size = entry.size if entry.version else 0
    return entry.path, entry.mode, entry.uid, entry.gid, entry.target, entry.xattrs, size


def _settled_listing(tree: Tree, source: Path) -> Listing:
    """A file that has just changed could change again without getting a new timestamp."""
    for _ in range(_SETTLE_ROUNDS):
        if not tree.scan().recent - {b""}:
            return tree.listing
        time.sleep(SETTLE_NS / 1e9)  # noqa: TID251 - its own process, no Clock
    raise _changed(source)


def _changed(source: Path) -> CopyError:
    return CopyError(f"{source} changed while it was copied; stop whatever writes to it")


def _main(job: Job) -> None:
    worker.report(worker.Report("result", copy(job)))


if __name__ == "__main__":
    worker.serve(_main, Job)
