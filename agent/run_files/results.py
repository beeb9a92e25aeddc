"""Store what a finished batch allocation left behind: its outputs, its stdout and the end of its stderr."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import msgspec
from msgspec.structs import replace

from nomadpy.agent.alloc_dir import run_directories
from nomadpy.agent.alloc_dir.printed import GAP, PrintedOutput, Section
from nomadpy.agent.images.blobs import READ_BYTES
from nomadpy.agent.run_files.store import RunFileStore
from nomadpy.agent.runner.results import Outcome
from nomadpy.agent.state.local_state import AllocRecord, LocalState
from nomadpy.agent.task_env import group_of
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.run_files import (
    INLINE_BYTES,
    AllocResult,
    RunFile,
    TaskOutput,
    max_outputs,
)
from nomadpy.models.jobs.task import Task
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError

log = logs.get(__name__)

_STATE_KEY = "run-result"
_GAP_OVERLAP_BYTES = 64


class ResultCollector:
    """Serves all allocations of a node."""

    def __init__(
        self, store: RunFileStore, state: LocalState, root_of: Callable[[str], str]
    ) -> None:
        """root_of: returns an allocation's directory."""
        self._store = store
        self._state = state
        self._root_of = root_of

    def saved(self, record: AllocRecord) -> Outcome | None:
        """Return what an earlier agent process collected, unless collecting it again costs nothing."""
        data = record.hooks.get("", {}).get(_STATE_KEY)
        return msgspec.json.decode(data, type=Outcome) if data else None

    async def collect(self, alloc: Allocation, on_transfer: Callable[[], None]) -> Outcome:
        """Store the result of an allocation whose tasks are dead. on_transfer: called if there are outputs."""
        root = Path(self._root_of(alloc.id))
        outputs: tuple[RunFile, ...] = ()
        error = ""
        groups = (alloc.job.task_groups if alloc.job else None) or ()
        max_files = max_outputs(sum(group.count for group in groups))
        try:
            if sizes := await asyncio.to_thread(run_directories.list_outputs, root, max_files):
                if await asyncio.to_thread(run_directories.predates_boot, root):
                    raise OSError("the host restarted before they were synced to disk")
                on_transfer()
                outputs = await self._store_outputs(alloc, root, sizes)
        except (NomadError, OSError) as cause:
            error = f"Failed to store the outputs: {cause}"
        tasks = [await self._task_output(alloc, root, task) for task in group_of(alloc).tasks or ()]
        printed = tuple(task for task in tasks if task != TaskOutput(task=task.task))
        result = AllocResult(outputs=outputs, tasks=printed)
        outcome = Outcome(result=result if outputs or printed else None, error=error)
        has_inputs = alloc.job is not None and alloc.job.run_inputs
        if error or result.files or has_inputs or any(task.stdout_problem for task in printed):
            await self._save(alloc.id, root, outcome)
        return outcome

    async def _save(self, alloc_id: str, root: Path, outcome: Outcome) -> None:
        """Record the outcome, and then free the space of the files that are in the store."""
        try:
            await self._state.put_hook(alloc_id, "", _STATE_KEY, msgspec.json.encode(outcome))
            await asyncio.to_thread(run_directories.remove, root, run_directories.INPUTS)
            if not outcome.error:
                await asyncio.to_thread(run_directories.remove, root, run_directories.OUTPUTS)
        except OSError as cause:
            log.warning("failed to clean up run files", alloc_id=alloc_id, error=str(cause))

    async def _store_outputs(
        self, alloc: Allocation, root: Path, sizes: dict[str, int]
    ) -> tuple[RunFile, ...]:
        files = []
        async with self._store.images.staging(alloc.namespace) as staging:
            for name, size in sizes.items():
                async for data in _read(
                    root, [Section(f"{run_directories.OUTPUTS}/{name}", 0, size)]
                ):
                    await staging.write(data)
                blob = staging.end_file()
                files.append(RunFile(name=name, size=blob.size, digest=blob.digest))
            blobs = await staging.publish()
        await self._store.replicate(alloc.namespace, alloc.id, blobs, is_stdout=False)
        return tuple(files)

    async def _task_output(self, alloc: Allocation, root: Path, task: Task) -> TaskOutput:
        output = TaskOutput(task=task.name)
        if task.log_config is not None and task.log_config.disabled:
            return replace(
                output, stdout_problem="it is missing, because the task's logs are disabled"
            )
        try:
            output, sections = await asyncio.to_thread(_inline_output, root, task.name)
            return await self._store_stdout(alloc, root, output, sections) if sections else output
        except (NomadError, OSError) as cause:
            return replace(
                output, stdout_problem=f"it is missing, because storing it failed: {cause}"
            )

    async def _store_stdout(
        self, alloc: Allocation, root: Path, output: TaskOutput, sections: list[Section]
    ) -> TaskOutput:
        previous = b""
        async with self._store.images.staging(alloc.namespace) as staging:
            async for data in _read(root, sections):
                if GAP.search(previous + data):
                    output = replace(
                        output,
                        stdout_problem="it has a gap, because the node could not write its log",
                    )
                previous = data[-_GAP_OVERLAP_BYTES:]
                await staging.write(data)
            blob = staging.end_file()
            blobs = await staging.publish()
        await self._store.replicate(alloc.namespace, alloc.id, blobs, is_stdout=True)
        return replace(
            output, stdout_file=RunFile(name="stdout", size=blob.size, digest=blob.digest)
        )


def _inline_output(root: Path, task: str) -> tuple[TaskOutput, list[Section]]:
    """Return what fits in the result itself, and the sections of a stdout that needs a file. Blocks."""
    printed = PrintedOutput(root, task)
    sections, problem = printed.stdout()
    if run_directories.predates_boot(root):
        problem = "it may be incomplete, because the host restarted before it was stored"
    output = TaskOutput(task=task, stdout_problem=problem, stderr_tail=printed.stderr_tail())
    if sum(section.size for section in sections) <= INLINE_BYTES:
        data = printed.read(sections)
        if not GAP.search(data):
            with contextlib.suppress(UnicodeDecodeError):
                return replace(output, stdout=data.decode()), []
    return output, sections


async def _read(root: Path, sections: list[Section]) -> AsyncIterator[bytes]:
    for path, offset, size in sections:
        with await asyncio.to_thread(run_directories.open_regular, root, path) as file:
            file.seek(offset)
            for done in range(0, size, READ_BYTES):
                wanted = min(READ_BYTES, size - done)
                data = await asyncio.to_thread(file.read, wanted)
                if len(data) != wanted:
                    raise OSError(f"{path!r} changed after its task exited")
                yield data
