"""Keep the files that a stack's service has written in sync with the servers, so that they outlive its allocation."""

import asyncio
import hashlib
import itertools
import os
from collections.abc import Callable
from pathlib import Path

from nomadpy.agent.drivers.docker.writable_copies import WritableCopy
from nomadpy.agent.hooks.base import HookedTask, HookState, Prepared, SetupError, TaskHook
from nomadpy.agent.services.certificates import NodeProof
from nomadpy.models.allocations.written_file import MAX_SAVED_BYTES, WrittenFile
from nomadpy.models.calls.variables import FileSync
from nomadpy.models.cluster.alerts import MemoryFinding
from nomadpy.models.jobs.preview import is_preview_job
from nomadpy.models.jobs.stack_meta import is_converted
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods.variables import SYNC_FILE
from nomadpy.runtime import logs
from nomadpy.runtime.errors import InvalidRequestError, NomadError
from nomadpy.runtime.printable import one_line

log = logs.get(__name__)

_INTERVAL_S, _MAX_INTERVAL_S, _TIMEOUT_S, _SETTLE_S = 3, 120, 8, 0.1
_BYTES_PER_S = 32 * 1024
"""Larger files are checked less often, which limits what one task adds to the Raft log."""
_ROUNDS_PER_FETCH = 3


class SavedFilesHook(TaskHook):
    """Its state makes the node retry the last save, and keep the allocation's files, until it reaches the servers."""

    name = "saved-files"

    def __init__(
        self,
        caller: Caller,
        credentials: Callable[[], NodeProof],
        alert: Callable[[MemoryFinding], None],
        unsaved_dir: Path,
    ) -> None:
        """unsaved_dir: keeps the files that are too large to save, for the job's next allocation on this node."""
        self._unsaved_dir = unsaved_dir
        self._caller, self._credentials, self._alert = caller, credentials, alert

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:
        """See Hook. Without the servers, a task can restart, but a new one must not start from the original."""
        for copy in _copies(subject):
            await state.save(b"unsaved")
            is_new = await asyncio.to_thread(copy.record) is None
            try:
                await self._sync(subject, copy, fetch=True)
            except (NomadError, OSError) as cause:
                if not await asyncio.to_thread(copy.record):
                    message = f"failed to load the saved {copy.target}: {cause}"
                    raise SetupError(message, recoverable=True) from cause
            try:
                await asyncio.to_thread(self._resume, subject, copy, is_new=is_new)
            except OSError as cause:
                message = f"failed to load the unsaved {copy.target}: {cause}"
                raise SetupError(message, recoverable=True) from cause
        return Prepared()

    async def run(self, subject: HookedTask, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        copies = _copies(subject)
        for turn in itertools.count(1) if copies else ():
            size = await asyncio.to_thread(sum, (copy.size() for copy in copies))
            await asyncio.sleep(min(_INTERVAL_S + size / _BYTES_PER_S, _MAX_INTERVAL_S))
            for copy in copies:
                try:
                    await self._sync(subject, copy, fetch=turn % _ROUNDS_PER_FETCH == 0)
                except (NomadError, OSError) as error:
                    log.warning("failed to sync file", alloc=subject.alloc.id, error=str(error))

    async def stop(self, subject: HookedTask, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        for copy in _copies(subject):
            if kept := await asyncio.to_thread(self._set_aside, subject, copy):
                subject.say(f"{copy.target} is too large to save, so this node keeps it in {kept}")
            await self._sync(subject, copy, fetch=False)

    def _job_dir(self, subject: HookedTask) -> Path:
        key = f"{subject.alloc.namespace}/{subject.alloc.job_id}"
        return self._unsaved_dir / hashlib.sha256(key.encode()).hexdigest()[:32]

    def _set_aside(self, subject: HookedTask, copy: WritableCopy) -> Path | None:
        """Keep a file that the servers cannot take outside its allocation, which is garbage collected. Blocks."""
        is_unsaved = copy.size() > MAX_SAVED_BYTES and copy.is_changed()
        if not is_unsaved or is_preview_job(subject.alloc.job_id):
            return None
        self._unsaved_dir.mkdir(mode=0o700, exist_ok=True)
        kept = WritableCopy(self._job_dir(subject) / subject.alloc.id, copy.task, copy.target)
        kept.take(copy)
        return kept.path

    def _resume(self, subject: HookedTask, copy: WritableCopy, *, is_new: bool) -> None:
        """Give a new allocation the last file that was set aside, unless a newer one has been saved since. Blocks."""
        directory, record = self._job_dir(subject), copy.record()
        WritableCopy(directory / subject.alloc.id, copy.task, copy.target).delete()
        kept = [
            other
            for other in (
                WritableCopy(path, copy.task, copy.target) for path in directory.glob("*")
            )
            if (theirs := other.record()) and theirs.version >= (record.version if record else 0)
        ]
        if kept and is_new:
            newest = max(kept, key=lambda other: other.path.stat().st_mtime_ns)
            copy.take(newest)
            newest.delete()

    async def _sync(self, subject: HookedTask, copy: WritableCopy, *, fetch: bool) -> None:
        if await asyncio.to_thread(copy.is_changed):
            await self._save(subject, copy)
        elif fetch:
            record = await asyncio.to_thread(copy.record)
            known = WrittenFile(
                task=copy.task, path=copy.target, version=record.version if record else 0
            )
            stored = await self._call(subject, known)
            if stored.version > known.version:
                await asyncio.to_thread(copy.receive, stored)
            elif stored.version < known.version:
                # Restoring the servers' state does not rewind a volume either.
                await self._save(subject, copy)

    async def _save(self, subject: HookedTask, copy: WritableCopy) -> None:
        file = await asyncio.to_thread(copy.read, MAX_SAVED_BYTES)
        # Programs truncate a file before they rewrite it, so prefer content that has stopped changing.
        for _ in range(5):
            await asyncio.sleep(_SETTLE_S)
            earlier, file = file, await asyncio.to_thread(copy.read, MAX_SAVED_BYTES)
            if file == earlier:
                break
        problem, is_new = file.problem, True
        try:
            if file.content is not None:
                reply = await self._call(subject, file)
                await asyncio.to_thread(copy.mark_saved, file.content, reply.version)
                problem = reply.problem
        except InvalidRequestError as error:
            problem = error.message
        if not problem:
            return
        if await asyncio.to_thread(copy.is_changed):
            is_new = await asyncio.to_thread(copy.mark_problem, problem)
        finding = MemoryFinding(
            kind="file-not-saved",
            namespace=subject.alloc.namespace,
            job_id=subject.alloc.job_id,
            message=one_line(f"A write to {copy.target} is not saved: {problem}")[:500],
            fix="Run `nomadpy up` to move the file to a volume.",
        )
        self._alert(finding)
        if is_new:
            subject.say(f"{finding.message}. {finding.fix}")

    async def _call(self, subject: HookedTask, file: WrittenFile) -> WrittenFile:
        proof = self._credentials()
        request = FileSync(
            node_id=proof.node_id, secret_id=proof.secret_id, alloc_id=subject.alloc.id, file=file
        )
        return await self._caller.call(SYNC_FILE, request, timeout_s=_TIMEOUT_S)


def _copies(subject: HookedTask) -> list[WritableCopy]:
    job, task = subject.alloc.job, subject.task
    is_saved = job and is_converted(job.meta) and task.driver == "docker"
    targets = (task.config or {}).get("writable_copies") if is_saved else None
    return [
        WritableCopy(os.path.dirname(subject.paths.alloc), task.name, str(target))
        for target in (targets if isinstance(targets, list) else ())
    ]
