"""Test a restic repository: restore its newest backup into scratch space, or read back its stored data."""

import asyncio
import contextlib
from pathlib import Path

from nomadpy.agent.volumes.backups.errors import BackupError
from nomadpy.agent.volumes.backups.restic import Repository
from nomadpy.backups.budget import over_budget
from nomadpy.backups.selection import preferred
from nomadpy.models.cluster.backup_calls import BackupTask, TaskResult
from nomadpy.runtime import programs
from nomadpy.runtime.printable import size

MIN_SAMPLE_BYTES = 16 << 20
"""restic reads at least one pack file, of about this size."""


async def clear(scratch: Path) -> None:
    """Delete the scratch space. Unlike shutil, these programs handle read-only directories and any depth."""
    if await asyncio.to_thread(scratch.exists):
        await programs.run_async(["chmod", "-R", "u+rwX", str(scratch)], None)
        await programs.run_async(["rm", "-rf", str(scratch)], None)


async def run_test(repository: Repository, request: BackupTask, scratch: Path) -> TaskResult:
    """`repository` must keep its cache in `scratch`, because an older cache would hide damage. Raises OSError."""
    await clear(scratch)
    await asyncio.to_thread(scratch.mkdir, 0o700)
    spent, note = 0, ""
    try:
        if request.kind != "repository":
            backup_id = await _newest(repository, request.volume_id)
            needed = await repository.size("restore-size", backup_id)
            if note := await asyncio.to_thread(
                over_budget, needed, request.disk_bytes, request.download_bytes, scratch
            ):
                return TaskResult(note=note, only_opened=True)
            spent = needed
            await repository.restore(backup_id, scratch / "files")
        if request.kind != "volume":
            stored, left = await repository.size("raw-data"), request.download_bytes - spent
            sample = stored if stored <= left else (left if left >= MIN_SAMPLE_BYTES else 0)
            spent += sample
            await repository.check(None if sample == stored else sample)
            if stored and not spent:
                return TaskResult(
                    note=f"Checked only the structure, because its share of the download budget is under {size(MIN_SAMPLE_BYTES)}. "
                    "Raise the budget with `nomadpy backup enable -test-download SIZE`"
                )
            if sample < stored:
                note = f"Checked the structure, and read {size(sample)} of {size(stored)}"
    except BackupError as error:
        return TaskResult(error=error.message, downloaded_bytes=spent)
    finally:
        with contextlib.suppress(OSError):  # The next test clears it first.
            await clear(scratch)
    return TaskResult(passed=True, note=note, downloaded_bytes=spent)


async def _newest(repository: Repository, volume_id: str) -> str:
    backups = [
        backup for backup in await repository.backups() if volume_id in ("", backup.volume_id)
    ]
    if not backups:
        raise BackupError("the repository has no backup of it")
    # The test must cover the backup that a restore would use.
    return preferred(backups)[-1].id
