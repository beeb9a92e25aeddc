"""The file through which the agent passes a lease's deadline to its watchdog.

It is overwritten in place, so that renewals work on a full disk. A watchdog outlives agent upgrades, so the layout is frozen.
"""

import os
import struct
import zlib

from nomadpy.agent.drivers.supervisor.process import boot_id

_LAYOUT = struct.Struct("!ddI")


def write(fd: int, signal_s: float, kill_s: float) -> None:
    """Store the times of the kill signal and of SIGKILL. Raises OSError."""
    os.pwrite(fd, _LAYOUT.pack(signal_s, kill_s, _checksum(signal_s, kill_s)), 0)


def read(fd: int) -> tuple[float, float] | None:
    """Return both times, or None if the content is incomplete or from before a reboot."""
    try:
        signal_s, kill_s, checksum = _LAYOUT.unpack(os.pread(fd, _LAYOUT.size, 0))
    except OSError, struct.error:
        return None
    return (signal_s, kill_s) if checksum == _checksum(signal_s, kill_s) else None


def _checksum(signal_s: float, kill_s: float) -> int:
    return zlib.crc32(_LAYOUT.pack(signal_s, kill_s, 0) + boot_id().encode())
