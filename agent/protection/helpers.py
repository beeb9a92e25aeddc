"""Make a helper program such as restic give way to the tasks and the platform."""

import asyncio
import contextlib
from pathlib import Path

from nomadpy.agent.protection.share import LOW_MB, SMALL_HOST_MB, available_mb, host_memory_mb

_POLL_S = 0.25


def go_environment() -> dict[str, str]:
    """Return the variables that trade a Go program's speed for memory on a small host."""
    return {"GOGC": "20", "GOMAXPROCS": "1"} if host_memory_mb() <= SMALL_HOST_MB else {}


async def wait_or_kill(process: asyncio.subprocess.Process) -> int:
    """Return a helper's exit code. In a shortage, kill it just before the memory guard would kill a task, and raise MemoryError."""
    with contextlib.suppress(OSError):  # It has exited.
        await asyncio.to_thread(Path(f"/proc/{process.pid}/oom_score_adj").write_text, "1000")
    while True:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_POLL_S):
                return await process.wait()
        if process.returncode is None and (left_mb := available_mb()) < LOW_MB * 5 // 4:
            process.kill()
            await process.wait()
            raise MemoryError(f"the host had only {left_mb} MiB of memory available")
