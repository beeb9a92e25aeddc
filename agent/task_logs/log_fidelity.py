"""Repair what Docker's log drivers do to a container's output, and detect what cannot be repaired."""

from nomadpy.agent.drivers.docker.engine import DAEMON_ERROR, DockerEngine, LogFrame

MESSAGE_BYTES = 16 * 1024
"""Docker splits longer lines into messages of this size."""
_KEEPS_NEWLINES_FROM = 23
"""In earlier major versions, the `local` driver drops the newline of a line that was split."""
_ROTATION_BYTES = 20_000_000
_MESSAGE_OVERHEAD_BYTES = 32
_REPLACEMENT = "\N{REPLACEMENT CHARACTER}".encode()


class LogFidelity:
    """Follows one container's messages. It queries the daemon only once a message is in doubt."""

    def __init__(self, engine: DockerEngine, container: str) -> None:
        self._engine = engine
        self._container = container
        self._driver = ""
        self._drops_newlines = False
        self._split_streams: set[str] = set()
        self._newest_ns = 0
        self._stored_bytes = 0
        self._guessed_last_byte = False
        self._damage = ""

    @property
    def problem(self) -> str:
        """How stdout may differ from what the container wrote, or ""."""
        if self._damage:
            return self._damage
        if self._stored_bytes >= _ROTATION_BYTES:
            return "it may have gaps, because Docker rotated its log; write large results to $NOMAD_OUTPUT_DIR"
        if self._guessed_last_byte:
            return (
                f"its final newline may have been added, because Docker before version {_KEEPS_NEWLINES_FROM} "
                "does not report how a line of over 16 KiB ends"
            )
        return ""

    def note_incomplete(self) -> None:
        """Record that the log could not be read to its end."""
        self._damage = "it may be incomplete, because Docker did not return the whole log"

    def rewind(self) -> None:
        """Prepare for a new connection, which starts with a whole line."""
        self._split_streams.clear()

    async def repair(self, frames: list[LogFrame]) -> None:
        """Restore missing newlines in place. Raises DriverError."""
        for position, frame in enumerate(frames):
            data = frame.data
            if frame.stream == DAEMON_ERROR:
                self.note_incomplete()
                continue
            if frame.timestamp_ns >= self._newest_ns:
                self._newest_ns = frame.timestamp_ns
                self._stored_bytes += len(data) + _MESSAGE_OVERHEAD_BYTES
            is_guess = False
            if len(data) == MESSAGE_BYTES and not data.endswith(b"\n"):
                driver = await self._identify()
                if frame.stream == "stdout" and driver not in ("json-file", "k8s-file", "local"):
                    self._damage = (
                        f"the {driver} log driver may have changed the ends of lines over 16 KiB"
                    )
                self._split_streams.add(frame.stream)
            elif frame.stream in self._split_streams:
                self._split_streams.remove(frame.stream)
                is_guess = self._drops_newlines and not data.endswith(b"\n")
                if is_guess:
                    frames[position] = LogFrame(frame.stream, frame.timestamp_ns, data + b"\n")
            if frame.stream == "stdout":
                # A later message proves that the line did end.
                self._guessed_last_byte = is_guess
                if _REPLACEMENT in data and await self._identify() == "json-file":
                    self._damage = 'Docker\'s json-file log driver may have replaced characters; set the logging type to "local"'

    async def _identify(self) -> str:
        if not self._driver:
            facts = await self._engine.inspect(self._container)
            major = str((await self._engine.version()).get("Version", "")).partition(".")[0]
            self._driver = facts.get("HostConfig", {}).get("LogConfig", {}).get("Type") or "unknown"
            is_old = major.isdigit() and int(major) < _KEEPS_NEWLINES_FROM
            self._drops_newlines = is_old and self._driver == "local"
        return self._driver
