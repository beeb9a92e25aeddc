"""Lock the data directory so that two agents cannot write the same log or run the same tasks."""

import contextlib
import fcntl
import os
from pathlib import Path
from typing import IO

from nomadpy.runtime.errors import ConfigError

LOCK_FILE = "agent.lock"


def lock_data_dir(home: Path) -> IO[str]:
    """Lock the directory and return the handle. Closing it, or exiting, releases the lock.

    Raises ConfigError when another process holds it.
    """
    file = os.fdopen(os.open(home / LOCK_FILE, os.O_RDWR | os.O_CREAT, 0o600), "r+")
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as cause:
        holder = file.read(20).strip()
        file.close()
        raise ConfigError(
            f"data_dir {home} is in use by another "
            f"agent{f', process {holder}' if holder else ''}; stop that agent, or use a different "
            "data_dir"
        ) from cause
    # The PID only improves an error message, and `node cleanup` must get the lock on a full disk.
    with contextlib.suppress(OSError):
        file.truncate(os.pwrite(file.fileno(), f"{os.getpid()}\n".encode(), 0))
    return file


def is_locked(home: str | Path) -> bool:
    """Return whether an agent is running in this data directory. Raises OSError."""
    with contextlib.suppress(FileNotFoundError), Path(home, LOCK_FILE).open() as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False
