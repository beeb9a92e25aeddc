"""Give each task of a batch job its input and output directories."""

import asyncio
import weakref
from pathlib import Path

from nomadpy.agent.alloc_dir import run_directories
from nomadpy.agent.alloc_dir.printed import PrintedOutput
from nomadpy.agent.hooks.base import HookedTask, HookState, Prepared, SetupError, TaskHook
from nomadpy.agent.run_files.store import RunFileStore
from nomadpy.agent.task_env import group_of
from nomadpy.models.allocations.allocation import is_of_run
from nomadpy.models.base import ZERO_TIME
from nomadpy.models.images import Blob
from nomadpy.models.jobs.run_files import RunFile
from nomadpy.runtime.errors import NomadError


class RunFilesHook(TaskHook):
    """A group's tasks share both directories. A task that is alone in its group gets fresh ones at each start."""

    name = "run-files"

    def __init__(self, store: RunFileStore) -> None:
        self._store = store
        self._locks: weakref.WeakValueDictionary[str, asyncio.Lock] = weakref.WeakValueDictionary()

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:
        """See Hook."""
        alloc = subject.alloc
        if alloc.job is None or not is_of_run(alloc):
            return Prepared()
        root = Path(subject.paths.alloc).parent
        try:
            async with self._locks.setdefault(alloc.id, asyncio.Lock()):
                has_inputs = await asyncio.to_thread(_prepare_directories, root, subject)
                if alloc.job.run_inputs and not has_inputs:
                    subject.say("Downloading inputs")
                    await self._store.fetch_inputs(alloc.id)
                    for file in alloc.job.run_inputs:
                        await self._write_input(root, alloc.namespace, file)
                    await asyncio.to_thread(
                        run_directories.mark, root, run_directories.INPUTS_WRITTEN
                    )
        except (NomadError, OSError) as cause:
            raise SetupError(
                f"failed to prepare the run's files: {cause}", recoverable=True
            ) from cause
        return await self.restore(subject, state)

    async def restore(self, subject: HookedTask, state: HookState) -> Prepared:  # noqa: ARG002
        """See Hook."""
        if not is_of_run(subject.alloc):
            return Prepared()
        root = Path(subject.paths.alloc).parent
        return Prepared(
            env={
                "NOMAD_INPUT_DIR": str(root / run_directories.INPUTS),
                "NOMAD_OUTPUT_DIR": str(root / run_directories.OUTPUTS),
            }
        )

    async def _write_input(self, root: Path, namespace: str, file: RunFile) -> None:
        """The task gets a copy, because a link would let it change the input of other runs."""
        with await asyncio.to_thread(run_directories.create_input, root, file.name) as target:
            if file.size:
                blob = Blob(digest=file.digest, size=file.size)
                async for data in self._store.images.blobs.read(namespace, blob):
                    await asyncio.to_thread(target.write, data)


def _prepare_directories(root: Path, subject: HookedTask) -> bool:
    """Return whether the inputs are in place."""
    PrintedOutput(root, subject.task.name).note_start()
    if subject.started_at != ZERO_TIME and len(group_of(subject.alloc).tasks or ()) == 1:
        (root / run_directories.INPUTS_WRITTEN).unlink(missing_ok=True)
        run_directories.remove(root, run_directories.INPUTS)
        run_directories.remove(root, run_directories.OUTPUTS)
    run_directories.create(root)
    run_directories.note_start(root)
    return run_directories.is_marked(root, run_directories.INPUTS_WRITTEN)
