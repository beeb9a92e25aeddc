"""Copy a container's logs to the task's rotated log files exactly once, even across agent restarts.

The position file records the last message written for each stream, and the file sizes at that point. It may lag
behind the log files. When messages are replayed, bytes that were already written are skipped, so the agent can be
killed safely between any two writes.
"""

import asyncio
import bisect
import os
from array import array
from typing import Any

import msgspec

from nomadpy.agent.drivers.docker.engine import (
    DAEMON_ERROR,
    DockerEngine,
    EngineError,
    EngineUnreachableError,
    LogFrame,
)
from nomadpy.agent.drivers.supervisor import time_index
from nomadpy.agent.drivers.supervisor.rotation import RotatingLog, indexes
from nomadpy.agent.task_logs.log_fidelity import LogFidelity
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock

log = logs.get(__name__)

PERSIST_S = 1.0
RETRY_S = 1.0
_NOT_IMPLEMENTED = 501
# The daemon stamps a message before it stores it, so the streams may be stored a little out of order.
OVERLAP_NS = 60 * 10**9
LAST_OVERLAP_NS = 10**9
STREAMS = ("stdout", "stderr")
_STAMPS = 8192
"""How many messages are remembered to detect duplicates. Docker repeats up to a few thousand when it rotates its logs."""


class StreamPosition(msgspec.Struct, kw_only=True):
    """A log position: the first `count` messages with `timestamp_ns` are written, and the files end at (index, size)."""

    timestamp_ns: int = 0
    count: int = 0
    index: int = 0
    size: int = 0


class _Stamps:
    """Timestamps of recent messages. They increase unless the host's clock is set back."""

    def __init__(self) -> None:
        self._kept = array("q")

    def add(self, stamp: int) -> None:
        """Record a message's timestamp."""
        kept = self._kept
        if kept and stamp < kept[-1]:
            del kept[:]
        if not kept or stamp > kept[-1]:
            kept.append(stamp)
        if len(kept) >= 2 * _STAMPS:
            del kept[:_STAMPS]

    def __contains__(self, stamp: int) -> bool:
        at = bisect.bisect_left(self._kept, stamp)
        return at < len(self._kept) and self._kept[at] == stamp


class _Stream:
    """Copies a container's stdout or stderr to its log files."""

    def __init__(
        self, prefix: str, max_files: int, max_bytes: int, at: StreamPosition, times_dir: str
    ) -> None:
        self._prefix = prefix
        self._log = RotatingLog(
            prefix, max_files=max_files, max_bytes=max_bytes, times_dir=times_dir
        )
        self.position = at
        self.rotated = False
        self.skip = self._bytes_after(at)
        self._last_written = (at.timestamp_ns, at.count)
        self._seen = (0, 0)
        self._replaying = True
        self._stamps = _Stamps()

    @property
    def newest(self) -> tuple[int, int]:
        """The timestamp of the last message written, and how many messages had that timestamp."""
        return self._last_written

    @property
    def has_pending(self) -> bool:
        """Whether a write has failed, and has not succeeded since."""
        return self._log.has_pending

    def rewind(self) -> None:
        """Prepare for messages to be replayed from at or before the last one written."""
        self._seen = (0, 0)
        self._replaying = True

    def take(self, frames: list[LogFrame], now_ns: int) -> None:
        """Write the new messages of a batch. now_ns: the time for those without a timestamp. Blocks."""
        runs: list[tuple[int, bytearray]] = []
        for frame in frames:
            if frame.timestamp_ns == self._seen[0]:
                self._seen = (frame.timestamp_ns, self._seen[1] + 1)
            else:
                self._seen = (frame.timestamp_ns, 1)
                if (
                    frame.timestamp_ns < self._last_written[0]
                    and frame.timestamp_ns in self._stamps
                ):
                    self._replaying = True
            if self._replaying and frame.timestamp_ns:
                if self._seen <= self._last_written:
                    continue
                self._replaying = False
            self._last_written = self._seen
            self._stamps.add(frame.timestamp_ns)
            at_ns = frame.timestamp_ns or now_ns
            if not runs or abs(at_ns - runs[-1][0]) >= time_index.RESOLUTION_NS:
                runs.append((at_ns, bytearray()))
            runs[-1][1].extend(frame.data)
        for at_ns, data in runs:
            skipped = min(self.skip, len(data))
            self.skip -= skipped
            if len(data) > skipped:
                self._log.write(bytes(data[skipped:]), at_ns)
        if runs:
            self._advance()

    def retry(self) -> None:
        """Retry failed writes."""
        if self._log.has_pending:
            self._log.write(b"")
            self._advance()

    def close(self) -> None:
        self._log.close()

    def _advance(self) -> None:
        # Keep the old position until all skipped bytes have been replayed and everything is on disk.
        if self.skip or self._log.has_pending:
            return
        self.rotated = self.rotated or self._log.index != self.position.index
        stamp, count = self._last_written
        self.position = StreamPosition(
            timestamp_ns=stamp, count=count, index=self._log.index, size=self._log.size
        )

    def _bytes_after(self, at: StreamPosition) -> int:
        total = 0
        for index in indexes(self._prefix):
            if index >= at.index:
                total += os.path.getsize(f"{self._prefix}.{index}")
        return max(0, total - at.size) if total else 0


