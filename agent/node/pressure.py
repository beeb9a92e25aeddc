"""Report disk or memory pressure, so servers stop placing new allocations on the node.

Pressure is a node attribute that only the client sets. It is independent of `node eligibility`, and both must allow
a placement.
"""

import asyncio
from collections.abc import Awaitable, Callable

import msgspec

from nomadpy.models.nodes.stats import HostStats
from nomadpy.runtime import logs
from nomadpy.runtime.error_text import without_errno

log = logs.get(__name__)

MEASURE_S = 10.0


class PressureLimits(msgspec.Struct, frozen=True, kw_only=True):
    """disk, memory: usage percentage at which the node stops accepting allocations; 0 disables the check.

    relief: how many percentage points usage must drop before it accepts them again. interval_s: how often to check.
    """

    disk: float = 95.0
    memory: float = 95.0
    relief: float = 5.0
    interval_s: float = 10.0


def under_pressure(
    before: tuple[str, ...], used: dict[str, float], limits: PressureLimits
) -> tuple[str, ...]:
    """Return which of "disk" and "memory" are under pressure. before: the previous result. used: the measured percentages."""
    pressured = []
    for name, limit in (("disk", limits.disk), ("memory", limits.memory)):
        if limit <= 0:
            continue
        if name not in used:
            # No measurement, so keep the previous state.
            full = name in before
        else:
            full = used[name] >= (limit - limits.relief if name in before else limit)
        if full:
            pressured.append(name)
    return tuple(pressured)


def used_percent(stats: HostStats) -> dict[str, float]:
    """Return the usage of the allocation disk and of memory. Page cache counts as free."""
    used: dict[str, float] = {}
    disk, memory = stats.alloc_dir_stats, stats.memory
    if disk is not None and disk.used + disk.available > 0:
        # Like `df`, exclude the space reserved for root.
        used["disk"] = 100.0 * disk.used / (disk.used + disk.available)
    if memory is not None and memory.total > 0:
        used["memory"] = 100.0 * (1 - memory.available / memory.total)
    return used


class Pressure:
    """Monitors a node's disk and memory. changed: called when `text` changes."""

    def __init__(
        self,
        limits: PressureLimits,
        measure: Callable[[], Awaitable[HostStats]],
        changed: Callable[[], None],
        other_disks: Callable[[], Awaitable[float]] | None = None,
    ) -> None:
        """other_disks: returns the usage percentage of the fullest other disk that tasks write to."""
        self._other_disks = other_disks
        self._limits = limits
        self._measure = measure
        self._changed = changed
        self._full: tuple[str, ...] = ()

    @property
    def text(self) -> str:
        """The value of the pressure attribute, or "". It changes only when the set of resources under pressure does."""
        limits = {"disk": self._limits.disk, "memory": self._limits.memory}
        return ", ".join(f"{name} at least {limits[name]:g}% full" for name in self._full)

    async def run(self) -> None:
        """Measure forever. The first measurement happens before the node registers."""
        while True:
            await asyncio.sleep(self._limits.interval_s)
            await self.look()

    async def look(self) -> None:
        """Measure once."""
        try:
            async with asyncio.timeout(MEASURE_S):
                used = used_percent(await self._measure())
                if self._other_disks is not None and (percent := await self._other_disks()):
                    used["disk"] = max(used.get("disk", 0.0), percent)
        except (OSError, TimeoutError) as error:
            reason = without_errno(error) or f"timed out after {MEASURE_S:g} s"
            log.warning("failed to measure disk and memory usage", error=reason)
            return
        full = under_pressure(self._full, used, self._limits)
        if full == self._full:
            return
        self._full = full
        if full:
            log.warning("node is under pressure; not accepting new allocations", reason=self.text)
        else:
            log.info("node is accepting new allocations again")
        self._changed()
