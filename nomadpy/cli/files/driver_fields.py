"""The fields that each driver accepts in a task's Config, for checks of job files."""

from __future__ import annotations

from typing import Any

import msgspec

_MODULES = {
    "docker": ("nomadpy.agent.drivers.docker.policy", "DockerTaskConfig"),
    "exec": ("nomadpy.agent.drivers.exec_config", "ExecTaskConfig"),
    "mock_driver": ("nomadpy.agent.drivers.mock", "MockTaskConfig"),
    "raw_exec": ("nomadpy.agent.drivers.raw_exec_config", "RawExecTaskConfig"),
}


def schema_of(driver: str) -> type[msgspec.Struct] | None:
    """The struct of a driver's Config; None for one that is not part of this version."""
    import importlib  # a driver's module is loaded only for a job that names it

    if driver not in _MODULES:
        return None
    module, name = _MODULES[driver]
    schema: type[msgspec.Struct] = getattr(importlib.import_module(module), name)
    return schema


def config_faults(job: dict[str, Any]) -> list[str]:
    """Why tasks of a job (in wire case) could not start, by their Config alone.

    What a node fills in (`${...}`) is not judged.
    """
    from nomadpy.agent.drivers.config_schema import faults

    found: list[str] = []
    for group in job.get("TaskGroups") or []:
        for task in group.get("Tasks") or []:
            schema = schema_of(str(task.get("Driver") or ""))
            config = task.get("Config")
            if schema is None or not config or "${" in str(config):
                continue
            found += [
                f'Task "{task.get("Name", "")}": Config: {fault}'
                for fault in faults(config, schema)
            ]
    return found
