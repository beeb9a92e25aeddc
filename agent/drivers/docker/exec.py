"""Run a command in a container, with its input and output on one connection."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from nomadpy import logs
from nomadpy.agent.drivers.base import ExecInput, ExecOutput
from nomadpy.agent.drivers.docker.engine import DockerEngine, EngineError, read_frame
from nomadpy.agent.drivers.session import Put, pump_inputs

log = logs.get(__name__)


async def run_command(
    engine: DockerEngine,
    container: str,
    command: list[str],
    inputs: AsyncIterator[ExecInput],
    put: Put,
    *,
    tty: bool,
) -> None:
    """Return when it has ended and its exit code was put. Raises DriverError."""
    body = {
        "AttachStdin": True,
        "AttachStdout": True,
        "AttachStderr": True,
        "Tty": tty,
        "Cmd": command,
    }
    exec_id = await engine.exec_create(container, body)
    reader, writer = await engine.exec_attach(exec_id, tty=tty)

    async def write(data: bytes) -> None:
        try:
            writer.write(data)
            await writer.drain()
        except ConnectionError:
            log.debug("input after the end of an exec session", container=container[:12])

    async def close() -> None:
        if tty:
            await write(b"\x04")
        elif writer.can_write_eof():
            writer.write_eof()

    async def resize(height: int, width: int) -> None:
        try:
            await engine.exec_resize(exec_id, height, width)
        except EngineError as error:
            log.debug("terminal not resized", container=container[:12], reason=error.message)

    try:
        async with asyncio.TaskGroup() as group:
            typing = group.create_task(
                pump_inputs(inputs, write=write, close=close, resize=resize), name="exec-input"
            )
            if tty:
                while data := await reader.read(32768):
                    await put(ExecOutput(channel="stdout", data=data))
            else:
                while (frame := await read_frame(reader)) is not None:
                    await put(ExecOutput(channel=frame[0], data=frame[1]))
            typing.cancel()
    finally:
        writer.close()
    facts = await engine.exec_inspect(exec_id)
    await put(ExecOutput(channel="exit", exit_code=int(facts.get("ExitCode") or 0)))
