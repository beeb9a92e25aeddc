"""What all captures on a node share: the staging directory, and the right to pause tasks."""

import asyncio
import contextlib
import os
import tempfile
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import psutil

from nomadpy.agent.alloc_dir.safe_directories import remove_tree
from nomadpy.agent.drivers.isolation import cgroups
from nomadpy.agent.hooks.volume_mounts import may_write
from nomadpy.agent.volumes.capture import freezer
from nomadpy.agent.volumes.capture.errors import CopyError
from nomadpy.agent.volumes.capture.process import Worker
from nomadpy.agent.volumes.capture.worker import Writers
from nomadpy.runtime import logs

if TYPE_CHECKING:
    from nomadpy.agent.runner.alloc_runner import AllocRunner
    from nomadpy.agent.runner.task_runner import TaskRunner
    from nomadpy.agent.state.local_state import VolumeRecord

log = logs.get(__name__)


class Captures:
    """users: the allocations that use a volume, by its name. leases: the directory of the lease files."""

    def __init__(
        self, directory: Path, leases: Path, users: Callable[[str], list[AllocRunner]]
    ) -> None:
        self._directory = directory
        self._leases = leases
        self._users = users

    def users(self, record: VolumeRecord) -> list[AllocRunner]:
        """Return the allocations that use a volume."""
        users = self._users(record.name)
        return [user for user in users if user.alloc.namespace == record.namespace]

    async def recover(self) -> None:
        """Thaw and delete what an earlier agent left behind. Call this before any capture."""
        leftovers = list(self._directory.glob("*"))
        for path in leftovers:
            freezer.thaw(path)
        for path in leftovers:
            await asyncio.to_thread(_discard, path)

    @contextlib.asynccontextmanager
    async def staging(self) -> AsyncIterator[Path]:
        """Provide a private directory for one worker. Raises OSError."""
        await asyncio.to_thread(self._directory.mkdir, mode=0o700, parents=True, exist_ok=True)
        path = Path(await asyncio.to_thread(tempfile.mkdtemp, dir=self._directory))
        try:
            yield path
        finally:
            await asyncio.to_thread(_discard, path)

    async def pause(self, records: Sequence[VolumeRecord], worker: Worker) -> None:
        """Let a worker pause the volumes' writers once. Tasks still start and stop, which invalidates the pause."""
        while busy := [task for task in self._writers(records) if task.hooked.pause.is_active]:
            await busy[0].hooked.pause.until_over()
        before = self._writers(records)
        tasks = [task for task in before if task.may_have_workload]
        writers = self._describe(tasks)
        worker.send(writers)
        if writers.obstacle:
            return
        is_answered = False

        def answer(is_undisturbed: bool = False) -> None:
            nonlocal is_answered
            if not is_answered:
                is_answered = True
                worker.send(is_undisturbed)

        with contextlib.ExitStack() as stack:
            for task in tasks:
                stack.enter_context(task.hooked.pause.held(answer))
            await worker.read()
            answer(self._writers(records) == before)

    def _writers(self, records: Sequence[VolumeRecord]) -> dict[TaskRunner, object]:
        return {
            task: (task.may_have_workload, task.state.started_at)
            for record in records
            for user in self.users(record)
            for task in user.tasks.values()
            if may_write(user.alloc, task.hooked.task, record.name)
        }

    def _describe(self, tasks: list[TaskRunner]) -> Writers:
        if not tasks:
            return Writers(
                obstacle="the volume keeps changing although no task mounts it for writing; "
                "stop the process that writes to it"
            )
        controls = []
        for task in tasks:
            if not task.is_steady:
                return Writers(obstacle=f'task "{task.name}" is starting or stopping; try again')
            if not (control := freezer.control_of(task.cgroups())):
                return Writers(
                    obstacle=f'task "{task.name}" cannot be paused, because it has no cgroup of its own '
                    "that the agent can freeze; run the agent as root, or stop the task first"
                )
            controls.append(control)
        return Writers(
            controls=controls,
            leases=[str(self._leases / task.hooked.alloc.id) for task in tasks],
            own_cgroups=cgroups.supervisor_folders(cgroups.detect(), cgroups.DEFAULT_PARENT),
        )


def checked_path(path: str) -> Path:
    """Return a volume's real path. Blocks. Raises OSError, or CopyError if it contains a mount."""
    real = Path(os.path.realpath(path, strict=True))
    for mount in psutil.disk_partitions(all=True):
        if real in Path(mount.mountpoint).parents:
            raise CopyError(
                f"{mount.mountpoint} is mounted inside the volume; register it as a separate volume"
            )
    return real


def _discard(path: Path) -> None:
    freezer.thaw(path)
    try:
        remove_tree(path)
    except OSError as error:
        log.warning("failed to delete staged volume files", path=str(path), error=str(error))
