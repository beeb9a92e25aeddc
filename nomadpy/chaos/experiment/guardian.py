"""The helper process that injects faults and always undoes them, even if the CLI dies.

It runs in its own session, so Ctrl-C and a closed terminal do not reach it. The CLI writes one JSON line per fault and
keeps the pipe open. When the pipe closes, the guardian undoes all active faults and exits. Each fault also has its own
timer, in case the CLI hangs. If the guardian is killed, the CLI undoes the faults instead (guardian_client.py).
"""

import asyncio
import collections
import contextlib
import os
import re
import signal
import sys
import tempfile
from typing import IO, Literal

import msgspec

from nomadpy.runtime.clock import Clock, SystemClock

END_S = 5.0
"""A start command's grace period between SIGTERM and SIGKILL."""
UNDO_S = 60.0
"""The stop command's timeout. It is left running afterward, because a partial undo may be worse than a slow one."""
MAX_OUTPUT = 2000
"""How many trailing characters of a failed command's output to report."""
MAX_LINE = 1 << 20
LENGTH = "NOMADPY_FAULT_S"
"""The variable that tells a start command how many seconds its fault lasts."""
READY = b"ready\n"
"""The first line that the guardian writes."""
_REQUESTED_AT = re.compile(rb"asked at (\d+\.\d+)$")
_EFFECT = re.compile(rb"^Effect: (\d+ .*)$", re.MULTILINE)


class Fault(msgspec.Struct, frozen=True):
    """A fault's shell commands. `stop` is "" for a fault that ends on its own.

    With `own_timer`, a node injects and undoes the fault. The start command then prints a line when the fault begins, runs
    until it ends, and stops it on SIGTERM. That line ends with "asked at" and the monotonic time just before the request.
    """

    name: str
    start: str
    stop: str = ""
    own_timer: bool = False


class Begin(msgspec.Struct, frozen=True):
    """A request to inject a fault for a given duration. With `until_exit`, it also ends when its start command exits."""

    fault: Fault
    for_s: float
    until_exit: bool = False


class FaultEvent(msgspec.Struct, frozen=True, kw_only=True):
    """A fault's status change. `at` is monotonic time, and `group` is the start command's process group.

    - began: the start command is running, and `at` precedes any effect.
    - missed: the start command failed, and the fault is undone immediately.
    - ended: the fault was undone.
    - stuck: the stop command failed or timed out, so the fault may still be active.

    The last two have the measured `effect`, such as "41 packets dropped", and whether the start command was `cut_short`.
    """

    name: str
    event: Literal["began", "missed", "ended", "stuck"]
    at: float
    text: str = ""
    group: int = 0
    effect: str = ""
    cut_short: bool = False


def shell() -> str:
    """The user's shell, which runs the commands as the user typed them."""
    return os.environ.get("SHELL") or "/bin/sh"


async def launch(
    command: str, output: IO[bytes], for_s: float = 0.0, *, piped: bool = False
) -> asyncio.subprocess.Process:
    """Start a command in a new session. Output goes to a file, because background children would hold a pipe open.

    for_s: the fault's duration, passed in the environment. piped: make stdout a pipe.
    """
    return await asyncio.create_subprocess_exec(
        shell(),
        "-c",
        command,
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE if piped else output,
        stderr=output,
        start_new_session=True,
        env={**os.environ, LENGTH: f"{for_s:g}"} if for_s else None,
    )


async def undo(fault: Fault) -> str:
    """Run the stop command. Return why the fault may still be active, or ""."""
    if not fault.stop:
        return ""
    with tempfile.TemporaryFile() as output:
        try:
            process = await launch(fault.stop, output)
            async with asyncio.timeout(UNDO_S):
                code = await process.wait()
        except TimeoutError:
            return f"the stop command did not finish within {UNDO_S:g} s and was left running"
        except OSError as cause:
            return f"cannot run {shell()}: {cause.strerror}"
        return "" if code == 0 else f"the stop command failed with {_describe_exit(code, output)}"


def end_group(group: int, number: int) -> None:
    """Signal a process group that may be gone."""
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.killpg(group, number)


def end_command(pid: int) -> None:
    """Kill a start command and its children if it is still running. Processes that outlived it are left alone."""
    with contextlib.suppress(ProcessLookupError, PermissionError):
        if os.getsid(pid) == pid:
            os.killpg(pid, signal.SIGKILL)


def _describe_exit(code: int, output: IO[bytes]) -> str:
    """Format a command's exit code and the tail of its output."""
    size = output.seek(0, os.SEEK_END)
    output.seek(max(0, size - 4 * MAX_OUTPUT))
    text = output.read().decode("utf-8", "replace").strip()[-MAX_OUTPUT:]
    status = f"exit code {code}" if code >= 0 else f"signal {-code}"
    return f"{status}: {text}" if text else status


