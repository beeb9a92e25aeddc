"""Start a fault's process, and clean up after it exits."""

import asyncio
import contextlib
import os
import selectors
import subprocess
import sys
import threading
from typing import IO

import msgspec

from nomadpy.faults.control.skewed_clock import SkewedClock
from nomadpy.faults.injector.instructions import BEGUN, Link, Order, lock_path
from nomadpy.faults.injector.iptables_rules import Rules
from nomadpy.faults.injector.reporter import EVERY_S, Reporter
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConfigError, InvalidRequestError

log = logs.get(__name__)


def launch(order: Order, clock: SkewedClock) -> None:
    """Block until the fault has started. Raises InvalidRequestError if it fails to start."""
    message = f"{order.fault.node} failed to start {order.fault.fault}"
    try:
        process, status_pipe = _start(order)
    except OSError as cause:
        raise InvalidRequestError(f"{message}: {cause}") from cause
    if (line := status_pipe.readline()) != BEGUN:
        status_pipe.close()
        code = _await_exit(order, process)
        reason = (
            line.decode().strip() or f"its process exited with code {code}; see the agent's log"
        )
        raise InvalidRequestError(f"{message}: {reason}")
    if order.fault.fault == "clock-skew":
        clock.skewed_readings = 0
        clock.offset_ns = int(order.amount * 1e9)
    # Use a daemon thread, so that the agent can exit while the fault is active.
    threading.Thread(
        target=_follow, args=(order, process, status_pipe, clock), name="fault", daemon=True
    ).start()


def remove_abandoned_rules(data_dir: str, link: Link) -> None:
    """Remove the rules of a network fault whose process was killed. They have no effect, so a failure is only logged."""
    try:
        Rules(data_dir, link).remove_abandoned()
    except OSError as error:
        log.warning("failed to remove the rules of a finished fault", error=str(error))


def _start(order: Order) -> tuple[subprocess.Popen[bytes], IO[bytes]]:
    """The process inherits this one's output, because it may become the next agent."""
    read_fd, write_fd = os.pipe()
    try:
        process = subprocess.Popen(
            [sys.executable, "-P", "-m", "nomadpy.faults.injector.process", str(write_fd)],
            stdin=subprocess.PIPE,
            pass_fds=(write_fd,),
            start_new_session=True,
        )
        assert process.stdin is not None
        with process.stdin as orders:
            orders.write(msgspec.json.encode(order))
    except OSError:
        os.close(read_fd)
        raise
    finally:
        os.close(write_fd)
    return process, os.fdopen(read_fd, "rb")


def _follow(
    order: Order, process: subprocess.Popen[bytes], status_pipe: IO[bytes], clock: SkewedClock
) -> None:
    with status_pipe:
        if order.fault.fault == "clock-skew":
            _publish_readings(order, status_pipe, clock)
        status_pipe.read()
    if order.fault.fault == "clock-skew":
        clock.offset_ns = 0
    code = _await_exit(order, process)
    log.info("fault ended", fault=order.fault.fault, id=order.fault.id, exit_code=code)
    if code < 0:
        # A process that was killed, for example by the OOM killer, could not report its exit.
        with contextlib.suppress(ConfigError):
            asyncio.run(Reporter(order.fault, order.contact, lambda: None).report_end())


def _publish_readings(order: Order, status_pipe: IO[bytes], clock: SkewedClock) -> None:
    """Pass the effect to the fault's process until it ends. A full disk leaves the effect at 0."""
    path = lock_path(order.data_dir, "clock")
    with (
        contextlib.suppress(OSError),
        path.open("r+b") as file,
        selectors.DefaultSelector() as selector,
    ):
        selector.register(status_pipe, selectors.EVENT_READ)
        while not selector.select(EVERY_S):
            os.pwrite(file.fileno(), clock.skewed_readings.to_bytes(8), 0)


def _await_exit(order: Order, process: subprocess.Popen[bytes]) -> int:
    code = process.wait()
    if order.link.address:
        remove_abandoned_rules(order.data_dir, order.link)
    return code
