"""Compute how much of a quota an allocation, variable, volume or task group uses.

An allocation counts its peak concurrent usage, as it does on its node. A task with reserved cores counts only under `cores`.
Devices and cores are summed over all tasks.
"""

from collections.abc import Iterable, Mapping

from nomadpy.models.allocations.exclusive_resources import WHOLE_DEVICE
from nomadpy.models.jobs.job import TaskGroup
from nomadpy.models.jobs.lifecycle import TaskLifecycle
from nomadpy.models.jobs.resources import AllocatedResources, Resources

Use = Mapping[str, int]

CPU = "cpu"
"""MHz."""
CORES = "cores"
MEMORY = "memory"
"""MiB, as is MEMORY_MAX."""
MEMORY_MAX = "memory_max"
UNLIMITED = "tasks without a memory limit"
ALLOCATIONS = "allocations"
DEVICE = "device "
"""Followed by vendor/type/model, or by the part of it that a job names. In thousandths of a device."""
VARIABLES = "variables"
"""Bytes of variables and KV entries. HOST_VOLUMES and CSI_VOLUMES are in bytes too."""
HOST_VOLUMES = "host volumes"
CSI_VOLUMES = "CSI volumes"
EXTERNAL_SERVICES = "external services"
HOST_NAMES = "host names"
KV_KEYS = "keys"
"""The number of KV entries, which no quota limits."""
PRESENT = "present"
"""Allocations that no client has reported as terminal, including stopping ones. No quota limits these."""

MEBIBYTE = 1 << 20

_Task = tuple[TaskLifecycle | None, dict[str, int]]


def allocated(resources: AllocatedResources | None) -> dict[str, int]:
    """Return the usage of an allocation with these resources."""
    tasks: list[_Task] = []
    total = {ALLOCATIONS: 1}
    lifecycles = (resources.task_lifecycles if resources is not None else None) or {}
    for name, task in ((resources.tasks if resources is not None else None) or {}).items():
        cores = len(task.cpu.reserved_cores or ())
        cpu = 0 if cores else task.cpu.cpu_shares
        tasks.append(
            (lifecycles.get(name), _memory(task.memory.memory_mb, task.memory.memory_max_mb, cpu))
        )
        _add(total, CORES, cores)
        _add(total, UNLIMITED, task.memory.memory_max_mb < 0)
        for device in task.devices or ():
            count = len(device.device_ids or ()) * (device.share or WHOLE_DEVICE)
            _add(total, f"{DEVICE}{device.vendor}/{device.type}/{device.name}", count)
    return total | _peak(tasks)


def asked(group: TaskGroup, *, oversubscribe: bool) -> dict[str, int]:
    """Return the usage of one new allocation of a group. oversubscribe: whether memory_max counts."""
    tasks: list[_Task] = []
    total = {ALLOCATIONS: 1}
    for task in group.tasks or ():
        requested = task.resources or Resources()
        memory_max_mb = requested.memory_max_mb if oversubscribe else 0
        cpu = 0 if requested.cores else requested.cpu
        tasks.append((task.lifecycle, _memory(requested.memory_mb, memory_max_mb, cpu)))
        _add(total, CORES, requested.cores)
        _add(total, UNLIMITED, memory_max_mb < 0)
        for device in requested.devices or ():
            count = 1 if device.count is None else device.count
            _add(total, f"{DEVICE}{device.name}", count * (device.share or WHOLE_DEVICE))
    return total | _peak(tasks)


def devices(use: Use, name: str) -> int:
    """Return the usage, in thousandths, of devices that match `name` (type, vendor/type or vendor/type/model).

    A request counts if it could be assigned a matching device.
    """
    requested = _parts(name)
    return sum(
        amount
        for key, amount in use.items()
        if key.startswith(DEVICE)
        and all(
            not wanted_part or not used_part or wanted_part == used_part
            for wanted_part, used_part in zip(
                requested, _parts(key.removeprefix(DEVICE)), strict=True
            )
        )
    )


def merged(uses: Iterable[Use]) -> dict[str, int]:
    """Sum several usages."""
    total: dict[str, int] = {}
    for use in uses:
        for name, amount in use.items():
            _add(total, name, amount)
    return total


def _parts(name: str) -> tuple[str, str, str]:
    """Split a device name into vendor, type and model. "" matches anything."""
    parts = name.split("/", 2)
    if len(parts) == 1:
        return "", parts[0], ""
    return parts[0], parts[1], parts[2] if len(parts) > 2 else ""


def _memory(memory_mb: int, memory_max_mb: int, cpu: int) -> dict[str, int]:
    return {CPU: cpu, MEMORY: memory_mb, MEMORY_MAX: max(memory_mb, memory_max_mb)}


def _add(total: dict[str, int], name: str, amount: int) -> None:
    if amount:
        total[name] = total.get(name, 0) + amount


def _peak(tasks: list[_Task]) -> dict[str, int]:
    """Return the peak usage. Prestart, main and poststop tasks never overlap, but sidecars run with all of them."""
    phases: dict[str, dict[str, int]] = {"before": {}, "main": {}, "after": {}}
    sidecars: dict[str, int] = {}
    for lifecycle, amounts in tasks:
        if lifecycle is None or lifecycle.hook == "poststart":
            phase = phases["main"]
        elif lifecycle.hook == "poststop":
            phase = phases["after"]
        else:
            phase = sidecars if lifecycle.sidecar else phases["before"]
        for name, amount in amounts.items():
            _add(phase, name, amount)
    peak = {
        name: max(phase.get(name, 0) for phase in phases.values()) + sidecars.get(name, 0)
        for name in (CPU, MEMORY, MEMORY_MAX)
    }
    return {name: amount for name, amount in peak.items() if amount}
