"""Run an external device plugin, exchanging one JSON object per line over stdin and stdout.

A request is `{"id": N, "method": NAME, "params": {...}}`. Its response is `{"id": N, "result": {...}}` or `{"id":
N, "error": TEXT}`, and responses may arrive in any order; see wire.py for the schemas. `{"event": "changed"}`
triggers an immediate fingerprint. A plugin that exits, times out or writes invalid JSON is restarted with backoff.
Its stdin closes when the agent exits, and it must then exit too.
"""

import asyncio
import contextlib
import os
import signal
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from nomadpy.agent.devices import wire
from nomadpy.agent.devices.base import DeviceError, Reservation
from nomadpy.models import gotime
from nomadpy.models.jobs.resources import AllocatedDeviceResource
from nomadpy.models.nodes.node import NodeDeviceResource
from nomadpy.models.nodes.stats import DeviceGroupStats
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.programs import start_async

log = logs.get(__name__)

MAX_LINE = 1 << 20
"""The maximum line length in bytes, in both directions."""
STOP_S = 2.0
STEADY_S = 60.0
"""A plugin that runs this long has its restart backoff reset."""
_STDERR_SHOWN = 500


class ExternalSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for one plugin. interval_s: between fingerprints. timeout_s: per request. config: passed to the plugin."""

    name: str
    command: str
    args: list[str] = []
    config: dict[str, Any] = {}
    interval_s: float = 30.0
    timeout_s: float = 5.0


class ExternalPlugin:
    """Runs and supervises one plugin executable."""

    def __init__(self, settings: ExternalSettings, clock: Clock, entropy: Entropy) -> None:
        self._settings = settings
        self._clock = clock
        self._entropy = entropy
        self._session: _Session | None = None
        self._log = log.bind(plugin=settings.name)

    @property
    def name(self) -> str:
        """See DevicePlugin."""
        return self._settings.name

    @property
    def interval_s(self) -> float:
        """See DevicePlugin."""
        return self._settings.interval_s

    @property
    def pid(self) -> int:
        """The plugin's PID, or 0 if it is not running."""
        return self._session.pid if self._session is not None else 0

    async def fingerprint(self) -> list[NodeDeviceResource]:
        """See DevicePlugin."""
        reply = await self._request("fingerprint", {}, wire.Fingerprint)
        if problem := wire.problem(reply):
            raise DeviceError(f"device plugin {self.name}: {problem}")
        return [wire.node_device(device) for device in reply.devices]

    async def reserve(self, wanted: Sequence[AllocatedDeviceResource]) -> Reservation:
        """See DevicePlugin."""
        params = {"devices": [wire.asked(device) for device in wanted]}
        return wire.reservation(await self._request("reserve", params, wire.Reserved))

    async def stats(self) -> list[DeviceGroupStats]:
        """See DevicePlugin."""
        reply = await self._request("stats", {}, wire.Stats)
        timestamp = gotime.from_ns(self._clock.now_ns())
        return [wire.group_stats(device, timestamp) for device in reply.devices]

    async def close(self) -> None:
        """The plugin stops when `run` is canceled."""

    # -- lifecycle ---------------------------------------------------------------------------------

    async def run(self, changed: Callable[[], None]) -> None:
        """Keep the plugin running, restarting it as needed."""
        backoff = Backoff(self._entropy, first_s=1.0, most_s=60.0)
        while True:
            started_s = self._clock.monotonic()
            reason = await self._live(changed)
            changed()
            if self._clock.monotonic() - started_s >= STEADY_S:
                backoff.reset()
            wait_s = backoff.next_s()
            self._log.warning(
                "device plugin exited; restarting", reason=reason, wait_s=round(wait_s, 1)
            )
            await asyncio.sleep(wait_s)

    async def _live(self, changed: Callable[[], None]) -> str:
        """Run the plugin once and return why it stopped."""
        settings = self._settings
        try:
            process = await start_async(
                settings.command,
                *settings.args,
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.PIPE,
                limit=MAX_LINE,
                start_new_session=True,
            )
        except OSError as error:
            return f"failed to start: {error.strerror}"
        session = _Session(process, changed, self._log)
        try:
            async with asyncio.TaskGroup() as group:
                reading = group.create_task(session.read(), name=f"plugin {self.name}")
                stderr_task = group.create_task(session.read_errors(), name=f"errors {self.name}")
                await self._handshake(session)
                self._session = session if not session.reason else None
                if self._session is not None:
                    self._log.info("device plugin started", pid=session.pid)
                    changed()
                await reading
                stderr_task.cancel()
        finally:
            self._session = None
            await session.close()
        return session.reason

    async def _handshake(self, session: _Session) -> None:
        settings = self._settings
        params = {"protocol": wire.PROTOCOL, "name": settings.name, "config": settings.config}
        try:
            await session.request("configure", params, settings.timeout_s)
        except DeviceError as error:
            session.end(f"configuration failed: {error.message}")
        except TimeoutError:
            session.end("no response to configure")

    # -- requests ----------------------------------------------------------------------------------

    async def _request[T](self, method: str, params: dict[str, Any], kind: type[T]) -> T:
        session = self._session
        if session is None:
            raise DeviceError(f"device plugin {self.name} is not running")
        try:
            response = await session.request(method, params, self._settings.timeout_s)
            return msgspec.convert(response, kind)
        except TimeoutError as error:
            session.end(f"no response to {method}")
            raise DeviceError(f"device plugin {self.name} is not responding") from error
        except msgspec.ValidationError as error:
            raise DeviceError(
                f"device plugin {self.name} returned an invalid response to {method}: {error}"
            ) from error


