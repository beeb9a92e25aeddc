"""Follow what each allocation uses above its reservation, and report only what lasts. Pure."""

from collections.abc import Iterable, Mapping

from nomadpy.agent.node.capacity import held_load
from nomadpy.agent.node.lasting import STEPS_PERCENT, WINDOWS, Lasting
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.nodes.outside_load import Load
from nomadpy.models.nodes.overuse import MAX_LISTED, OTHERS, Overuse, key_of, total_of


class _Series:
    """One allocation's overuse, or that of all the small ones."""

    def __init__(self) -> None:
        self.samples = 0
        self._cpu = Lasting(WINDOWS.cpu, 0)
        self._memory = Lasting(WINDOWS.memory, 0)

    @property
    def value(self) -> Load:
        return Load(self._cpu.value, self._memory.value)

    def add(self, sample: Load, steps: Load) -> None:
        self.samples += 1
        self._cpu.add(sample.cpu, steps.cpu)
        self._memory.add(sample.memory, steps.memory)

    def raise_memory(self, memory_mb: int, step_mb: int) -> None:
        """Follow a rise without waiting for it to last."""
        if memory_mb >= self._memory.value + step_mb:
            self._memory = Lasting(WINDOWS.memory, memory_mb)
            self._memory.add(memory_mb, step_mb)


class OveruseTracker:
    """Turns samples of the allocations' usage into a report that rarely changes."""

    def __init__(self) -> None:
        self._series: dict[str, _Series] = {}
        self._others = _Series()

    def add(
        self, allocs: Iterable[Allocation], used: Mapping[str, Load], total: Load, *, is_early: bool
    ) -> None:
        """Take the usage by allocation ID. An early sample comes between the regular ones, while a task is new.

        A new service's memory counts immediately, because the next job may be placed within seconds.
        """
        steps = Load(
            *(
                max(1, whole * percent // 100)
                for whole, percent in zip(total, STEPS_PERCENT, strict=True)
            )
        )
        live = {alloc.id: alloc for alloc in allocs if alloc.id in used}
        self._series = {alloc_id: self._series.get(alloc_id) or _Series() for alloc_id in live}
        unlisted = []
        for alloc_id, series in self._series.items():
            alloc = live[alloc_id]
            sample = _above(used[alloc_id], held_load([alloc]))
            if series.samples < WINDOWS.memory and alloc.job and alloc.job.type == "service":
                series.raise_memory(sample.memory, steps.memory)
            if not is_early:
                series.add(sample, steps)
            unlisted.append(
                Load(
                    0 if series.value.cpu or sample.cpu >= steps.cpu else sample.cpu,
                    0 if series.value.memory or sample.memory >= steps.memory else sample.memory,
                )
            )
        if not is_early:
            self._others.add(total_of(unlisted), steps)

    def report(self) -> Overuse:
        """Return the entries that are not zero."""
        entries = [(key_of(alloc_id), series.value) for alloc_id, series in self._series.items()]
        entries.sort(key=lambda entry: (-entry[1].memory, -entry[1].cpu, entry[0]))
        others = total_of([self._others.value, *(load for _, load in entries[MAX_LISTED:])])
        return {key: load for key, load in (*entries[:MAX_LISTED], (OTHERS, others)) if any(load)}


def _above(used: Load, reserved: Load) -> Load:
    return Load(max(0, used.cpu - reserved.cpu), max(0, used.memory - reserved.memory))
