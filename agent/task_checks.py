"""Check a task's driver options and artifact sources with the code that will read them on a node."""

import functools
import importlib
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from nomadpy.agent.drivers.config_schema import decode, problems
from nomadpy.jobspec.findings.blocks import Block
from nomadpy.jobspec.parsing.suggestions import likely_key

SCHEMAS = {
    "docker": ("nomadpy.agent.drivers.docker.policy", "DockerTaskConfig"),
    "exec": ("nomadpy.agent.drivers.exec_config", "ExecTaskConfig"),
    "java": ("nomadpy.agent.drivers.java.config", "JavaTaskConfig"),
    "mock_driver": ("nomadpy.agent.drivers.mock", "MockTaskConfig"),
    "podman": ("nomadpy.agent.drivers.podman.config", "PodmanTaskConfig"),
    "qemu": ("nomadpy.agent.drivers.qemu.config", "QemuTaskConfig"),
    "raw_exec": ("nomadpy.agent.drivers.raw_exec_config", "RawExecTaskConfig"),
}
"""Module and class by driver. A module is loaded only for a job that uses its driver."""
_REPLACEABLE = ("java", "podman", "qemu")
_MAX_KEYS = 200


@functools.lru_cache(maxsize=64)
def schema_of(driver: str) -> type[msgspec.Struct] | None:
    """The struct of a driver's Config; None for a driver that is not built in."""
    if driver not in SCHEMAS or (driver in _REPLACEABLE and driver in _third_party_drivers()):
        return None
    module, name = SCHEMAS[driver]
    schema: type[msgspec.Struct] = getattr(importlib.import_module(module), name)
    return schema


@functools.cache
def _third_party_drivers() -> set[str]:
    """The names of the drivers that installed packages provide, which have their own options."""
    from importlib import metadata

    from nomadpy.agent.drivers.third_party import GROUP

    return metadata.entry_points(group=GROUP).names


def check_block(block: Block) -> Iterator[str]:
    """A `BlockCheck` for tasks and artifacts."""
    if block.kind == "task":
        yield from config_problems(block.text("Driver"), block.fields.get("Config") or {})
    elif block.kind == "artifact":
        yield from _source_problems(block.text("GetterSource"))


def config_problems(driver: str, config: Mapping[str, Any]) -> Iterator[str]:
    """Why the driver will reject a config. The type of a value with a `${...}` is known only on the node."""
    schema = schema_of(driver)
    if schema is None:
        return
    known = schema.__struct_encode_fields__
    for key in [key for key in config if key not in known and "${" not in key][:_MAX_KEYS]:
        close = likely_key(key[:64], known)
        fix = f'did you mean "{close}"?' if close else "remove it"
        if key == "image" and driver in ("exec", "raw_exec"):
            fix = 'to run a container image, set driver = "docker"'
        yield f"config: unknown key {key[:64]!r} for driver {driver}; {fix}"
    for problem in problems({key: value for key, value in config.items() if key in known}, schema):
        value = config.get(problem.partition(":")[0])
        if "unknown field" in problem or "${" not in str(value):
            yield f"config: {problem}"
    if driver in ("podman", "qemu") and not problems(dict(config), schema):
        yield from (
            f"config: {error}" for error in _value_problems(driver, config) if "${" not in error
        )


def _value_problems(driver: str, config: Mapping[str, Any]) -> list[str]:
    """What every node rejects, including the options that only Nomad supports."""
    if driver == "podman":
        from nomadpy.agent.drivers.podman import translation

        return translation.config_errors(dict(config))
    from nomadpy.agent.drivers.qemu import command_line
    from nomadpy.agent.drivers.qemu.config import QemuPolicy, QemuTaskConfig

    return command_line.config_errors(decode(dict(config), QemuTaskConfig), QemuPolicy())


def _source_problems(source: str) -> Iterator[str]:
    from nomadpy.agent.artifact.settings import ArtifactError
    from nomadpy.agent.artifact.source import parse

    if source and "${" not in source.partition("/")[0]:
        try:
            parse(source, {})
        except ArtifactError as error:
            yield f"source cannot be fetched: {error}"
