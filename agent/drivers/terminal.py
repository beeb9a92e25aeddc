"""Run a program on a pseudoterminal or pipes, and exchange its input and output as events."""

import asyncio
import errno
import fcntl
import os
import struct
import termios
from collections.abc import AsyncIterator, Awaitable, Callable

from nomadpy.agent.drivers.base import ExecInput, ExecOutput
from nomadpy.agent.drivers.session import Put, merge, pump_inputs

READ_SIZE = 32768
DRAIN_S = 1.0
_MAX_IN_PIPE = 1 << 20


def run(
    program: Callable[[list[int]], Awaitable[int]], *, tty: bool, inputs: AsyncIterator[ExecInput]
) -> AsyncIterator[ExecOutput]:
    """Yield the outputs of `program`, then its exit.

    program gets the descriptors for stdin, stdout, stderr (or one terminal for all three), must not close them, and
    returns the exit code; it may raise.
    """

    async def produce(put: Put) -> None:
        if tty:
            await _on_terminal(program, inputs, put)
        else:
            await _on_pipes(program, inputs, put)

    return merge(produce)


async def _on_terminal(
    program: Callable[[list[int]], Awaitable[int]], inputs: AsyncIterator[ExecInput], put: Put
) -> None:
    primary_fd, secondary_fd = os.openpty()
    os.set_blocking(primary_fd, False)

    async def close() -> None:
        # On a terminal, the only way to signal end of input is the EOF character.
        await _write(primary_fd, b"\x04")

    async def resize(height: int, width: int) -> None:
        fcntl.ioctl(primary_fd, termios.TIOCSWINSZ, struct.pack("HHHH", height, width, 0, 0))

    try:
        async with asyncio.TaskGroup() as group:
            typing = group.create_task(
                pump_inputs(
                    inputs, write=lambda d: _write(primary_fd, d), close=close, resize=resize
                ),
                name="exec-input",
            )
            reading = _Output(group, primary_fd, "stdout", put)
            try:
                code = await program([secondary_fd])
            finally:
                # Once no writer is left, the terminal reports EOF after the last byte.
                os.close(secondary_fd)
                typing.cancel()
            await reading.drain()
    finally:
        os.close(primary_fd)
    await put(ExecOutput(channel="exit", exit_code=code))


async def _on_pipes(
    program: Callable[[list[int]], Awaitable[int]], inputs: AsyncIterator[ExecInput], put: Put
) -> None:
    their_in, our_in = os.pipe()
    our_out, their_out = os.pipe()
    our_err, their_err = os.pipe()
    open_fds = {their_in, our_in, our_out, their_out, our_err, their_err}
    for fd in (our_in, our_out, our_err):
        os.set_blocking(fd, False)

    def shut(fd: int) -> None:
        if fd in open_fds:
            open_fds.discard(fd)
            os.close(fd)

    async def write(data: bytes) -> None:
        if our_in in open_fds:
            await _write(our_in, data)

    async def close() -> None:
        shut(our_in)

    async def resize(_height: int, _width: int) -> None:
        return

    try:
        async with asyncio.TaskGroup() as group:
            typing = group.create_task(
                pump_inputs(inputs, write=write, close=close, resize=resize), name="exec-input"
            )
            reading = [
                _Output(group, our_out, "stdout", put),
                _Output(group, our_err, "stderr", put),
            ]
            try:
                code = await program([their_in, their_out, their_err])
            finally:
                for fd in (their_in, their_out, their_err):
                    shut(fd)
                typing.cancel()
            await asyncio.gather(*(output.drain() for output in reading))
    finally:
        for fd in sorted(open_fds):
            os.close(fd)
    await put(ExecOutput(channel="exit", exit_code=code))


class _Output:
    """Copies one of the program's output streams to the user."""

    def __init__(self, group: asyncio.TaskGroup, fd: int, channel: str, put: Put) -> None:
        self._copied = 0
        self._blocked_on_reader = False
        self._task = group.create_task(self._copy(fd, channel, put), name=f"exec-{channel}")

    async def drain(self) -> None:
        """After the program exits, wait for a slow reader, but not for a child that keeps the output open."""
        max_bytes = self._copied + _MAX_IN_PIPE
        while True:
            await asyncio.wait([self._task], timeout=DRAIN_S)
            if self._task.done() or not self._blocked_on_reader or self._copied > max_bytes:
                self._task.cancel()
                return

    async def _copy(self, fd: int, channel: str, put: Put) -> None:
        while data := await _read(fd):
            self._copied += len(data)
            self._blocked_on_reader = True
            await put(ExecOutput(channel=channel, data=data))
            self._blocked_on_reader = False


async def _read(fd: int) -> bytes:
    while True:
        try:
            return os.read(fd, READ_SIZE)
        except BlockingIOError:
            await _ready(fd, write=False)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            # How a terminal reports that its other side is closed.
            return b""


async def _write(fd: int, data: bytes) -> None:
    """Write all the data. It is not an error if the program has stopped reading."""
    rest = memoryview(data)
    while rest:
        try:
            rest = rest[os.write(fd, rest) :]
        except BlockingIOError:
            await _ready(fd, write=True)
        except (BrokenPipeError, OSError) as error:
            if isinstance(error, OSError) and error.errno not in (errno.EPIPE, errno.EIO):
                raise
            return


async def _ready(fd: int, *, write: bool) -> None:
    loop = asyncio.get_running_loop()
    event = asyncio.Event()
    add, remove = (
        (loop.add_writer, loop.remove_writer) if write else (loop.add_reader, loop.remove_reader)
    )
    add(fd, event.set)
    try:
        await event.wait()
    finally:
        remove(fd)
