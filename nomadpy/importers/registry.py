"""The registry of import formats. To add one, write a module with `read` and `REASONS`, and add a row here."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

from nomadpy.importers import chronos, marathon
from nomadpy.importers.aurora import jobs as aurora
from nomadpy.importers.compose import services as compose
from nomadpy.importers.ecs import services as ecs
from nomadpy.importers.inputs import Inputs
from nomadpy.importers.jobs.stack import Stack, stack_of
from nomadpy.importers.kubernetes import workloads as kubernetes
from nomadpy.importers.model import Workload
from nomadpy.importers.report import Finding, findings
from nomadpy.runtime.errors import InvalidRequestError


class Format(NamedTuple):
    """An import format. reasons: why fields are not imported, by key. runs: what the files must contain."""

    read: Callable[[Inputs], list[Workload]]
    reasons: Mapping[str, str]
    runs: str


FORMATS = {
    "aurora": Format(aurora.read, aurora.REASONS, "job in the `jobs` list"),
    "chronos": Format(chronos.read, chronos.REASONS, "job"),
    "compose": Format(compose.read, compose.REASONS, "active service under `services`"),
    "ecs": Format(ecs.read, ecs.REASONS, "task definition"),
    "kubernetes": Format(kubernetes.read, kubernetes.REASONS, "Deployment or other pod workload"),
    "marathon": Format(marathon.read, marathon.REASONS, "app"),
}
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
