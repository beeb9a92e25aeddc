"""Tell whether the process is idle, so that its housekeeping can wake it less often."""

import time

from nomadpy.runtime.clock import Clock

WINDOW_S = 1.0
IDLE_CPU_FRACTION = 0.04


class Idleness:
    """Measures the process's CPU usage for one caller."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._since_s, self._cpu_s = clock.monotonic(), time.process_time()

    def check(self) -> bool:
        """Return whether a window has just ended in which the process was idle."""
        now_s = self._clock.monotonic()
        if now_s - self._since_s < WINDOW_S:
            return False
        cpu_s = time.process_time()
        usage = (cpu_s - self._cpu_s) / (now_s - self._since_s)
        self._since_s, self._cpu_s = now_s, cpu_s
        return usage < IDLE_CPU_FRACTION
