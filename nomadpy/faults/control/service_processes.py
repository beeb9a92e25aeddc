"""Run the process that holds a service fault on one target, and clean up if it is killed.

The process undoes the fault when its input closes, so also when the agent dies. In case both are killed, a directory records
what the next agent must undo.
"""

import asyncio
import contextlib
import shutil
import sys
from pathlib import Path

import msgspec

from nomadpy.agent.drivers.isolation import cgroups
from nomadpy.agent.volumes.capture import freezer
from nomadpy.faults.control.service_targets import Target, inode_of
from nomadpy.faults.injector import alloc_network
from nomadpy.faults.injector.traffic import CUT_RECEIVED, CUT_SENT, Traffic
from nomadpy.models.faults import CUT_FROM, CUT_TO, SPLIT, ServiceFault
from nomadpy.runtime import programs
from nomadpy.server.applications.faults.amounts import parse_amount

TIMEOUT_S = 10.0
_POLL_S = 0.05
_NETWORK_RECORD = "network.json"


class TargetProcess:
    """`count` is the measured effect. `settled` is set once the fault is in effect, or has failed."""

    def __init__(self, fault: ServiceFault, target: Target, directory: Path, leases: Path) -> None:
        self._fault, self._target = fault, target
        self._directory, self._leases = directory, leases
        self._input: asyncio.StreamWriter | None = None
        self._traffic: Traffic | None = None
        self._timeout: asyncio.Timeout | None = None
        self._is_released = False
        self.count = 0
        self.has_started = False
        self.error = ""
        self.settled = asyncio.Event()

    def select(self, traffic: Traffic) -> None:
        """Set the traffic that a network fault applies to."""
        if traffic != self._traffic:
            self._traffic = traffic
            self._send_selection()

    def release(self) -> None:
        """Undo the fault, after which `run` returns."""
        self._is_released = True
        if self._input is not None:
            self._input.close()
        if self._timeout is not None and self._timeout.when() is None:
            self._timeout.reschedule(asyncio.get_running_loop().time() + TIMEOUT_S)

    async def run(self, limit_s: float) -> None:
        """Hold the fault. The process has its own timer of `limit_s`, in case the agent hangs."""
        try:
            await self._hold(limit_s)
            await asyncio.to_thread(shutil.rmtree, self._directory, ignore_errors=True)
        except OSError as error:
            # A target that exits takes its fault with it.
            if self._target.is_current():
                self.error = str(error) or f"the fault's process timed out after {TIMEOUT_S:g}s"
            try:
                await asyncio.to_thread(undo_recorded, self._directory)
            except OSError as cleanup_error:
                self.error += f"; failed to remove its inactive rules: {cleanup_error}"
        finally:
            self.settled.set()

    async def _hold(self, limit_s: float) -> None:
        await asyncio.to_thread(self._directory.mkdir, parents=True, exist_ok=True)
        if self._fault.fault == "freeze":
            await self._await_thaw()
        process = await asyncio.create_subprocess_exec(
            *await asyncio.to_thread(self._prepare, limit_s),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            start_new_session=True,
        )
        assert process.stdin is not None
        assert process.stdout is not None
        self._input = process.stdin
        self._send_selection()
        try:
            async with asyncio.timeout(TIMEOUT_S) as self._timeout:
                if self._is_released:
                    self.release()
                message = await self._read(process.stdout, self._timeout)
        except TimeoutError:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.wait()
            raise
        finally:
            self._input = self._timeout = None
            process.stdin.close()
        if (code := await process.wait()) or not self._is_released:
            reason = message or (f"signal {-code}" if code < 0 else f"exit code {code}")
            raise OSError(f"the fault's process exited early: {reason}")

    async def _read(self, output: asyncio.StreamReader, timeout: asyncio.Timeout) -> str:
        """Follow the count, and return the last line that is not one."""
        message = ""
        async for data in output:
            line = data.decode(errors="replace").strip()
            if line != "frozen" and not line.isdecimal():
                message = line[:300]
                continue
            self.count = 1 if line == "frozen" else int(line)
            self.has_started = True
            self.settled.set()
            if not self._is_released and not timeout.expired():
                timeout.reschedule(None)
        return message

    async def _await_thaw(self) -> None:
        """Whoever froze the task, such as a volume backup, would thaw it in the middle of this fault."""
        for _ in range(int(TIMEOUT_S / 2 / _POLL_S)):
            if not freezer.is_frozen(self._target.path):
                return
            await asyncio.sleep(_POLL_S)
        raise OSError("a backup or `docker pause` has already frozen the task; try again later")

    def _prepare(self, limit_s: float) -> list[str]:
        fault, target = self._fault, self._target
        if fault.fault == "freeze":
            freezing = freezer.Settings(
                controls=[target.path],
                leases=[str(self._leases / target.alloc_id)],
                own_cgroups=cgroups.supervisor_folders(cgroups.detect(), cgroups.DEFAULT_PARENT),
                directory=str(self._directory),
                limit_s=limit_s,
                agent_fd=0,
            )
            argument = msgspec.json.encode(freezing).decode()
            return [sys.executable, "-I", "-S", freezer.__file__, argument]
        settings = alloc_network.Settings(
            fault_id=fault.id,
            kind=_packet_kind(fault),
            amount=parse_amount(fault.fault, fault.amount),
            limit_s=limit_s,
            namespace=target.path,
            inode=target.inode,
        )
        (self._directory / _NETWORK_RECORD).write_bytes(msgspec.json.encode(settings))
        return settings.command()

    def _send_selection(self) -> None:
        if self._input is not None and self._traffic is not None and not self._is_released:
            self._input.write(msgspec.json.encode(self._traffic) + b"\n")


def _packet_kind(fault: ServiceFault) -> str:
    """A link's fault is injected into the caller, which sends the packets that go to the target."""
    if fault.fault == CUT_TO:
        return CUT_SENT if fault.caller else CUT_RECEIVED
    if fault.fault == CUT_FROM:
        return CUT_RECEIVED if fault.caller else CUT_SENT
    return "cut" if fault.fault == SPLIT else fault.fault


def undo_recorded(directory: Path) -> None:
    """Undo the fault of a process that was killed, and delete its directory. Blocks, and raises OSError."""
    freezer.thaw(directory)
    # A power cut can garble the record, but it also destroys the namespace.
    with contextlib.suppress(FileNotFoundError, msgspec.DecodeError):
        record = (directory / _NETWORK_RECORD).read_bytes()
        settings = msgspec.json.decode(record, type=alloc_network.Settings)
        if inode_of(settings.namespace) == settings.inode:
            programs.run(settings.command(), TIMEOUT_S)
    shutil.rmtree(directory, ignore_errors=True)
