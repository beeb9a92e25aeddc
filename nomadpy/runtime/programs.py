"""Run a program to completion and capture its output as text, or find out whether a running one is outdated."""

import contextlib
import errno
import os
import signal
import subprocess
from collections.abc import Callable, Sequence
from typing import Any
lazy import asyncio
lazy from asyncio.subprocess import Process

_SHOWN_WORDS = 6
_SHOWN_CHARACTERS = 1000
_READ_BYTES = 64 << 10
_KILL_WAIT_S = 1.0
_DELETED = " (deleted)\n"


def run(
    command: Sequence[str],
    timeout_s: float | None,
    error: Callable[[str], Exception] = OSError,
    *,
    timeout_error: Callable[[str], Exception] | None = None,
    check: bool = True,
    stdin: str = "",
    **options: Any,
) -> subprocess.CompletedProcess[str]:
    """Raise `error` if the program cannot start, times out or, with `check`, fails. `options` are those of Popen.

    Errors quote the first arguments, so pass secrets in `stdin` or the environment.
    """
    name = " ".join([os.path.basename(command[0]), *command[1:_SHOWN_WORDS]])[:200]
    try:
        done = subprocess.run(
            command,
            input=stdin,
            capture_output=True,
            errors="replace",
            timeout=timeout_s,
            **options,
        )
    except subprocess.TimeoutExpired as cause:
        raise (timeout_error or error)(f"`{name}` timed out after {timeout_s:g} s") from cause
    except OSError as cause:
        raise error(f"`{name}` failed: {cause}") from cause
    if check and done.returncode:
        reason = " ".join((done.stderr or done.stdout).split())[:_SHOWN_CHARACTERS]
        raise error(f"`{name}` failed: {reason or f'exit code {done.returncode}'}")
    return done


async def start_async(*command: str | os.PathLike[str], **options: Any) -> Process:
    """Like `asyncio.create_subprocess_exec`, but a cancellation also kills the rest of a new session.

    asyncio would kill only the program, and then wait for its children to close the pipes.
    """
    start = asyncio.create_subprocess_exec(*command, **options)
    if not options.get("start_new_session"):
        return await start
    starting = asyncio.get_running_loop().create_task(start, name="start a program")
    try:
        return await asyncio.shield(starting)
    except asyncio.CancelledError:
        with contextlib.suppress(OSError):
            process = await starting
            os.killpg(process.pid, signal.SIGKILL)
            async with asyncio.timeout(_KILL_WAIT_S):
                await process.wait()
        raise


async def run_async(
    command: Sequence[str], timeout_s: float | None, *, max_bytes: int = 0, **options: Any
) -> subprocess.CompletedProcess[str]:
    """Return the result, whatever the exit code. Raises OSError and TimeoutError.

    max_bytes: the limit for each of stdout and stderr, or 0 for none.
    A timeout or cancellation kills the program. With `start_new_session`, its children never outlive this call.
    """
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    process = await start_async(*command, **pipes | options)

    def kill() -> None:
        with contextlib.suppress(ProcessLookupError):
            if options.get("start_new_session"):
                os.killpg(process.pid, signal.SIGKILL)
            if process.returncode is None:
                process.kill()

    async def read(stream: asyncio.StreamReader | None) -> bytearray:
        data = bytearray()
        # This reads to the end, because `wait` does not return while a pipe is full.
        while stream is not None and (chunk := await stream.read(_READ_BYTES)):
            if 0 < max_bytes < len(data):
                kill()
            else:
                data += chunk
        return data

    try:
        async with asyncio.timeout(timeout_s):
            outputs = await asyncio.gather(read(process.stdout), read(process.stderr))
            await process.wait()
    finally:
        kill()
        if process.returncode is None:
            # A process that is blocked on a dead disk does not exit.
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_KILL_WAIT_S):
                    await process.wait()
    if 0 < max_bytes < max(map(len, outputs)):
        raise OSError(errno.EFBIG, f"it printed more than {max_bytes:,} bytes")
    stdout, stderr = (data.decode(errors="replace") for data in outputs)
    return subprocess.CompletedProcess(command, process.returncode or 0, stdout, stderr)


def replaced_files(pid: int) -> list[str]:
    """Return the program and libraries of a process that were replaced or deleted since it loaded them.

    The list is empty if the process has exited or cannot be inspected.
    """
    try:
        with open(f"/proc/{pid}/maps", errors="replace") as file:
            deleted = [line.split(maxsplit=5) for line in file if line.endswith(_DELETED)]
    except OSError:
        return []
    paths = {fields[5].removesuffix(_DELETED) for fields in deleted if fields[1] == "r-xp"}
    return sorted(path for path in paths if not path.startswith(("/memfd:", "/dev/")))
