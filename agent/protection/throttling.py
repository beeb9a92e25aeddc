"""Notice that a task's CPU limit or a busy host holds it back for long."""

import contextlib
import re
from collections.abc import Sequence
from pathlib import Path

WINDOW_S = 60
_PERIOD_S = 0.1
"""The kernel's default period for a CPU limit."""
_MIN_SHARE = 0.5


class ThrottleWatch:
    """Follows one task's count of throttled periods."""

    def __init__(self) -> None:
        self._start: tuple[float, int] | None = None

    def throttled_share(self, now_s: float, periods: int) -> float | None:
        """Return the share of the time in which the task reached its limit, once it has been high for WINDOW_S."""
        since_s, periods_before = self._start or (now_s, periods)
        elapsed_s = now_s - since_s
        share = min((periods - periods_before) * _PERIOD_S / elapsed_s, 1.0) if elapsed_s else 0.0
        if share >= _MIN_SHARE and elapsed_s < WINDOW_S:
            return None
        self._start = now_s, periods
        return share if share >= _MIN_SHARE else None


def starved_share(cgroups: Sequence[str]) -> float | None:
    """Return the share of the last minute in which a task waited for a CPU, if that is high. This needs cgroup v2, and blocks."""
    for directory in cgroups:
        with contextlib.suppress(OSError):
            text = Path(directory, "cpu.pressure").read_text(encoding="ascii")
            if waited := re.search(r"full .*avg60=(\d+)", text):
                return share if (share := int(waited[1]) / 100) >= _MIN_SHARE else None
    return None
