"""Write to an application and read the writes back, with the user's own shell commands or HTTP requests."""

import asyncio
import contextlib
import itertools
import os
import signal
import subprocess
from collections.abc import Awaitable, Callable, Sequence

import msgspec

from nomadpy.faults.checkers.ledger import check_ledger
from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import Call

WRITE = "write"
"""The name under which writes are reported, like a probe."""
MAX_RUNNING = 200
_MAX_OUTPUT_BYTES = 64 << 20
_MAX_ID_DIGITS = 19
_RETRY_S = 1.0

Request = Callable[[str, int], Awaitable[tuple[str, bytes]]]
"""Takes the value of $CHAOS_ID and how many bytes of the response to keep. Returns why it failed, or "", and those bytes."""


class CommandError(Exception):
    """The message never quotes the command or its output, which may contain passwords."""

    def __init__(self, message: str, output: bytes = b"") -> None:
        super().__init__(message)
        self.output = output


class CommandLedger:
    """first_id: higher than every ID of earlier runs, whose rows are then ignored."""

    def __init__(
        self,
        write: str | Request,
        verify: str | Request,
        *,
        first_id: int,
        timeout_s: float,
        verify_timeout_s: float,
    ) -> None:
        self._write, self._verify = write, verify
        self._timeout_s, self._verify_timeout_s = timeout_s, verify_timeout_s
        self._ids = itertools.count(first_id)

    async def obstacle(self) -> str:
        """Try both commands with their error output visible. Returns why they cannot test anything, or ""."""
        write_id, error = await self.write(quiet=False)
        if error:
            return f"The -write command failed ({error})"
        problem = "failed (timeout)"
        try:
            async with asyncio.timeout(self._verify_timeout_s):
                while write_id not in await self._read(quiet=False):
                    problem = f"did not print the ID that -write stored ({write_id})"
                    await asyncio.sleep(_RETRY_S)
        except CommandError as cause:
            return f"The -verify command failed ({cause})"
        except TimeoutError:
            return f"The -verify command {problem}"
        return ""

    async def write(self, *, quiet: bool = True) -> tuple[int, str]:
        """Store a new ID. Returns it, and why it was not acknowledged or ""."""
        write_id = next(self._ids)
        return write_id, await self.store(write_id, quiet=quiet)

    async def store(self, write_id: int, *, quiet: bool = True) -> str:
        """Store an ID. Returns why it was not acknowledged, or ""."""
        try:
            async with asyncio.timeout(self._timeout_s):
                await run_command(
                    self._write, {"CHAOS_ID": str(write_id)}, quiet=quiet, capture=False
                )
        except (CommandError, TimeoutError) as cause:
            return str(cause) or "timeout"
        return ""

    async def stored(self) -> list[int]:
        """Read the IDs once. Raises CommandError."""
        try:
            async with asyncio.timeout(max(self._timeout_s, self._verify_timeout_s)):
                return await self._read(quiet=True)
        except TimeoutError as cause:
            raise CommandError("timeout") from cause

    async def check(self, calls: Sequence[Call]) -> Result:
        """Read everything back, until no write is missing or the timeout expires, because a queue may still hold some.

        The `moments` of lost writes are complete.
        """
        writes = sorted((c for c in calls if c.invoke.f == WRITE), key=lambda c: c.start_ns)
        reason, result, backlog = "timeout", None, list[int]()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._verify_timeout_s):
                while True:
                    try:
                        stored = await self._read(quiet=True)
                    except CommandError as error:
                        reason, result = str(error), None
                    else:
                        result = check_ledger(writes, stored)
                        if not (lost := result.facts.get("lost")):
                            return result
                        backlog.append(lost)
                    await asyncio.sleep(_RETRY_S)
        limit = f"{self._verify_timeout_s:g}s"
        if result is None:
            summary = f"the -verify command did not succeed within {limit} ({reason})"
        elif backlog[-1] < backlog[(len(backlog) - 1) * 2 // 3]:
            summary = f"writes were still arriving after {limit}, with {backlog[-1]} missing; raise -verify-timeout"
        else:
            return result
        return Result(checker="ledger", valid=None, summary=summary)

    async def recheck(self, calls: Sequence[Call], after_s: float) -> Result:
        """Repeat a check that passed. A former primary serves its writes until it learns that it was replaced."""
        await asyncio.sleep(after_s)
        result = await self.check(calls)
        if result.valid:
            summary = f"{result.summary}, and still were {after_s:g}s later"
            return msgspec.structs.replace(result, summary=summary)
        facts = result.facts | {"discarded": result.facts.get("lost", 0)}
        return msgspec.structs.replace(result, facts=facts)

    async def _read(self, *, quiet: bool) -> list[int]:
        output = await run_command(self._verify, {}, quiet=quiet, capture=True)
        lines = [line.strip() for line in output.decode("utf-8-sig", "replace").splitlines()]
        for number, line in enumerate(lines, 1):
            if line and not (line.isdecimal() and len(line) <= _MAX_ID_DIGITS):
                raise CommandError(f"line {number} of its output is not an ID")
        return [int(line) for line in lines if line]


async def command_failure(command: str, timeout_s: float, *, quiet: bool = True) -> str:
    """Run a shell command. Return why it failed, or ""."""
    try:
        async with asyncio.timeout(timeout_s):
            await run_command(command, {}, quiet=quiet, capture=False)
    except (CommandError, TimeoutError) as cause:
        return str(cause) or "timeout"
    return ""


async def run_command(
    command: str | Request,
    env: dict[str, str],
    *,
    quiet: bool,
    capture: bool,
    with_stderr: bool = False,
) -> bytes:
    """Run a shell command or send a request, and return its output if `capture` is set. Raises CommandError."""
    if not isinstance(command, str):
        failure, body = await command(env.get("CHAOS_ID", ""), _MAX_OUTPUT_BYTES if capture else 0)
        if failure:
            raise CommandError(failure, body)
        return body
    stderr = subprocess.DEVNULL if quiet else None
    try:
        process = await asyncio.create_subprocess_shell(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE if capture else subprocess.DEVNULL,
            stderr=subprocess.STDOUT if with_stderr else stderr,
            env=os.environ | env,
            start_new_session=True,
        )
    except OSError as error:
        raise CommandError(f"not started: {error.strerror}") from error
    output = bytearray()
    try:
        while process.stdout and (chunk := await process.stdout.read(1 << 16)):
            output += chunk
            if len(output) > _MAX_OUTPUT_BYTES:
                raise CommandError(f"its output exceeds {_MAX_OUTPUT_BYTES >> 20} MiB")
        code = await process.wait()
    except BaseException:
        with contextlib.suppress(OSError):
            os.killpg(process.pid, signal.SIGKILL)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_RETRY_S):
                await process.communicate()
        raise
    if code:
        raise CommandError(f"exit code {code}", bytes(output))
    return bytes(output)
