"""Skew a process's wall clock with a preloaded library, which is built on demand and controlled through a file.

Changes apply immediately, without a restart. The monotonic clock is unaffected.
"""

import mmap
import shutil
import struct
import subprocess
from pathlib import Path

from nomadpy.runtime.clock import Clock, SystemClock

SOURCE = Path(__file__).with_name("skew.c")
VARIABLE = "NOMADPY_KIT_CLOCK"

_COMPILERS = ("cc", "gcc", "clang")
_CHOSEN = struct.Struct("=q")
_SETTING = struct.Struct("=qqd")
_SIZE = _CHOSEN.size + 2 * _SETTING.size


def compiler() -> str:
    """Return an installed C compiler, or ""."""
    return next((c for c in _COMPILERS if shutil.which(c)), "")


def build(folder: Path) -> Path:
    """Build the library and return its path. Raises RuntimeError with the compiler's output."""
    library = folder / "skew.so"
    words = [compiler(), "-shared", "-fPIC", "-O2"]
    done = subprocess.run(
        [*words, "-o", str(library), str(SOURCE), "-ldl"], capture_output=True, text=True
    )
    if done.returncode:
        raise RuntimeError(f"cannot build {SOURCE.name}: {done.stderr.strip()}")
    return library


class FaultyClock:
    """One node's wall clock, shared with its process through a file that persists across restarts."""

    def __init__(self, file: Path, clock: Clock | None = None) -> None:
        """Create or reset the file, so that the clock starts out correct."""
        self.file = file
        self._clock = clock or SystemClock()
        file.write_bytes(bytes(_SIZE))
        with file.open("r+b") as opened:
            self._memory = mmap.mmap(opened.fileno(), _SIZE)
        self._setting = (0, 0, 1.0)
        self.heal()

    def shown_ns(self) -> int:
        """Return the node's current time in nanoseconds since the Unix epoch."""
        anchor_ns, base_ns, rate = self._setting
        passed_ns = self._clock.now_ns() - anchor_ns
        return base_ns + (passed_ns if rate == 1.0 else int(passed_ns * rate))

    def bump(self, by_s: float) -> None:
        """Step the clock forward or backward, keeping its rate."""
        self._set(self.shown_ns() + int(by_s * 1e9), self._setting[2])

    def run_at(self, rate: float) -> None:
        """Set the clock's rate, which must be positive. 1 is normal speed."""
        if rate <= 0:
            raise ValueError(f"invalid clock rate {rate}")
        self._set(self.shown_ns(), rate)

    def heal(self) -> None:
        """Restore the correct time and rate."""
        self._set(self._clock.now_ns(), 1.0, exact=True)

    def close(self) -> None:
        """Close the file."""
        self._memory.close()

    def _set(self, shown_ns: int, rate: float, *, exact: bool = False) -> None:
        # With equal anchor and base, the node follows the machine's clock, even if that is changed.
        anchor_ns = shown_ns if exact else self._clock.now_ns()
        self._setting = (anchor_ns, shown_ns, rate)
        # Write the inactive slot and then switch to it, so that readers never see a partial update.
        free = 1 - _CHOSEN.unpack_from(self._memory)[0]
        _SETTING.pack_into(self._memory, _CHOSEN.size + free * _SETTING.size, *self._setting)
        _CHOSEN.pack_into(self._memory, 0, free)


def environment(library: Path, file: Path) -> dict[str, str]:
    """Return the environment that makes a process use the skewed clock."""
    return {"LD_PRELOAD": str(library), VARIABLE: str(file)}
