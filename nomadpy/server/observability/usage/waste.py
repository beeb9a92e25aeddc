"""Compare reserved with used resources, by job and namespace. Pure."""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from nomadpy.models.usage import ResourceWaste, SeriesKey, Waste

WASTE_METRICS = ("CPUReservedMHz", "CPUMHz", "MemoryReservedBytes", "MemoryBytes")
_MHZ_PER_GHZ = 1000
_GIB = 1 << 30


class Prices(NamedTuple):
    """Prices per GHz-hour and per GiB-hour, in any currency. None means not given."""

    cpu: float | None = None
    memory: float | None = None

    def of(self, ghz_hours: float, gib_hours: float) -> float | None:
        """Return the cost of these resources, or None if there is no price at all."""
        if self.cpu is None and self.memory is None:
            return None
        return ghz_hours * (self.cpu or 0.0) + gib_hours * (self.memory or 0.0)


def by_job(totals: Iterable[tuple[SeriesKey, Mapping[str, float]]], prices: Prices) -> list[Waste]:
    """Return a row per job, most waste first. `totals` holds WASTE_METRICS multiplied by hours."""
    return _ranked(
        _row(
            key.namespace,
            key.job_id,
            _resource(used["CPUReservedMHz"] / _MHZ_PER_GHZ, used["CPUMHz"] / _MHZ_PER_GHZ),
            _resource(used["MemoryReservedBytes"] / _GIB, used["MemoryBytes"] / _GIB),
            prices,
        )
        for key, used in totals
    )


def by_namespace(jobs: Sequence[Waste], prices: Prices) -> list[Waste]:
    """Return a row per namespace, most waste first."""
    grouped: dict[str, list[Waste]] = {}
    for job in jobs:
        grouped.setdefault(job.namespace, []).append(job)
    return _ranked(total(rows, prices, namespace) for namespace, rows in grouped.items())


def total(jobs: Sequence[Waste], prices: Prices, namespace: str = "") -> Waste:
    """Add up jobs. One that exceeds its reservation does not offset another's idle resources."""
    cpu, memory = _sum([job.cpu for job in jobs]), _sum([job.memory for job in jobs])
    return _row(namespace, "", cpu, memory, prices)


def _resource(reserved: float, used: float) -> ResourceWaste:
    return ResourceWaste(reserved=reserved, used=used, idle=max(0.0, reserved - used))


def _sum(parts: Sequence[ResourceWaste]) -> ResourceWaste:
    return ResourceWaste(
        reserved=sum(part.reserved for part in parts),
        used=sum(part.used for part in parts),
        idle=sum(part.idle for part in parts),
    )


def _row(
    namespace: str, job_id: str, cpu: ResourceWaste, memory: ResourceWaste, prices: Prices
) -> Waste:
    return Waste(
        namespace=namespace,
        job_id=job_id,
        cpu=cpu,
        memory=memory,
        cost=prices.of(cpu.reserved, memory.reserved),
        idle_cost=prices.of(cpu.idle, memory.idle),
    )


def _ranked(rows: Iterable[Waste]) -> list[Waste]:
    """Sort by idle cost. Without prices, a GHz counts as much as a GiB."""
    return sorted(
        rows,
        key=lambda row: (
            -(row.idle_cost or 0.0),
            -(row.cpu.idle + row.memory.idle),
            row.namespace,
            row.job_id,
        ),
    )
