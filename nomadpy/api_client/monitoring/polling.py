"""Wait for something that has no blocking query."""

import math
import time
from collections.abc import Iterator

from nomadpy.runtime.clock import SystemClock


def poll(seconds: float = math.inf, every_s: float = 1) -> Iterator[None]:
    """Yield immediately, and then after each pause until the time is up."""
    deadline_s = SystemClock.monotonic() + seconds
    yield
    while SystemClock.monotonic() < deadline_s:
        time.sleep(every_s)  # noqa: TID251
        yield
