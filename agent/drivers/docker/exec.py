"""Run a command in a container, with its input and output on one connection."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial

import msgspec

from nomadpy.agent.drivers.base import DriverError, ExecInput, ExecOutput
from nomadpy.agent.drivers.docker.connection import Connection
from nomadpy.agent.drivers.docker.engine import (
    DockerEngine,
    EngineError,
    EngineUnreachableError,
    read_frame,
)
from nomadpy.agent.drivers.docker.policy import HookCommand
from nomadpy.agent.drivers.session import Put, pump_inputs
from nomadpy.models.allocations.attach import EXEC_WITH, ExecSettings
from nomadpy.runtime import logs

log = logs.get(__name__)

EXIT_WITHIN_S = 2.0
"""How long to wait for the exit code after the output ends."""
_POLL_S = 0.05


async def run_command(
    engine: DockerEngine,
    container: str,
    command: list[str],
    inputs: AsyncIterator[ExecInput],
    put: Put,
    *,
    tty: bool,
) -> None:
    """Run the command and emit its exit code. Raises DriverError."""
    settings = ExecSettings()
    if command[0] == EXEC_WITH and len(command) > 2:
        try:
            settings, command = msgspec.json.decode(command[1], type=ExecSettings), command[2:]
        except msgspec.DecodeError as error:
            raise DriverError(f"invalid exec settings: {error}") from error
    body = {
        **msgspec.to_builtins(settings),
        "AttachStdin": True,
        "AttachStdout": True,
        "AttachStderr": True,
        "Tty": tty,
        "Cmd": command,
    }
    exec_id = await engine.exec_create(container, body)
    connection = await engine.exec_attach(exec_id, tty=tty)
    await relay(engine, connection, partial(engine.exec_resize, exec_id), inputs, put, tty=tty)
    await put(ExecOutput(channel="exit", exit_code=await _exit_code(engine, exec_id)))


async def run_hooks(
    engine: DockerEngine, container: str, kind: str, hooks: list[HookCommand], timeout_s: float
) -> str:
    """Run commands until one fails, and return why, or "". Their output may hold secrets, and is discarded."""
    deadline = asyncio.get_running_loop().time() + timeout_s
    for number, hook in enumerate(hooks, 1):
        body = {"Cmd": hook.command, "User": hook.user, "WorkingDir": hook.work_dir}
        streams = {"AttachStdout": True, "AttachStderr": True}
        try:
            async with asyncio.timeout_at(deadline):
                exec_id = await engine.exec_create(container, {**body, **streams, "Env": hook.env})
                with contextlib.closing(await engine.exec_attach(exec_id, tty=False)) as connection:
                    while await connection.read():
                        pass
                if code := await _exit_code(engine, exec_id):
                    hint = "; check its program, user and directory" if code in (126, 127) else ""
                    return f"{kind} command {number} exited with code {code}{hint}"
        except TimeoutError:
            return f"{kind} command {number} timed out after {timeout_s:g}s"
        except (DriverError, OSError) as error:
            return f"{kind} command {number} failed: {error}"
    return ""


async def relay(
    engine: DockerEngine,
    connection: Connection,
    set_size: Callable[[int, int], Awaitable[None]],
    inputs: AsyncIterator[ExecInput],
    put: Put,
    *,
    tty: bool,
) -> None:
    """Relay a process's input and output until the output ends, then close the connection. Raises DriverError."""

    async def write(data: bytes) -> None:
        try:
            await connection.write(data)
        except OSError:
            log.debug("received input after exec session ended")

    async def close() -> None:
        if tty:
            await write(b"\x04")
            return
        try:
            connection.end_input()
        except OSError:
            log.debug("stdin closed after exec session ended")

    async def resize(height: int, width: int) -> None:
        try:
            await set_size(height, width)
        except EngineError as error:
            log.debug("failed to resize terminal", reason=error.message)

    broken: OSError | None = None
    try:
        async with asyncio.TaskGroup() as group:
            typing = group.create_task(
                pump_inputs(inputs, write=write, close=close, resize=resize), name="exec-input"
            )
            try:
                if tty:
                    while data := await connection.read():
                        await put(ExecOutput(channel="stdout", data=data))
                else:
                    while (frame := await read_frame(connection)) is not None:
                        await put(ExecOutput(channel=frame[0], data=frame[1]))
            except OSError as error:
                # Raised after the group, which would wrap it.
                broken = error
            typing.cancel()
    finally:
        connection.close()
    if broken is not None:
        raise EngineUnreachableError(f"{engine.product} at {engine.endpoint}: {broken}") from broken


async def _exit_code(engine: DockerEngine, exec_id: str) -> int:
    """Raises DriverError when the command outlives its connection."""
    for _ in range(round(EXIT_WITHIN_S / _POLL_S)):
        facts = await engine.exec_inspect(exec_id)
        if not facts.get("Running") and facts.get("ExitCode") is not None:
            return int(facts["ExitCode"])
        await asyncio.sleep(_POLL_S)
    raise DriverError(
        "Docker closed the session without an exit code: the command may still be running"
    )
