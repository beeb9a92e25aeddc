"""Also write logs to a file, as configured by `log_file` and `log_rotate_*`."""

import logging
import os
import sys
from pathlib import Path

from nomadpy.config.model import Config
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.files.rotating_file import RotatingFile

DEFAULT_NAME = "nomad.log"


class LogFile(logging.Handler):
    """Appends log lines. A full disk must not crash the agent, and the line also goes to standard
    error.
    """

    def __init__(self, file: RotatingFile) -> None:
        super().__init__()
        self._file = file
        self._failed = False

    def emit(self, record: logging.LogRecord) -> None:
        """Write one record, and report only the first of consecutive failures."""
        try:
            self._file.write((self.format(record) + "\n").encode("utf-8", "replace"))
        except OSError as error:
            if not self._failed:
                sys.stderr.write(f"cannot write to the log file: {error}\n")
            self._failed = True
        else:
            self._failed = False


def log_path(config: Config) -> Path | None:
    """Return the path of the current log file, or None."""
    configured = config.log_file
    if not configured:
        return None
    path = Path(configured)
    return path / DEFAULT_NAME if configured.endswith(os.sep) or path.is_dir() else path


def open_log_file(config: Config, clock: Clock) -> None:
    """Start copying log output to the file. Call this after logs.configure(). Raises ConfigError."""
    path = log_path(config)
    if path is None:
        return
    try:
        file = RotatingFile(
            path,
            clock,
            max_bytes=config.log_rotate_bytes,
            max_age_ns=config.log_rotate_duration,
            keep=config.log_rotate_max_files,
            mode=0o640,
        )
    except OSError as cause:
        raise ConfigError(
            f"{config.origin('log_file')}cannot open the log file {path}: {cause.strerror}"
        ) from cause
    handler, root = LogFile(file), logging.getLogger()
    on_screen = root.handlers[0]
    handler.setFormatter(on_screen.formatter)
    handler.setLevel(on_screen.level)
    root.addHandler(handler)
