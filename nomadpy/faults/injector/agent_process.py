"""Pause, skew or kill the agent's process, and restart it.

The agent is restarted with its original command line, unless the data directory's lock shows that something else already did
so.
"""

import asyncio
import contextlib
import fcntl
import os
import signal
from collections.abc import AsyncIterator

lazy import psutil

from nomadpy.faults.injector.instructions import Measure, Order, lock_path

END_S = 60.0
"""The agent's grace period between SIGTERM and SIGKILL, and the time allowed for a supervisor to restart it."""
LOOK_EVERY_S = 0.1


@contextlib.asynccontextmanager
async def paused(order: Order) -> AsyncIterator[Measure]:
    """Pause the agent."""
    _signal(order, signal.SIGSTOP)
    try:
        yield lambda: int(_is_stopped(order))
    finally:
        _signal(order, signal.SIGCONT)


@contextlib.asynccontextmanager
async def ended(order: Order) -> AsyncIterator[Measure]:
    """Kill the agent, or stop it gracefully for a restart. `start_again` undoes this."""
    if order.fault.fault == "restart-agent":
        _signal(order, signal.SIGTERM)
        await _await_lock(order, free=True)
    if is_alive(order):
        _signal(order, signal.SIGKILL)
        await _await_lock(order, free=True)
    # A supervisor may restart the agent immediately, and a process releases its locks before it has fully exited.
    yield lambda: int(_is_free(order) or not is_alive(order))


@contextlib.asynccontextmanager
async def skewed(order: Order) -> AsyncIterator[Measure]:
    """The agent skews its own clock while this process holds the fault, and counts its readings in the lock file."""
    with lock_path(order.data_dir, "clock").open("w+b") as file:
        yield lambda: int.from_bytes(os.pread(file.fileno(), 8, 0))


async def start_again(order: Order) -> None:
    """Exec the agent, unless one is already running."""
    agent = order.agent
    if not agent.command:
        return
    if agent.supervised:
        # If no supervisor restarts the agent in time, start it here.
        await _await_lock(order, free=False)
    if _is_free(order):
        os.chdir(agent.folder)
        os.execv(agent.command[0], agent.command)  # noqa: S606 - the agent's own command line


def is_alive(order: Order) -> bool:
    """Whether the agent that started this process is still running. Its PID may have been reused."""
    return os.getppid() == order.agent.pid


def _is_stopped(order: Order) -> bool:
    with contextlib.suppress(psutil.Error):
        return bool(psutil.Process(order.agent.pid).status() == psutil.STATUS_STOPPED)
    return False


def _signal(order: Order, number: signal.Signals) -> None:
    if is_alive(order):
        with contextlib.suppress(ProcessLookupError):
            os.kill(order.agent.pid, number)


def _is_free(order: Order) -> bool:
    """Whether the data directory exists, and no agent runs on it. This writes nothing, because the disk may be full."""
    try:
        with open(order.agent.lock_file, "rb") as file:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError, FileNotFoundError:
        return False
    return True


async def _await_lock(order: Order, *, free: bool) -> None:
    for _ in range(int(END_S / LOOK_EVERY_S)):
        if _is_free(order) == free:
            return
        await asyncio.sleep(LOOK_EVERY_S)