class LogFollower:
    """Follows one container. prefix: path of the log files up to `.stdout`. position_path: its position file, in the allocation's state directory."""

    def __init__(
        self,
        engine: DockerEngine,
        clock: Clock,
        *,
        container: str,
        tty: bool,
        prefix: str,
        max_files: int,
        max_bytes: int,
        position_path: str,
        fidelity: LogFidelity | None = None,
    ) -> None:
        self.fidelity = fidelity
        self.is_complete = False
        self.stdout_is_cut = False
        """Whether its end could not be written, as on a full disk."""
        self._engine = engine
        self._clock = clock
        self._container = container
        self._tty = tty
        self._prefix = prefix
        self._max_files = max_files
        self._max_bytes = max_bytes
        self._position_path = position_path
        self._persisted_at = 0.0
        self._last_error = b""
        self.batches = 0
        """The number of batches received so far, used to detect an idle stream."""

    @staticmethod
    def begin(prefix: str, position_path: str, since_ns: int = 0) -> None:
        """Before a container starts, record that the files' current contents are not its output. Blocking; raises OSError.

        since_ns: for a container that has run before, the daemon's time, up to which its messages are skipped.
        """
        positions = {}
        for name in STREAMS:
            file_indexes = indexes(f"{prefix}.{name}")
            index = file_indexes[-1] if file_indexes else 0
            size = os.path.getsize(f"{prefix}.{name}.{index}") if file_indexes else 0
            positions[name] = StreamPosition(timestamp_ns=since_ns, index=index, size=size)
        _save(position_path, positions)

    async def run(self) -> None:
        """Follow the log until the container has exited and all output is written. Survives daemon restarts."""
        streams = await asyncio.to_thread(self._open)
        try:
            while True:
                try:
                    if await self._follow_to_end(streams):
                        self.is_complete = True
                        self.stdout_is_cut = streams["stdout"].has_pending
                        return
                except EngineUnreachableError as error:
                    log.info("waiting for docker to resume container logs", reason=error.message)
                except EngineError as error:
                    if error.answer_status == 404:
                        return
                    if error.answer_status == _NOT_IMPLEMENTED:
                        log.warning("container logs cannot be read back", reason=error.message)
                        return
                    log.warning("failed to read container logs", reason=error.message)
                await asyncio.sleep(RETRY_S)
                for stream in streams.values():
                    stream.rewind()
        finally:
            # This is short and never waits, so canceling a follower is fast.
            self._persist(streams, force=True)
            for stream in streams.values():
                stream.close()

    async def _follow_to_end(self, streams: dict[str, _Stream]) -> bool:
        """Return whether the container has exited and all its output is written.

        Docker may end the stream early when it rotates its own files, or miss output that a container writes as
        it exits. So an exited container's log is reread until there are no new messages.
        """
        await self._follow(streams, OVERLAP_NS)
        while not await self._is_running():
            before = [stream.newest for stream in streams.values()]
            if any(count for _, count in before) and not any(stamp for stamp, _ in before):
                # Without timestamps, a reread would duplicate the messages.
                return True
            for stream in streams.values():
                stream.rewind()
            await self._follow(streams, LAST_OVERLAP_NS)
            if before == [stream.newest for stream in streams.values()]:
                return True
        return False

    async def _follow(self, streams: dict[str, _Stream], overlap_ns: int) -> None:
        newest = max(stream.position.timestamp_ns for stream in streams.values())
        if self.fidelity is not None:
            self.fidelity.rewind()
        async for frames in self._engine.logs(
            self._container, since_ns=max(0, newest - overlap_ns), tty=self._tty
        ):
            if self.fidelity is not None:
                await self.fidelity.repair(frames)
            write = asyncio.get_running_loop().run_in_executor(
                None, self._write_frames, streams, frames
            )
            try:
                await asyncio.shield(write)
            except asyncio.CancelledError:
                # Closing the files while the thread writes to them would duplicate lines.
                await asyncio.wait([write])
                raise

    def _write_frames(self, streams: dict[str, _Stream], frames: list[LogFrame]) -> None:
        self.batches += 1
        for frame in frames:
            # The error would recur on every connection.
            if frame.stream == DAEMON_ERROR and frame.data != self._last_error:
                self._last_error = frame.data
                reason = frame.data.decode(errors="replace").strip()
                log.warning(
                    "docker reported a log read error", container=self._container, reason=reason
                )
        for name, stream in streams.items():
            stream.retry()
            stream.take([frame for frame in frames if frame.stream == name], self._clock.now_ns())
        self._persist(streams)

    def _persist(self, streams: dict[str, _Stream], *, force: bool = False) -> None:
        now = self._clock.monotonic()
        rotated = any(stream.rotated for stream in streams.values())
        if not (force or rotated or now - self._persisted_at >= PERSIST_S):
            return
        try:
            _save(self._position_path, {n: s.position for n, s in streams.items()})
        except OSError as error:
            log.warning("failed to save log position", path=self._position_path, error=str(error))
            return
        self._persisted_at = now
        for stream in streams.values():
            stream.rotated = False

    async def _is_running(self) -> bool:
        state = (await self._engine.inspect(self._container))["State"]
        return bool(state.get("Running") or state.get("Restarting"))

    def _open(self) -> dict[str, _Stream]:
        positions = _load(self._position_path)
        times_dir = os.path.join(os.path.dirname(self._position_path), time_index.DIRECTORY)
        return {
            name: _Stream(
                f"{self._prefix}.{name}",
                self._max_files,
                self._max_bytes,
                positions[name],
                times_dir,
            )
            for name in STREAMS
        }


def _load(path: str) -> dict[str, StreamPosition]:
    """Load the saved positions. Without them the whole log is replayed, since duplicates are better than lost lines."""
    saved: dict[str, StreamPosition] = {}
    try:
        with open(path, "rb") as file:
            saved = msgspec.json.decode(file.read(), type=dict[str, StreamPosition])
    except FileNotFoundError:
        log.info("no saved position for container logs", path=path)
    except (OSError, ValueError) as error:
        log.warning("failed to read saved log position", path=path, error=str(error))
    # The default position is past the end of any file, so nothing is skipped.
    return {name: saved.get(name) or StreamPosition(size=1 << 62) for name in STREAMS}


def _save(path: str, positions: dict[str, Any]) -> None:
    os.makedirs(os.path.dirname(path), mode=0o700, exist_ok=True)
    with open(f"{path}.new", "wb") as file:
        file.write(msgspec.json.encode(positions))
    os.replace(f"{path}.new", path)