class Guardian:
    """Injects faults until its input is closed."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._finished = asyncio.Event()
        self._locks: dict[str, asyncio.Lock] = collections.defaultdict(asyncio.Lock)

    async def run(self, lines: asyncio.StreamReader) -> None:
        """Run until the input closes or a signal arrives, then undo all faults."""
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            loop.add_signal_handler(number, self._finished.set)
        os.write(1, READY)
        async with asyncio.TaskGroup() as tasks:
            stopping = tasks.create_task(self._finished.wait(), name="over")
            while not self._finished.is_set():
                line = tasks.create_task(lines.readline(), name="read")
                await asyncio.wait((line, stopping), return_when=asyncio.FIRST_COMPLETED)
                if not line.done():
                    line.cancel()
                elif (raw := line.result()).endswith(b"\n"):
                    request = msgspec.json.decode(raw, type=Begin)
                    work = self._inject_on_node if request.fault.own_timer else self._inject
                    tasks.create_task(work(request), name=request.fault.name)
                else:
                    # End of input, possibly mid-line if the CLI was killed.
                    self._finished.set()

    async def _inject(self, request: Begin) -> None:
        fault, cut_short = request.fault, False
        try:
            with tempfile.TemporaryFile() as output:
                at = self._clock.monotonic()
                process = await launch(fault.start, output, request.for_s)
                self._report(fault, "began", group=process.pid, at=at)
                await self._last(process, request)
                code = process.returncode
                if code is None:
                    cut_short = True
                    await self._terminate(process)
                elif code != 0:
                    reason = f"the start command failed with {_describe_exit(code, output)}"
                    self._report(fault, "missed", reason)
        except OSError as cause:
            self._report(fault, "missed", f"cannot run {shell()}: {cause.strerror}")
        reason = await undo(fault)
        self._report(fault, "stuck" if reason else "ended", reason, cut_short=cut_short)

    async def _inject_on_node(self, request: Begin) -> None:
        fault = request.fault
        # A node's fault ends slightly late, and by then the schedule may have requested it again.
        async with self._locks[fault.name]:
            reason = effect = ""
            try:
                if not self._finished.is_set():
                    reason, effect = await self._follow_node(request)
            except OSError as cause:
                self._report(fault, "missed", f"cannot run {shell()}: {cause.strerror}")
            self._report(fault, "stuck" if reason else "ended", reason, effect=effect)

    async def _follow_node(self, request: Begin) -> tuple[str, str]:
        """Run a node fault's command. Return why the fault may still be active, or "", and its effect."""
        with tempfile.TemporaryFile() as output:
            launched = self._clock.monotonic()
            process = await launch(request.fault.start, output, request.for_s, piped=True)
            assert process.stdout is not None
            async with asyncio.TaskGroup() as tasks:
                stopping = tasks.create_task(self._stop_on_shutdown(process), name="stop")
                if start_line := await process.stdout.readline():
                    requested = _REQUESTED_AT.search(start_line)
                    at = float(requested[1]) if requested else launched
                    self._report(request.fault, "began", group=process.pid, at=at)
                effect = _EFFECT.search(await process.stdout.read())
                code = await process.wait()
                stopping.cancel()
            reason = f"the request to the cluster failed with {_describe_exit(code, output)}"
        if not start_line:
            self._report(request.fault, "missed", reason)
        return reason if start_line and code else "", effect[1].decode() if effect else ""

    async def _stop_on_shutdown(self, process: asyncio.subprocess.Process) -> None:
        await self._finished.wait()
        end_group(process.pid, signal.SIGTERM)

    async def _last(self, process: asyncio.subprocess.Process, request: Begin) -> None:
        """Wait until the fault expires, shutdown begins, or the start command fails."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(request.for_s), asyncio.TaskGroup() as tasks:
                started = tasks.create_task(process.wait(), name="start command")
                stopping = tasks.create_task(self._finished.wait(), name="over")
                await asyncio.wait((started, stopping), return_when=asyncio.FIRST_COMPLETED)
                if started.done() and (request.until_exit or started.result() != 0):
                    stopping.cancel()
                elif not started.done():
                    started.cancel()

    async def _terminate(self, process: asyncio.subprocess.Process) -> None:
        end_group(process.pid, signal.SIGTERM)
        try:
            async with asyncio.timeout(END_S):
                await process.wait()
        except TimeoutError:
            end_group(process.pid, signal.SIGKILL)
            await process.wait()

    def _report(
        self,
        fault: Fault,
        event: Literal["began", "missed", "ended", "stuck"],
        text: str = "",
        group: int = 0,
        at: float | None = None,
        effect: str = "",
        cut_short: bool = False,
    ) -> None:
        at = self._clock.monotonic() if at is None else at
        report = FaultEvent(
            name=fault.name,
            event=event,
            at=at,
            text=text,
            group=group,
            effect=effect,
            cut_short=cut_short,
        )
        try:
            os.write(1, msgspec.json.encode(report) + b"\n")
        except OSError:
            # The CLI has exited, so report to its terminal.
            if event in ("ended", "stuck"):
                words = "was undone" if event == "ended" else f"may still be active: {text}"
                with contextlib.suppress(OSError):
                    sys.stderr.write(f"nomadpy chaos exited; its fault {fault.name} {words}\n")
                    sys.stderr.flush()


async def _main() -> None:
    lines = asyncio.StreamReader(limit=MAX_LINE)
    await asyncio.get_running_loop().connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(lines), sys.stdin
    )
    await Guardian(SystemClock()).run(lines)


if __name__ == "__main__":
    asyncio.run(_main())
