"""Run the backup commands of a `nomadpy postgres` member. Its output is untrusted, and so is limited."""

import asyncio

import msgspec

from nomadpy.agent.drivers.base import no_input
from nomadpy.agent.runner.alloc_runner import AllocRunner
from nomadpy.models.cluster.backup_calls import BackupTask, MemberReport, TaskResult
from nomadpy.models.job_owner import owning_database

_MEMBER = ("python3", "-m", "member")
_MAX_OUTPUT_BYTES = 64 << 10
_STATUS_TIMEOUT_S = 20.0
_EXIT_USAGE = 2


async def run_in_member(runner: AllocRunner | None, request: BackupTask) -> TaskResult:
    """Raises NomadError, TimeoutError and DecodeError."""
    job = runner.alloc.job if runner else None
    task = runner.tasks.get("postgres") if runner and owning_database(job) is not None else None
    if task is None or not task.is_running:
        return TaskResult(error="the database's primary is not running")
    budgets = (f"--disk-bytes={request.disk_bytes}", f"--download-bytes={request.download_bytes}")
    command = {
        "database-status": ["cat", "/local/status.json"],
        "database-backup": [*_MEMBER, "backup"],
        "database": [*_MEMBER, "test-restore", *budgets],
    }[request.kind]
    output, code = {"stdout": b"", "stderr": b""}, -1
    async with asyncio.timeout(_STATUS_TIMEOUT_S if request.kind == "database-status" else None):
        async for piece in task.exec(command, tty=False, inputs=no_input()):
            if piece.channel == "exit":
                code = piece.exit_code
            else:
                output[piece.channel] = (output[piece.channel] + piece.data)[-_MAX_OUTPUT_BYTES:]
    if request.kind == "database" and code == _EXIT_USAGE:
        return TaskResult(
            note="Not tested, because its image is too old. Run `nomadpy postgres update -rebuild`"
        )
    if code:
        return TaskResult(
            error=output["stderr"].decode(errors="replace").strip()[-600:] or f"exit code {code}"
        )
    if request.kind == "database-status":
        return TaskResult(member=msgspec.json.decode(output["stdout"], type=MemberReport))
    if request.kind == "database-backup":
        return TaskResult(passed=True)
    result = msgspec.json.decode(output["stdout"], type=TaskResult)
    downloaded_bytes = min(max(result.downloaded_bytes, 0), request.download_bytes)
    # Every image reads the repository first, and then skips a test only for its budget.
    is_skipped = not (result.passed or result.error)
    return msgspec.structs.replace(
        result, busy=False, downloaded_bytes=downloaded_bytes, only_opened=is_skipped
    )
