"""The registry of import formats. To add one, write a module with `read`, `REASONS` and `HARMLESS`, and add a row here."""

import importlib
from collections import UserDict
from collections.abc import Callable, Mapping
from typing import NamedTuple

from nomadpy.importers.inputs import Inputs
from nomadpy.importers.jobs.stack import Stack, stack_of
from nomadpy.importers.model import Workload
from nomadpy.importers.report import Finding, accepting, findings, omit_harmless
from nomadpy.runtime.errors import InvalidRequestError


class Format(NamedTuple):
    """An import format. reasons: why fields are not imported, by key. runs: what the files must contain."""

    read: Callable[[Inputs], list[Workload]]
    reasons: Mapping[str, str]
    runs: str
    harmless: Mapping[str, str] = {}
    """The fields that can be left out without stopping a deployment; see `omit_harmless`."""


class _Formats(UserDict[str, Format | tuple[str, str]]):
    """A row may give a module's name and `runs`. The module is imported on first use, because `up` needs only one."""

    def __getitem__(self, name: str) -> Format:
        if isinstance(row := self.data[name], Format):
            return row
        module = importlib.import_module(f"nomadpy.importers.{row[0]}")
        return Format(module.read, module.REASONS, row[1], module.HARMLESS)


FORMATS = _Formats(
    aurora=("aurora.jobs", "job in the `jobs` list"),
    chronos=("chronos", "job"),
    compose=("compose.services", "active service under `services`"),
    ecs=("ecs.services", "task definition"),
    kubernetes=("kubernetes.workloads", "Deployment or other pod workload"),
    marathon=("marathon", "app"),
)
ALIASES = {"k8s": "kubernetes", "swarm": "compose"}


def convert(name: str, inputs: Inputs) -> tuple[Stack, list[Finding]]:
    """Convert files to jobs, and return them with the report. Raises InvalidRequestError."""
    if (key := ALIASES.get(name.lower(), name.lower())) not in FORMATS:
        raise InvalidRequestError(f'unknown format "{name}"; use one of {", ".join(FORMATS)}')
    chosen = FORMATS[key]
    workloads = chosen.read(inputs)
    if not workloads:
        raise InvalidRequestError(f"{', '.join(inputs.paths)}: found no {chosen.runs}")
    for workload in workloads:
        workload.namespace = workload.namespace or inputs.namespace or "default"
        workload.restarts_in_new_containers = key != "compose"
    stack = stack_of(
        inputs.stack_name(workloads[0].id), workloads, is_formatted=inputs.formats_jobs
    )
    omit_harmless(inputs.reported, chosen.harmless)
    return stack, accepting(findings(inputs.reported, chosen.reasons), inputs.accepted)
