"""Tie a container's life to one exec session, for tasks with `attach = true`.

The container starts only once the session is connected. No output is lost, and a command whose user has left never runs.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial

from nomadpy.agent.drivers.base import DriverError, ExecInput, ExecOutput
from nomadpy.agent.drivers.docker.engine import DockerEngine, EngineError
from nomadpy.agent.drivers.docker.exec import relay
from nomadpy.agent.drivers.session import Put

ATTACH_TIMEOUT_S = 30.0


class Attachment:
    """A created container's only session. start: starts the container, or None if the session is already lost."""

    def __init__(
        self, engine: DockerEngine, container: str, start: Callable[[], Awaitable[None]] | None
    ) -> None:
        self._engine, self._container, self._start = engine, container, start
        self._starting = asyncio.Lock()
        self._claimed, self._ended = asyncio.Event(), asyncio.Event()
        self.error = "no session attached, so the command did not run"
        """Why the command did not run to its end, or "" once it has."""
        if start is None:
            self.error = "the agent restarted, which closed the attached session"
            self._end()

    async def run(self, inputs: AsyncIterator[ExecInput], put: Put, *, tty: bool) -> None:
        """Start the container, relay its input and output, and emit its exit code. Raises DriverError."""
        if self._claimed.is_set() or self._start is None:
            raise DriverError("the task is no longer waiting for a session to attach")
        self._claimed.set()
        self.error = "the attached session closed before the command exited"
        engine, container = self._engine, self._container
        try:
            with contextlib.ExitStack() as cleanup:
                async with self._starting:
                    connection = await engine.attach(container)
                    cleanup.callback(connection.close)
                    await self._start()
                cleanup.pop_all()
            await relay(engine, connection, partial(engine.resize, container), inputs, put, tty=tty)
            await put(ExecOutput(channel="exit", exit_code=await engine.wait(container)))
            self.error = ""
        except (EngineError, OSError) as error:
            # A session's error is cut to about 120 bytes, and Docker puts the cause last.
            self.error = str(error)
            await put(ExecOutput(channel="stderr", data=f"{error}\n".encode()))
            await put(ExecOutput(channel="exit", exit_code=_failure_code(self.error)))
        finally:
            self._end()

    async def wait(self) -> None:
        """Return once the session has ended, or none has attached in time."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ATTACH_TIMEOUT_S):
                await self._claimed.wait()
        if not self._claimed.is_set():
            self._end()
        await self._ended.wait()

    async def close(self) -> None:
        """Stop waiting for the session. The container cannot start after this returns."""
        async with self._starting:
            self._end()

    def _end(self) -> None:
        self._claimed.set()
        self._ended.set()


def _failure_code(message: str) -> int:
    """Return the exit code that `docker run` uses for this error."""
    if "executable file not found" in message or "no such file or directory" in message:
        return 127
    return 126 if "permission denied" in message else 125
