"""Store what a finished batch allocation left behind: its outputs, its stdout and the end of its stderr."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import msgspec
from msgspec.structs import replace

from nomadpy.agent.alloc_dir import run_directories
from nomadpy.agent.alloc_dir.output_selection import Selection
from nomadpy.agent.alloc_dir.printed import GAP, PrintedOutput, Section
from nomadpy.agent.images.blobs import READ_BYTES
from nomadpy.agent.run_files.store import RunFileStore
from nomadpy.agent.runner.results import Outcome
from nomadpy.agent.state.local_state import AllocRecord, LocalState
from nomadpy.agent.task_env import group_of
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.outcome import OUTPUTS_REJECTED
from nomadpy.models.images import Blob
from nomadpy.models.jobs.run_files import (
    INLINE_BYTES,
    AllocResult,
    RunFile,
    TaskOutput,
    max_outputs,
)
from nomadpy.models.jobs.task import Task
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConflictError, NomadError

log = logs.get(__name__)

_STATE_KEY = "run-result"
_GAP_OVERLAP_BYTES = 64
_OVER_QUOTA_STATUS = 413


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
        outcome = await self._collect_outputs(alloc, root, on_transfer)
        tasks = [await self._task_output(alloc, root, task) for task in group_of(alloc).tasks or ()]
        printed = tuple(task for task in tasks if task != TaskOutput(task=task.task))
        result = replace(outcome.result or AllocResult(), tasks=printed)
        outcome = replace(outcome, result=None if result == AllocResult() else result)
        has_inputs = alloc.job is not None and alloc.job.run_inputs
        has_problems = result.output_problems or any(task.stdout_problem for task in printed)
        if outcome.error or result.files or has_inputs or has_problems:
            await self._save(alloc.id, root, outcome)
        return outcome

    async def _collect_outputs(
        self, alloc: Allocation, root: Path, on_transfer: Callable[[], None]
    ) -> Outcome:
        groups = (alloc.job.task_groups if alloc.job else None) or ()
        max_files = max_outputs(sum(group.count for group in groups))
        outputs: tuple[RunFile, ...] = ()
        try:
            selection = await asyncio.to_thread(_select_outputs, root, max_files)
            if selection.sizes:
                on_transfer()
                outputs = await self._store_outputs(alloc, root, selection)
        except (NomadError, OSError) as cause:
            return Outcome(error=f"Failed to store the outputs: {cause}")
        problems = selection.omissions.describe()
        if problems:
            log.warning("left out some outputs", alloc_id=alloc.id, reason=problems[0])
        return Outcome(
            result=AllocResult(outputs=outputs, output_problems=problems),
            rejection=OUTPUTS_REJECTED + problems[0] if selection.omissions.loses_data else "",
        )

    async def _save(self, alloc_id: str, root: Path, outcome: Outcome) -> None:
        """Record the outcome, and free the space of the inputs and outputs, whether or not those were stored."""
        try:
            if outcome.error:
                # This comes first, because a full disk may have no room for the record.
                await asyncio.to_thread(run_directories.discard_outputs, root)
        except OSError as cause:
            log.warning("failed to clean up run files", alloc_id=alloc_id, error=str(cause))
        try:
            await self._state.put_hook(alloc_id, "", _STATE_KEY, msgspec.json.encode(outcome))
            await asyncio.to_thread(run_directories.remove, root, run_directories.INPUTS)
            await asyncio.to_thread(run_directories.remove, root, run_directories.OUTPUTS)
        except OSError as cause:
            log.warning("failed to clean up run files", alloc_id=alloc_id, error=str(cause))

    async def _store_outputs(
        self, alloc: Allocation, root: Path, selection: Selection
    ) -> tuple[RunFile, ...]:
        """Return the stored files, and add those that exceed the quota to the selection's omissions."""
        contents: dict[str, Blob] = {}
        async with self._store.images.staging(alloc.namespace) as staging:
            for name, size in selection.sizes.items():
                async for data in _read(
                    root, [Section(f"{run_directories.OUTPUTS}/{name}", 0, size)]
                ):
                    await staging.write(data)
                contents[name] = staging.end_file()
            blobs = await staging.publish()
        contents |= {link: contents[name] for link, name in selection.aliases.items()}
        rejected, cause = await self._replicate_within_quota(alloc, blobs)
        files = []
        for name, blob in sorted(contents.items()):
            if blob in rejected:
                selection.omissions.add(name, cause)
            else:
                files.append(RunFile(name=name, size=blob.size, digest=blob.digest))
        return tuple(files)

    async def _replicate_within_quota(
        self, alloc: Allocation, blobs: list[Blob]
    ) -> tuple[set[Blob], str]:
        """Store as many blobs as the quota allows, smallest first. Returns the others, and the servers' explanation."""
        pending = sorted(blobs, key=lambda blob: blob.size)
        count = len(pending)
        cause = ""
        while pending and count:
            try:
                await self._store.replicate(
                    alloc.namespace, alloc.id, pending[:count], is_stdout=False
                )
            except ConflictError as error:
                if error.status != _OVER_QUOTA_STATUS:
                    raise
                cause = cause or error.message
                count //= 2
            else:
                del pending[:count]
        return set(pending), cause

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


def _select_outputs(root: Path, max_files: int) -> Selection:
    """Blocks. Raises OSError if the directory may differ from what the tasks wrote."""
    if run_directories.has_discarded_outputs(root):
        raise OSError("they were removed after an earlier attempt to store them had failed")
    selection = run_directories.select_outputs(root, max_files)
    is_empty = not selection.sizes and not selection.omissions.loses_data
    if run_directories.predates_boot(root):
        # A power cut can also lose every output, so an empty directory proves nothing.
        if not is_empty or run_directories.may_have_outputs(root):
            raise OSError("the host restarted before they were synced to disk")
    elif is_empty:
        run_directories.note_no_outputs(root)
    return selection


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
