"""The built-in names available to an Aurora file."""

import itertools
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from nomadpy.importers.aurora.values import Budget, Functions, Struct

MAX_MERGED = 100
_KINDS = """Job Task Process Resources Constraint UpdateConfig HealthCheckConfig HealthCheckerConfig HttpHealthChecker
ShellHealthChecker Announcer Container Docker Mesos DockerImage AppcImage Parameter Volume Metadata Logger RotatePolicy
LifecycleConfig HttpLifecycleConfig PartitionPolicy PercentageSlaPolicy CountSlaPolicy CoordinatorSlaPolicy ExecutorConfig
BatchUpdateStrategy QueueUpdateStrategy VariableBatchUpdateStrategy SequentialTask Struct""".split()


def library(budget: Budget, environment: Mapping[str, str] = frozendict()) -> dict[str, Any]:
    """Return Aurora's objects, units and schema types, plus a few Python built-ins."""

    def numbers(*bounds: int) -> list[int]:
        budget.spend(len(range(*bounds)))
        return list(range(*bounds))

    def user() -> str:
        if not (name := environment.get("LOGNAME") or environment.get("USER")):
            raise ValueError("getpass.getuser() needs the USER environment variable")
        return name

    return {
        "getpass": Functions(getuser=user),
        **{kind: Struct(kind) for kind in _KINDS},
        **{unit: 1024**power for power, unit in enumerate(("BYTES", "KB", "MB", "GB", "TB"))},
        **dict.fromkeys(("String", "Integer", "Float", "Boolean")),
        **dict.fromkeys(("Required", "List", "Map"), lambda *_: None),
        "Default": lambda _, value: value,
        "Service": Struct("Job", {"service": True}),
        "SimpleTask": _simple_task,
        "order": _order,
        "Mode": lambda mode: mode,
        "Tasks": Functions(concat=_concat, combine=_combine, simple=_simple_task),
        "range": numbers,
        "xrange": numbers,
        "str": budget.text,
        "int": lambda value: int(value),
        "float": lambda value: float(value),
        "dict": lambda *args, **kwargs: dict(*args, **kwargs),
        "list": lambda items: list(items),
        "enumerate": lambda items: list(enumerate(items)),
        "len": len,
        "min": min,
        "max": max,
        "sorted": sorted,
    }


def _order(*processes: Any) -> list[Struct]:
    names = [
        process.fields["name"] if isinstance(process, Struct) else process for process in processes
    ]
    return [Struct("Constraint", {"order": names})]


def _combine(*tasks: Struct, **fields: Any) -> Struct:
    """Return one task in which all the tasks run in parallel."""
    return _merge(tasks, [], sum, fields)


def _concat(*tasks: Struct, **fields: Any) -> Struct:
    """Return one task in which each task's processes wait for those of the previous one."""
    order = [
        constraint
        for before, after in itertools.pairwise(tasks)
        for pair in itertools.product(_processes(before), _processes(after))
        for constraint in _order(*pair)
    ]
    return _merge(tasks, order, max, fields)


def _processes(task: Any) -> list[Struct]:
    processes = task.fields.get("processes", []) if isinstance(task, Struct) else None
    if not isinstance(processes, list) or not all(
        isinstance(process, Struct) for process in processes
    ):
        raise TypeError("Tasks.concat and Tasks.combine take tasks with a list of processes")
    if len(processes) > MAX_MERGED:
        raise ValueError(f"a merged task can have at most {MAX_MERGED} processes")
    return [replace(process, scopes=(*process.scopes, *task.scopes)) for process in processes]


def _merge(
    tasks: Sequence[Struct],
    order: list[Struct],
    total: Callable[[Iterable[Any]], Any],
    fields: dict[str, Any],
) -> Struct:
    processes = [process for task in tasks for process in _processes(task)]
    for task in tasks:
        order += task.fields.get("constraints", [])
        order += _order(*_processes(task)) if task.kind == "SequentialTask" else []
    sizes = [
        declared.fields
        for task in tasks
        if isinstance(declared := task.fields.get("resources"), Struct)
    ]
    names = sorted({name for size in sizes for name in size})
    resources = {name: total(size.get(name, 0) for size in sizes) for name in names}
    merged = {
        "processes": processes,
        "constraints": order,
        "resources": Struct("Resources", resources),
    }
    return Struct("Task", {**tasks[-1].fields, **merged, **fields})


def _simple_task(name: str, command: str) -> Struct:
    process = Struct("Process", {"name": name, "cmdline": command})
    resources = Struct("Resources", {"cpu": 1, "ram": 1024**3, "disk": 1024**3})
    return Struct("Task", {"name": name, "processes": [process], "resources": resources})
