"""Compare a project's mounted directories and files with the cluster's, and stop a deployment that would ignore an edit."""

import functools
import shlex

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.importers.jobs.stack import Stack
from nomadpy.importers.stack_storage import StackStorage, base_name
from nomadpy.models.allocations.written_file import WrittenFile
from nomadpy.models.images import PREFIX
from nomadpy.models.nodes.volume_contents import VolumeDigest
from nomadpy.runtime.printable import each_line, one_line
from nomadpy.stacks.building.data_images import DataImages
from nomadpy.stacks.building.seeded_volumes import read_volume
from nomadpy.stacks.deployed import StackState, volume_sources
from nomadpy.stacks.jobs import task_names
from nomadpy.stacks.release_files import uploaded_files


class MountComparer:
    """See `Comparer`. A project is converted several times, but each volume is read once."""

    def __init__(self, client: Client, state: StackState, images: DataImages) -> None:
        self._client = client
        self._state = state
        self._images = images
        self._read = functools.cache(functools.partial(read_volume, client, state))

    def local_contents(self, path: str) -> str:
        """See `Comparer`."""
        return self._images.contents(path)

    def read_volume(self, name: str, max_bytes: int | None) -> VolumeDigest:
        """See `Comparer`."""
        return self._read(name, max_bytes)

    def is_edited(self, path: str, file: WrittenFile) -> bool:
        """See `Comparer`. Raises CliError."""
        try:
            with open(path, "rb") as opened:
                local = opened.read()
        except OSError as error:
            raise CliError(one_line(f"Cannot read {path}: {error.strerror}")) from error
        if local == file.content:
            return False
        backing = self._state.deployed().mounts.get(file.task, {}).get(file.path)
        if backing and backing.source.startswith(PREFIX):
            return self._images.scan(path).digest not in backing.source
        jobs = (job for job in self._state.specs if file.task in task_names(job))
        return any(
            uploaded_files(self._client, job).get((file.task, file.path), local) != local
            for job in jobs
        )


def check_edits(draft: Stack, state: StackState, storage: StackStorage) -> None:
    """Raise CliError unless the draft's jobs get every local edit of their mounts, or the user has chosen otherwise."""
    mounted = {source for job in draft.jobs for source in volume_sources(job.job)}
    lines = []
    for path, reason, has_volume in (
        storage.conflicts[name] for name in sorted(mounted & storage.conflicts.keys())
    ):
        argument = shlex.quote(path)
        consent = ". The current volume is detached and kept" if has_volume else " -allow-data-loss"
        lines += [
            f"  {path} {reason}.",
            f"    To keep the cluster's data, and ignore the local files from now on, add -keep-volume {argument}",
            f"    To replace it with the local files, add -reseed {argument}{consent}",
        ]
    if lines:
        head = (
            "No changes were made, because local changes cannot be deployed without replacing data:"
        )
        tail = (
            "To have both, mount your files with :ro, and what the service writes at another path."
        )
        raise CliError(each_line([head, *lines, tail]))
    selected = {job.id for job in draft.jobs}
    for name in sorted(mounted & storage.edited.keys()):
        others = [
            task
            for job in state.specs
            if job.id not in selected and not job.stop
            if base_name(name) in map(base_name, volume_sources(job))
            for task in sorted(task_names(job) & storage.checkouts.keys())
        ]
        if others:
            raise CliError(
                one_line(
                    f"No changes were made: {storage.edited[name]} has changed, and these services must get the "
                    f"same files: {', '.join(others)}. Deploy them too."
                )
            )
