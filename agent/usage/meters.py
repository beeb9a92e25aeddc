"""Turn counter readings into totals that can be added across time, tasks and nodes. Pure.

Durations come from the monotonic clock, so a jump of the wall clock cannot distort a rate.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

import msgspec

from nomadpy.agent.proxy.stats import RouteCounts, ServiceFigures

KIB = 1024


class Source(NamedTuple):
    """What is measured. `kind` is task, node or service. `parent_id` is a child job's parent."""

    kind: str
    namespace: str = ""
    job_id: str = ""
    parent_id: str = ""
    task_group: str = ""
    name: str = ""
    alloc_id: str = ""


NODE = Source("node")


class Totals(msgspec.Struct, gc=False):
    """What one source accumulated in one interval. The field names are the store's columns.

    CPU is in MHz-milliseconds and memory in KiB-milliseconds. `task_ms` is how long tasks held a
    reservation. `observed_ms` is how long the client was sampling, and is set only for the node.
    `ingress_latency_ms` is the sum over all requests. New fields go at the end.
    """

    observed_ms: int = 0
    task_ms: int = 0
    cpu: int = 0
    cpu_reserved: int = 0
    memory: int = 0
    memory_reserved: int = 0
    memory_peak_kib: int = 0
    restarts: int = 0
    oom_kills: int = 0
    connections: int = 0
    requests: int = 0
    failures: int = 0
    bytes_in: int = 0
    bytes_out: int = 0
    ingress_requests: int = 0
    ingress_errors: int = 0
    ingress_latency_ms: int = 0


class Meter:
    """Integrates the usage of one task or host.

    Between readings, and for drivers that report rates, `cpu_mhz` and `memory_kib` are assumed to
    continue.
    """

    __slots__ = (
        "_at_s",
        "_core_mhz",
        "_cpu_ns",
        "_reserved_kib",
        "_reserved_mhz",
        "cpu_mhz",
        "memory_kib",
        "totals",
    )

    def __init__(
        self, now_s: float, core_mhz: float, reserved_mhz: int = 0, reserved_mb: int = 0
    ) -> None:
        self._at_s = now_s
        self._core_mhz = core_mhz
        self._reserved_mhz = reserved_mhz
        self._reserved_kib = reserved_mb * KIB
        self._cpu_ns: int | None = None
        self.cpu_mhz = 0.0
        self.memory_kib = 0
        self.totals = Totals()

    @property
    def exceeds_memory(self) -> bool:
        """Whether it uses more memory than it reserves."""
        return self.memory_kib > self._reserved_kib

    def reserve(self, reserved_mhz: int, reserved_mb: int) -> None:
        """Change the reservation, starting with the current interval."""
        self._reserved_mhz, self._reserved_kib = reserved_mhz, reserved_mb * KIB

    def reset(self, cpu_ns: int | None) -> None:
        """Follow a new CPU counter from this value. With None, its first reading is the baseline."""
        self._cpu_ns, self.cpu_mhz, self.memory_kib = cpu_ns, 0.0, 0

    def advance(self, now_s: float, cpu_ns: int | None = None) -> None:
        """Account for the time since the last call. `cpu_ns` is the CPU counter, if it was read."""
        # Rounding the times instead of their difference keeps all meters' durations equal.
        elapsed_ms = max(0, int(now_s * 1000) - int(self._at_s * 1000))
        self._at_s = max(now_s, self._at_s)
        if cpu_ns is None or self._cpu_ns is None:
            used = self.cpu_mhz * elapsed_ms
        else:
            # A counter that was reset loses one interval, instead of producing a spike.
            used = max(0, cpu_ns - self._cpu_ns) / 1e6 * self._core_mhz
            self.cpu_mhz = used / elapsed_ms if elapsed_ms else self.cpu_mhz
        self._cpu_ns = cpu_ns
        totals = self.totals
        totals.task_ms += elapsed_ms
        totals.cpu += round(used)
        totals.cpu_reserved += self._reserved_mhz * elapsed_ms
        totals.memory += self.memory_kib * elapsed_ms
        totals.memory_reserved += self._reserved_kib * elapsed_ms
        if self.memory_kib > totals.memory_peak_kib:
            totals.memory_peak_kib = self.memory_kib

    def take(self) -> Totals:
        """Return the totals since the last call."""
        totals, self.totals = self.totals, Totals()
        return totals


def node_totals(host: Totals, tasks: list[Totals]) -> Totals:
    """Combine the host's CPU and memory with its tasks' reservations, restarts and OOM kills."""
    return msgspec.structs.replace(
        host,
        observed_ms=host.task_ms,
        task_ms=sum(task.task_ms for task in tasks),
        cpu_reserved=sum(task.cpu_reserved for task in tasks),
        memory_reserved=sum(task.memory_reserved for task in tasks),
        restarts=sum(task.restarts for task in tasks),
        oom_kills=sum(task.oom_kills for task in tasks),
    )


class TrafficMeter:
    """Accumulates the traffic of the service proxy and ingress."""

    def __init__(self) -> None:
        self._last: dict[tuple[str, str], tuple[int, ...]] | None = None
        self._increases: dict[tuple[str, str], list[int]] = {}
        self._ingress: list[tuple[Source, Totals]] = []

    def update(self, services: Iterable[ServiceFigures]) -> None:
        """Record the proxy's counters. The first call is a baseline, because the proxy outlives agents."""
        current: dict[tuple[str, str], tuple[int, ...]] = {
            (stats.namespace, stats.name): (
                stats.connections,
                stats.requests,
                stats.failures + stats.refused,
                stats.bytes_in,
                stats.bytes_out,
            )
            for stats in services
        }
        last, self._last = self._last, current
        if last is None:
            return
        for key, counts in current.items():
            before = last.get(key)
            if counts == before or not any(counts):
                continue
            if before is None or any(new < old for new, old in zip(counts, before, strict=True)):
                # The service is new, or the proxy restarted.
                before = (0,) * len(counts)
            increases = self._increases.setdefault(key, [0] * len(counts))
            for index, (new, old) in enumerate(zip(counts, before, strict=True)):
                increases[index] += new - old

    def add_ingress(self, services: Iterable[RouteCounts]) -> None:
        """Record HAProxy's counts since the last call."""
        self._ingress += (
            (
                Source("service", counts.namespace, name=counts.service),
                Totals(
                    bytes_in=counts.bytes_in,
                    bytes_out=counts.bytes_out,
                    ingress_requests=counts.requests,
                    ingress_errors=counts.errors,
                    ingress_latency_ms=counts.latency_ms,
                ),
            )
            for counts in services
            if counts.requests
        )

    def take(self) -> Iterator[tuple[Source, Totals]]:
        """Yield the services that had traffic since the last call. The store adds up repeated ones."""
        ingress, self._ingress = self._ingress, []
        yield from ingress
        increases, self._increases = self._increases, {}
        for (namespace, name), counts in increases.items():
            connections, requests, failures, bytes_in, bytes_out = counts
            yield (
                Source("service", namespace, name=name),
                Totals(
                    connections=connections,
                    requests=requests,
                    failures=failures,
                    bytes_in=bytes_in,
                    bytes_out=bytes_out,
                ),
            )
