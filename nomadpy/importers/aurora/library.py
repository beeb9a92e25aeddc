"""The built-in names available to an Aurora file."""

from __future__ import annotations

from typing import Any

from nomadpy.importers.aurora.values import Budget, Struct

_KINDS = """Job Task Process Resources Constraint UpdateConfig HealthCheckConfig HealthCheckerConfig HttpHealthChecker
ShellHealthChecker Announcer Container Docker Mesos DockerImage AppcImage Parameter Volume Metadata Logger RotatePolicy
LifecycleConfig HttpLifecycleConfig PartitionPolicy PercentageSlaPolicy CountSlaPolicy CoordinatorSlaPolicy ExecutorConfig
BatchUpdateStrategy QueueUpdateStrategy VariableBatchUpdateStrategy SequentialTask Struct""".split()


def library(budget: Budget) -> dict[str, Any]:
    """Aurora's objects and units, the types of its schemas, and a few functions of Python."""

    def numbers(*bounds: int) -> list[int]:
        budget.spend(len(range(*bounds)))
        return list(range(*bounds))

    return {
        **{kind: Struct(kind) for kind in _KINDS},
        **{unit: 1024**power for power, unit in enumerate(("BYTES", "KB", "MB", "GB", "TB"))},
        **dict.fromkeys(("String", "Integer", "Float", "Boolean")),
        **dict.fromkeys(("Required", "List", "Map"), lambda *_: None),
        "Default": lambda _, value: value,
        "Service": Struct("Job", {"service": True}),
        "SimpleTask": _simple_task,
        "order": _order,
        "range": numbers,
        "xrange": numbers,
        "str": budget.text,
        "int": lambda value: int(value),
        "float": lambda value: float(value),
        "dict": lambda *given, **named: dict(*given, **named),
        "list": lambda items: list(items),
        "enumerate": lambda items: list(enumerate(items)),
        "len": len,
        "min": min,
        "max": max,
        "sorted": sorted,
    }


def _order(*processes: Any) -> list[Struct]:
    names = [one.fields["name"] if isinstance(one, Struct) else one for one in processes]
    return [Struct("Constraint", {"order": names})]


def _simple_task(name: str, command: str) -> Struct:
    process = Struct("Process", {"name": name, "cmdline": command})
    resources = Struct("Resources", {"cpu": 1, "ram": 1024**3, "disk": 1024**3})
    return Struct("Task", {"name": name, "processes": [process], "resources": resources})