class _Session:
    """One plugin process. reason: why it stopped, or "" while it is running."""

    def __init__(
        self,
        process: asyncio.subprocess.Process,
        changed: Callable[[], None],
        plugin_log: logs.FieldLogger,
    ) -> None:
        self._process = process
        self._changed = changed
        self._log = plugin_log
        self._waiting: dict[int, asyncio.Future[Any]] = {}
        self._last = 0
        self.reason = ""

    @property
    def pid(self) -> int:
        """The PID of the plugin, which leads its own process group."""
        return self._process.pid

    async def request(self, method: str, params: dict[str, Any], timeout_s: float) -> Any:
        """Send a request and return its result. Raises TimeoutError, or DeviceError if the plugin fails or exits."""
        if self.reason:
            raise DeviceError(f"the plugin exited: {self.reason}")
        assert self._process.stdin is not None
        self._last += 1
        number = self._last
        line = msgspec.json.encode({"id": number, "method": method, "params": params})
        future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self._waiting[number] = future
        try:
            async with asyncio.timeout(timeout_s):
                with contextlib.suppress(ConnectionError):
                    self._process.stdin.write(line + b"\n")
                    await self._process.stdin.drain()
                return await future
        finally:
            self._waiting.pop(number, None)

    async def read(self) -> None:
        """Read responses until the plugin closes stdout or violates the protocol."""
        assert self._process.stdout is not None
        while not self.reason:
            try:
                line = await self._process.stdout.readline()
            except ValueError:
                self.end(f"output line exceeds {MAX_LINE} bytes")
                break
            if not line:
                self.end(await self._exit_reason())
                break
            try:
                self._handle_line(wire.read(line))
            except ValueError as error:
                self.end(f"invalid response: {error}")

    def _handle_line(self, line: wire.Line) -> None:
        if line.event == "changed":
            self._changed()
        future = self._waiting.get(line.id) if line.id is not None else None
        if future is None or future.done():
            return
        if line.error:
            future.set_exception(DeviceError(line.error))
        else:
            future.set_result(line.result)

    async def read_errors(self) -> None:
        """Log the plugin's stderr, truncating long lines."""
        assert self._process.stderr is not None
        while True:
            try:
                line = await self._process.stderr.readline()
            except ValueError:
                continue
            if not line:
                return
            text = line.decode(errors="replace").strip()[:_STDERR_SHOWN]
            self._log.info("device plugin output", text=text)

    def end(self, reason: str) -> None:
        """Kill the plugin and fail all pending requests."""
        if self.reason:
            return
        self.reason = reason
        for future in self._waiting.values():
            if not future.done():
                future.set_exception(DeviceError(f"the plugin exited: {reason}"))
        self._signal(signal.SIGKILL)

    async def _exit_reason(self) -> str:
        """Describe why the plugin's output ended."""
        try:
            async with asyncio.timeout(STOP_S):
                return f"exited with code {await self._process.wait()}"
        except TimeoutError:
            return "stdout was closed"

    async def close(self) -> None:
        """Close the plugin's stdin, and kill it if it does not exit."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        try:
            async with asyncio.timeout(0 if self.reason else STOP_S):
                await self._process.wait()
        except TimeoutError:
            self._signal(signal.SIGKILL)
            await self._process.wait()
        finally:
            self.end("stopped by the client")

    def _signal(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self._process.pid, number)
