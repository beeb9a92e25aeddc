"""Change the memory limits of a running task's cgroup, on cgroup v1 and v2. All functions block.

File formats are those of the kernel's admin-guide/cgroup-v2 and cgroup-v1/memory documents.
"""

import math
from collections.abc import Sequence
from pathlib import Path

from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.resources.counters import unreclaimable_bytes
from nomadpy.runtime.error_text import without_errno
from nomadpy.runtime.files.presence import exists

MAX_FILL = 0.95
"""The share of a lower limit that may be in use. cgroup v2 kills a task that outgrows it before it is written."""

_MIB = 1024 * 1024
_V1_LIMIT, _V2_LIMIT = "memory.limit_in_bytes", "memory.max"
_V1_UNLIMITED = 2**62
"""cgroup v1 reports no limit as a number above this one, which depends on the page size."""


def check_fits(folders: Sequence[str], limit_bytes: float) -> None:
    """Raise DriverError unless the task can do with a lower limit. folders: its cgroup in each hierarchy."""
    try:
        used_bytes = unreclaimable_bytes(str(_memory_cgroup(folders)))
    except (OSError, ValueError) as cause:
        raise DriverError(f"failed to measure its memory use: {cause}") from cause
    if used_bytes > MAX_FILL * limit_bytes:
        raise DriverError(
            f"it uses {math.ceil(used_bytes / _MIB)} MiB, which is more than "
            f"{MAX_FILL:.0%} of the new limit"
        )


def set_limits(folders: Sequence[str], *, limit_mb: int, reserved_mb: int) -> bool:
    """Set the hard limit and the reservation, of which 0 means none, and return whether the limit changed.

    Raises DriverError.
    """
    cgroup = _memory_cgroup(folders)
    is_v2 = exists(cgroup / _V2_LIMIT)
    limit = limit_mb * _MIB or math.inf
    try:
        current = _read(cgroup / (_V2_LIMIT if is_v2 else _V1_LIMIT))
        if limit < current:
            check_fits(folders, limit)
        if is_v2:
            _write(cgroup / _V2_LIMIT, limit_mb, none="max")
            _write(cgroup / "memory.low", reserved_mb, none="0")
        else:
            for file in _v1_limit_files(cgroup, is_raised=limit > current):
                _write(file, limit_mb, none="-1")
            _write(cgroup / "memory.soft_limit_in_bytes", reserved_mb, none="-1")
    except OSError as cause:
        raise DriverError(f"failed to set its memory limit: {without_errno(cause)}") from cause
    return limit != current


def _memory_cgroup(folders: Sequence[str]) -> Path:
    for folder in map(Path, folders):
        if exists(folder / _V1_LIMIT) or exists(folder / _V2_LIMIT):
            return folder
    raise DriverError("the agent cannot find its memory cgroup")


def _v1_limit_files(cgroup: Path, *, is_raised: bool) -> list[Path]:
    """The limit that includes swap may never be the lower one, which determines the order of writes."""
    memory, with_swap = cgroup / _V1_LIMIT, cgroup / "memory.memsw.limit_in_bytes"
    if not exists(with_swap) or _read(with_swap) == math.inf:
        return [memory]
    return [with_swap, memory] if is_raised else [memory, with_swap]


def _read(file: Path) -> float:
    text = file.read_text(encoding="ascii").strip()
    return math.inf if text == "max" or int(text) > _V1_UNLIMITED else int(text)


def _write(file: Path, value_mb: int, *, none: str) -> None:
    file.write_text(f"{value_mb * _MIB or none}\n", encoding="ascii")
