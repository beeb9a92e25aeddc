"""Run the operator's script that adds and removes the nodes of a pool."""

import asyncio
import contextlib
import os
import signal
import tempfile
from collections.abc import Mapping, Sequence

from nomadpy.runtime import logs
from nomadpy.runtime.error_text import without_errno
from nomadpy.runtime.programs import start_async

log = logs.get(__name__)

LOGGED_BYTES = 1024


async def run_script(command: Sequence[str], variables: Mapping[str, str], timeout_s: float) -> str:
    """Return why the script failed, or "". At the time limit, and when canceled, its process group is killed."""
    try:
        # Not a pipe: a process that the script leaves running would hold it open.
        with tempfile.TemporaryFile() as errors:
            process = await start_async(
                *command,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.DEVNULL,
                stderr=errors,
                env={**os.environ, **variables},
                start_new_session=True,
            )
            failure = await _outcome(process, timeout_s)
            if failure:
                errors.seek(max(0, errors.seek(0, os.SEEK_END) - LOGGED_BYTES))
                error_output = errors.read(LOGGED_BYTES).decode(errors="replace").strip()
                log.warning(
                    "node script failed", script=command[0], error=failure, stderr=error_output
                )
            return failure
    except FileNotFoundError:
        return (
            f"{command[0]} or the interpreter in its shebang line does not exist (Windows line "
            "endings also cause this)"
        )
    except (OSError, ValueError) as error:
        return f"cannot run the script: {without_errno(error)}"


async def _outcome(process: asyncio.subprocess.Process, timeout_s: float) -> str:
    try:
        async with asyncio.timeout(timeout_s):
            code = await process.wait()
    except TimeoutError:
        return f"the script timed out after {timeout_s:g}s"
    finally:
        if process.returncode is None:
            # Another user's process cannot be killed, and one that is stuck in the kernel does not exit.
            with contextlib.suppress(ProcessLookupError, PermissionError, TimeoutError):
                os.killpg(process.pid, signal.SIGKILL)
                async with asyncio.timeout(1):
                    await process.wait()
    return (
        f"the script exited with code {code}; see the leader's log for its error output"
        if code
        else ""
    )
