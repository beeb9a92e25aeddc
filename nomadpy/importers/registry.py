"""The registry of import formats. To add one, write a module with `read` and `REASONS`, and add a row here."""

from __future__ import annotations

import importlib
from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from nomadpy.importers.inputs import Inputs
from nomadpy.importers.jobs.stack import Stack, stack_of
from nomadpy.importers.model import Workload
from nomadpy.importers.report import Finding, findings
from nomadpy.runtime.errors import InvalidRequestError


class Format(NamedTuple):
    """An import format. reasons: why fields are not imported, by key. runs: what the files must contain."""

    read: Callable[[Inputs], list[Workload]]
    reasons: Mapping[str, str]
    runs: str


_MODULES = {
    "aurora": ("nomadpy.importers.aurora.jobs", "job in the `jobs` list"),
    "chronos": ("nomadpy.importers.chronos", "job"),
    "compose": ("nomadpy.importers.compose.services", "active service under `services`"),
    "ecs": ("nomadpy.importers.ecs.services", "task definition"),
    "kubernetes": ("nomadpy.importers.kubernetes.workloads", "Deployment or other pod workload"),
    "marathon": ("nomadpy.importers.marathon", "app"),
}


class _Formats(Mapping[str, Format]):
    """Imports a format when it is first used, because `up` needs only one."""

    def __getitem__(self, name: str) -> Format:
        path, runs = _MODULES[name]
        module = importlib.import_module(path)
        return Format(module.read, module.REASONS, runs)

    def __iter__(self) -> Iterator[str]:
        return iter(_MODULES)

    def __len__(self) -> int:
        return len(_MODULES)


FORMATS = _Formats()
ALIASES = {"k8s": "kubernetes", "swarm": "compose"}


def convert(name: str, inputs: Inputs) -> tuple[Stack, list[Finding]]:
    """Convert files to jobs, and return them with the report. Raises InvalidRequestError."""
    chosen = FORMATS.get(ALIASES.get(name.lower(), name.lower()))
    if chosen is None:
        raise InvalidRequestError(f'unknown format "{name}"; use one of {", ".join(FORMATS)}')
    workloads = chosen.read(inputs)
    if not workloads:
        raise InvalidRequestError(f"{', '.join(inputs.paths)}: found no {chosen.runs}")
    for workload in workloads:
        workload.namespace = workload.namespace or inputs.namespace or "default"
    stack = stack_of(inputs.stack_name(workloads[0].id), workloads)
    return stack, findings(inputs.reported, chosen.reasons)
