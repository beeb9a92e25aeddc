"""Structured logging, as text or JSON lines.

Use `log = logs.get(__name__)`, then `log.info("plan applied", eval_id=..., index=...)`. Messages are constant, and secrets are
never fields. Records also go to a ring buffer that `/v1/agent/monitor` reads.
"""

import collections
import json
import logging
import sys
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any, NamedTuple, TextIO

from nomadpy.runtime.printable import one_line, printable

RING_LINES = 512

_LEVELS = {
    "trace": logging.DEBUG,
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warn": logging.WARNING,
    "warning": logging.WARNING,
    "error": logging.ERROR,
}


class FieldLogger:
    """A logger that takes fields as keyword arguments."""

    def __init__(self, logger: logging.Logger, bound: dict[str, Any] | None = None) -> None:
        self._logger = logger
        self._bound = bound or {}

    def bind(self, **fields: Any) -> FieldLogger:
        """A logger that adds `fields` to every line."""
        return FieldLogger(self._logger, {**self._bound, **fields})

    def debug(self, message: str, **fields: Any) -> None:
        """Log details for debugging nomadpy itself."""
        self._emit(logging.DEBUG, message, fields)

    def info(self, message: str, **fields: Any) -> None:
        """Log an event of interest to operators."""
        self._emit(logging.INFO, message, fields)

    def warning(self, message: str, **fields: Any) -> None:
        """Log a problem that may need attention."""
        self._emit(logging.WARNING, message, fields)

    def error(self, message: str, **fields: Any) -> None:
        """Log a problem that needs attention."""
        self._emit(logging.ERROR, message, fields)

    def exception(self, message: str, **fields: Any) -> None:
        """An error with the traceback of the exception being handled."""
        self._emit(logging.ERROR, message, fields, exc_info=True)

    def _emit(
        self, level: int, message: str, fields: dict[str, Any], *, exc_info: bool = False
    ) -> None:
        if self._logger.isEnabledFor(level):
            self._logger.log(
                level,
                message,
                extra={"fields": {**self._bound, **fields}},
                exc_info=exc_info,
                stacklevel=3,
            )


class TextFormatter(logging.Formatter):
    """`2026-11-23T10:00:00.000Z [INFO]  server.worker: plan applied: index=7`."""

    def format(self, record: logging.LogRecord) -> str:
        """Return one line; a traceback follows on lines of its own."""
        fields = getattr(record, "fields", {})
        facts = " ".join(f"{key}={_quoted(value)}" for key, value in fields.items())
        name = record.name.removeprefix("nomadpy.")
        line = f"{_stamp(record)} [{_level(record)}] {name}: {one_line(record.getMessage())}"
        if facts:
            line += f": {facts}"
        if record.exc_info:
            # Indented, so that an error message cannot forge a log line.
            traceback = printable(self.formatException(record.exc_info))
            line += "\n  " + traceback.replace("\n", "\n  ")
        return line


class JSONFormatter(logging.Formatter):
    """Formats one JSON object per line, with hclog's keys."""

    def format(self, record: logging.LogRecord) -> str:
        """Return one JSON object."""
        return json.dumps(self.entry(record), default=str)

    def entry(self, record: logging.LogRecord) -> dict[str, Any]:
        """Return the fields of the JSON object."""
        entry: dict[str, Any] = {
            "@level": _level(record).strip().lower(),
            "@message": record.getMessage(),
            "@module": record.name,
            "@timestamp": _stamp(record),
            **getattr(record, "fields", {}),
        }
        if record.exc_info:
            entry["error_trace"] = self.formatException(record.exc_info)
        return entry


class Line(NamedTuple):
    """A record, formatted both as `text` and as a JSON `entry`. `caller` is the file and line that logged it."""

    level: int
    text: str
    entry: dict[str, Any]
    caller: str

    def shown(self, *, as_json: bool, with_caller: bool) -> str:
        """Format the line as text or JSON."""
        if as_json:
            extra = {"@caller": self.caller} if with_caller else {}
            return json.dumps({**self.entry, **extra}, default=str)
        if not with_caller:
            return self.text
        head, separator, message = self.text.partition("] ")
        return f"{head}{separator}{self.caller}: {message}"


Listener = Callable[[Line], None]


class RingHandler(logging.Handler):
    """Buffers recent lines and passes new ones to listeners. A slow listener loses lines instead of blocking the logger.

    Lines below the configured level are generated only while a listener wants them, and are not buffered.
    """

    def __init__(self, size: int = RING_LINES) -> None:
        super().__init__()
        self.lines: collections.deque[Line] = collections.deque(maxlen=size)
        self.listeners: dict[Listener, int] = {}
        self._level_of_log = logging.NOTSET
        self._as_json = JSONFormatter()

    def emit(self, record: logging.LogRecord) -> None:
        """Format a record once, buffer it, and notify the listeners."""
        caller = f"{record.filename}:{record.lineno}"
        line = Line(record.levelno, self.format(record), self._as_json.entry(record), caller)
        if not self.listeners or record.levelno >= self._level_of_log:
            self.lines.append(line)
        for listener, level in list(self.listeners.items()):
            if line.level >= level:
                listener(line)

    def attach(self, listener: Listener, level: int) -> None:
        """Call `listener`, in any thread, with each line of this level or above."""
        if not self.listeners:
            self._level_of_log = logging.getLogger().level
        self.listeners[listener] = level
        self._update_level()

    def detach(self, listener: Listener) -> None:
        """Remove a listener."""
        del self.listeners[listener]
        self._update_level()

    def _update_level(self) -> None:
        logging.getLogger().setLevel(min([self._level_of_log, *self.listeners.values()]))


ring = RingHandler()


def get(name: str) -> FieldLogger:
    """The logger of a module."""
    return FieldLogger(logging.getLogger(name))


def configure(level: str = "info", *, as_json: bool = False, stream: TextIO | None = None) -> None:
    """Set up the root logger once at start; `level` is one of trace, debug, info, warn, error."""
    chosen = _LEVELS.get(level.lower())
    if chosen is None:
        raise ValueError(f"unknown log level {level!r}; use one of {', '.join(_LEVELS)}")
    handler = logging.StreamHandler(stream or sys.stderr)
    formatter: logging.Formatter = JSONFormatter() if as_json else TextFormatter()
    handler.setFormatter(formatter)
    handler.setLevel(chosen)
    ring.setFormatter(TextFormatter())
    root = logging.getLogger()
    root.handlers[:] = [handler, ring]
    root.setLevel(chosen)
    # aiohttp and docker log every request at INFO and DEBUG, which is noise. botocore also logs signed headers, which
    # contain credentials.
    for noisy in ("aiohttp", "botocore", "docker", "urllib3", "asyncio"):
        logging.getLogger(noisy).setLevel(logging.WARNING)


def _stamp(record: logging.LogRecord) -> str:
    created = datetime.fromtimestamp(record.created, UTC)
    return created.strftime("%Y-%m-%dT%H:%M:%S.") + f"{int(record.msecs):03d}Z"


def _level(record: logging.LogRecord) -> str:
    return {"WARNING": "WARN "}.get(record.levelname, f"{record.levelname:<5}")


def _quoted(value: object) -> str:
    text = str(value)
    if not text.isprintable():
        return json.dumps(text)
    if text and not any(c in text for c in ' "='):
        return text
    return json.dumps(text, ensure_ascii=False)
