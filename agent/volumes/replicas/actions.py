"""The worker that turns a replica into a volume, or a volume into a replica. See ReplicaRequest for the actions."""

import contextlib
import os
from pathlib import Path

import msgspec
from msgspec.structs import replace

from nomadpy.agent.alloc_dir.safe_directories import remove_tree
from nomadpy.agent.volumes import project_quota
from nomadpy.agent.volumes.capture import files, worker
from nomadpy.agent.volumes.capture.build import build_tree
from nomadpy.agent.volumes.capture.errors import CopyError
from nomadpy.agent.volumes.capture.tree import Entry, Tree, unique_version
from nomadpy.agent.volumes.replicas import manifest
from nomadpy.agent.volumes.replicas.index import Generation, Index, Promotion, Volume
from nomadpy.agent.volumes.replicas.store import Store, copy_file, empty_directory, verify
from nomadpy.runtime.files.atomic_file import sync_file_system


class Job(msgspec.Struct, frozen=True, kw_only=True):
    """path: the volume's directory. may_link: deleting the volume only unlinks its files, so they need no copy."""

    action: str
    store: str
    volume: Volume
    generation: Generation | None = None
    path: str = ""
    may_link: bool = False
    arrival_time: int = 0


def perform(job: Job) -> None:
    """Carry out an action. Each can be interrupted at any point, and repeated."""
    store = Store(Index(Path(job.store)), job.volume)
    if job.action == "delete":
        _delete(store)
        return
    with store.opened():
        _ACTIONS[job.action](store, job)
        store.measure()


def _promote(store: Store, job: Job) -> None:
    assert job.generation is not None
    earlier = store.record().promotion
    wanted = (job.generation.id, job.volume.epoch, job.arrival_time)
    if earlier is None or (earlier.generation.id, earlier.epoch, earlier.arrival_time) != wanted:
        if earlier is not None and earlier.arrival_time == job.arrival_time:
            raise CopyError("another generation has already been promoted into the volume")
        generation = _export(store, job)
        with store.index.edit(job.volume.id) as (replica,):
            replica.admit(job.volume)
            replica.promotion = Promotion(generation, job.volume.epoch, job.arrival_time)
            if job.may_link and replica.newest == generation:
                replica.newest = None
    # These names must be durably deleted before a task changes the files.
    store.collect()
    sync_file_system(store.directory)


def _export(store: Store, job: Job) -> Generation:
    assert job.generation is not None
    replica, root = store.record(), Path(job.path)
    generation = {each.id: each for each in replica.generations()}.get(job.generation.id)
    if generation is None:
        raise CopyError(f"this node has no generation {job.generation.id} of the volume")
    pool = store.objects if generation == replica.newest else store.history
    verify(pool, generation.manifest)
    root.mkdir(mode=0o700, exist_ok=True)
    empty_directory(root)
    is_same_disk = root.stat().st_dev == pool.stat().st_dev
    may_link = job.may_link and is_same_disk and pool == store.objects
    if may_link:
        store.collect()
    project = project_quota.project_of(root)

    def place(entry: Entry, path: bytes) -> None:
        source = f"{pool}/{entry.version}"
        if not (may_link and os.lstat(source).st_nlink == 1 and _link(source, path, project)):
            copy_file(source, path, store.check_space if is_same_disk else lambda: None)

    build_tree(root, manifest.load(pool / generation.manifest), place)
    sync_file_system(root)
    return generation


def _link(source: str | bytes, target: bytes | Path, project: int | None) -> bool:
    """Return False if the file must be copied. A directory with a project quota accepts only that project's files."""
    try:
        if project is not None:
            project_quota.assign(source, project)
        os.link(source, target, follow_symlinks=False)
    except OSError:
        return False
    return True


def _withdraw(store: Store, job: Job) -> None:
    before = store.record()
    if before.promotion is None or before.promotion.epoch != job.volume.epoch:
        return
    newest = before.newest
    if newest is None and before.promotion.generation not in before.kept[:-1]:
        newest = _import(store, job, before.promotion.generation)
    with store.index.edit(job.volume.id) as (replica,):
        replica.newest, replica.promotion = newest, None
    store.collect()


def _demote(store: Store, job: Job) -> None:
    assert job.generation is not None
    newest = _import(store, job, job.generation)
    with store.index.edit(job.volume.id) as (replica,):
        replica.admit(job.volume)
        replica.newest, replica.promotion = newest, None
    store.collect()


def _import(store: Store, job: Job, generation: Generation) -> Generation:
    tree = Tree(Path(job.path))
    entries = tree.scan().entries.values()
    project = None
    if project_quota.project_of(tree.root) is not None:
        project = project_quota.project_of(store.incoming) or 0
    names: dict[str, str] = {}
    with contextlib.closing(tree.resolver):
        for entry in {entry.version: entry for entry in entries if entry.version}.values():
            names[entry.version] = unique_version(entry.version)
            target = store.incoming / entry.version
            with tree.open(entry) as source:
                if source is None:
                    raise CopyError(
                        "the volume is still changing; stop the process that writes to it"
                    )
                if not (job.may_link and _link(tree.resolver.resolve(entry.path), target, project)):
                    with files.opened(target, os.O_RDWR | os.O_CREAT | os.O_EXCL) as fd:
                        files.copy_contents(source, fd, store.require_space)
    version, data = manifest.encode(
        replace(entry, version=names.get(entry.version, "")) for entry in entries
    )
    (store.incoming / version).write_bytes(data)
    store.adopt({**names, version: version}, store.objects)
    return replace(generation, manifest=version)


def _delete(store: Store) -> None:
    """The epoch outlives the files, so that a delayed transfer is still rejected."""
    with store.index.edit(store.volume.id) as (replica,):
        replica.admit(store.volume)
        replica.newest, replica.kept, replica.kept_time, replica.used_bytes = None, [], 0, 0
    remove_tree(store.directory)
    with store.index.edit(store.volume.id) as (replica,):
        replica.volume = Volume(store.volume.id, epoch=replica.volume.epoch)


_ACTIONS = {"promote": _promote, "withdraw": _withdraw, "demote": _demote, "export": _export}


def _main(job: Job) -> None:
    perform(job)
    worker.report(worker.Report("result", True))


if __name__ == "__main__":
    worker.serve(_main, Job)
