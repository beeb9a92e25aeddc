"""Generate job files from workloads, and validate each one the way `job run` and the servers would."""

from collections.abc import Sequence
from graphlib import CycleError, TopologicalSorter
from typing import Any, NamedTuple

from nomadpy.hcl.diagnostics import HclError, NamedText
from nomadpy.importers.collisions import check_names
from nomadpy.importers.jobs.csi_volumes import NeededVolume, csi_volumes
from nomadpy.importers.jobs.groups import group_block
from nomadpy.importers.jobs.hcl_text import Block, duration
from nomadpy.importers.jobs.names import Route, names_for, routes_of
from nomadpy.importers.jobs.tasks import Variables
from nomadpy.importers.jobs.volumes import VolumeSet, volume_sets
from nomadpy.importers.model import Workload
from nomadpy.importers.stack_storage import StackStorage
from nomadpy.jobspec.canonical.canonicalize import canonicalize
from nomadpy.jobspec.hcl.job import parse_job
from nomadpy.jobspec.parsing.decode import decode
from nomadpy.jobspec.validation.job import check
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.preview import PREVIEW_DISK_PLUGIN, is_preview
from nomadpy.models.jobs.run import RunPolicy
from nomadpy.models.jobs.stack_meta import FRESH_CONTAINERS_KEY, JOB_FILE_KEY, STACK_KEY
from nomadpy.runtime.errors import InvalidRequestError, NomadError
from nomadpy.runtime.units import SECOND

__all__ = [
    "JOB_FILE_KEY",
    "MAX_JOBS",
    "MAX_VARIABLE_BYTES",
    "NO_MANUAL_RUNS_KEY",
    "PRE_START_KEY",
    "STACK_KEY",
    "TEMPLATE_HASH_KEY",
    "JobText",
    "Stack",
    "stack_of",
]

NETWORK_KEY = "nomadpy_network"
"""The job meta key that marks a Kubernetes or Swarm stack as using the cluster network."""
PRE_START_KEY = "nomadpy_pre_start"
"""The group meta key that marks a Compose `pre_start` step. Its value changes when the step's service is recreated."""
NO_MANUAL_RUNS_KEY = "nomadpy_no_manual_runs"
"""The group meta key that marks a Compose job which `run` must reject."""
TEMPLATE_HASH_KEY = "nomadpy_template_hash"
"""The group meta key that changes with a Kubernetes pod template."""
MAX_JOBS = 500
MAX_VARIABLE_BYTES = 64 * 1024


class JobText(NamedTuple):
    """A generated job. text: the job file. job: the same job in API form."""

    id: str
    namespace: str
    text: str
    job: dict[str, Any]
    submission: dict[str, Any] | None = None
    """What to store as its source, if it is the user's own job file."""


class Stack(NamedTuple):
    """Everything an import generates. `jobs` is in dependency order."""

    name: str
    jobs: list[JobText]
    variables: list[Variables]
    volumes: list[VolumeSet]
    csi_volumes: Sequence[NeededVolume] = ()
    storage: StackStorage | None = None
    """The storage decisions, if it was converted for a live cluster."""


def stack_of(name: str, workloads: list[Workload], *, is_formatted: bool = True) -> Stack:
    """Raises InvalidRequestError if a workload cannot be converted to a job."""
    if len(workloads) > MAX_JOBS:
        raise InvalidRequestError(
            f"an import can create at most {MAX_JOBS} jobs; import the files in smaller batches"
        )
    _check_published(workloads)
    routes = routes_of(workloads)
    volumes = [needed._replace(is_disposable=is_preview(name)) for needed in volume_sets(workloads)]
    if any(workload.needs_preview_disks for workload in workloads):
        volumes = [needed._replace(plugin_id=PREVIEW_DISK_PLUGIN) for needed in volumes]
    stack = Stack(name, [], [], volumes, csi_volumes(workloads))
    ordered = _ordered(workloads)
    check_names(workloads)
    for workload in ordered:
        _adapt(workload)
        try:
            text = _job_block(workload, routes, stack).text(is_formatted=is_formatted)
            job = parse_job(NamedText(f"{workload.id}.hcl", text), {})
            check(canonicalize(decode(job, Job)))
        except HclError as cause:
            # The remaining lines quote the job, whose environment may contain a password.
            first = cause.message.partition("\n")[0]
            raise workload.origin.error(f"cannot be converted to a job: {first}") from cause
        except NomadError as cause:
            raise workload.origin.error(
                f"cannot be converted to a job: {cause.message.strip()}"
            ) from cause
        stack.jobs.append(JobText(workload.id, workload.namespace, text, job))
    return stack


def _ordered(workloads: list[Workload]) -> list[Workload]:
    known: dict[tuple[str, str], Workload] = {}
    order: TopologicalSorter[tuple[str, str]] = TopologicalSorter()
    for workload in workloads:
        first = known.setdefault((workload.namespace, workload.id), workload)
        if first is not workload:
            raise workload.origin.error(
                f'and {first.origin.place} both become job "{workload.id}"; rename one'
            )
        waits = [
            (workload.namespace, wait.job) for group in workload.groups for wait in group.waits
        ]
        order.add((workload.namespace, workload.id), *waits)
    try:
        return [known[key] for key in order.static_order() if key in known]
    except CycleError as cause:
        cycle = cause.args[1]
        path = " -> ".join(job for _, job in reversed(cycle))
        raise known[cycle[0]].origin.error(f"depends on itself: {path}") from cause


def _check_published(workloads: list[Workload]) -> None:
    holders: dict[tuple[int, bool], tuple[str, str]] = {}
    for job in workloads:
        for endpoint in (
            endpoint for group in job.groups for endpoint in group.endpoints if endpoint.published
        ):
            holder = holders.setdefault(
                (endpoint.published, endpoint.udp), (job.namespace, endpoint.service)
            )
            if holder != (job.namespace, endpoint.service):
                raise job.origin.error(
                    f'publishes port {endpoint.published}, which "{holder[1]}" also publishes; '
                    "every node listens on a published port, so choose a different one"
                )


def _adapt(workload: Workload) -> None:
    """Report settings that a job cannot express."""
    for group in workload.groups:
        if workload.type == "system" and (
            group.spreads or any(rule.weight for rule in group.rules)
        ):
            group.spreads, group.rules = [], [rule for rule in group.rules if not rule.weight]
            workload.origin.differs(
                "the job runs on every node, so placement preferences are omitted"
            )


def _job_block(workload: Workload, routes: list[Route], stack: Stack) -> Block:
    block = Block(
        "job",
        workload.id,
        type=workload.type,
        namespace="" if workload.namespace == "default" else workload.namespace,
        priority=workload.priority or None,
        meta={STACK_KEY: stack.name}
        | ({NETWORK_KEY: "cluster"} if workload.in_cluster_network else {})
        | ({FRESH_CONTAINERS_KEY: "true"} if workload.restarts_in_new_containers else {}),
    )
    if schedule := workload.schedule:
        block.add(
            "periodic",
            crons=[schedule.spec, *schedule.more_specs],
            time_zone=schedule.zone,
            prohibit_overlap=not (schedule.overlap or schedule.queues) or None,
            max_running=1 if schedule.queues else None,
            enabled=None if schedule.enabled else False,
        )
    if dispatch := workload.dispatch:
        block.attributes["meta"] |= dispatch.defaults
        block.add(
            "parameterized",
            payload="forbidden",
            meta_required=dispatch.required,
            meta_optional=list(dispatch.defaults),
            max_running=dispatch.max_running or None,
        )
    if workload.run_policy != RunPolicy():
        block.blocks.append(_runs_block(workload.run_policy))
    if policy := workload.policy:
        rules = block.add(
            "network_policy", isolate=policy.isolate or None, allow_from=sorted(policy.allow_from)
        )
        if policy.egress is not None:
            rules.add("egress", allow=list(policy.egress))
    for group in workload.groups:
        variables = Variables(workload.namespace, workload.id, group.name)
        names = names_for(group, workload.namespace, routes)
        block.blocks.append(group_block(group, workload, names, variables))
        if sum(len((k + v).encode()) for k, v in variables.imported.items()) > MAX_VARIABLE_BYTES:
            raise InvalidRequestError("its secrets exceed the 64 KiB size limit for a variable")
        stack.variables.append(variables)
    return block


def _runs_block(policy: RunPolicy) -> Block:
    block = Block(
        "runs",
        max_count=policy.max_count or None,
        max_time_limit=duration(policy.max_time_limit / SECOND) if policy.max_time_limit else None,
        max_retries=policy.max_retries or None,
        max_priority=policy.max_priority or None,
        max_cpu=policy.max_cpu or None,
        max_memory=policy.max_memory_mb or None,
        max_queued=policy.max_queued or None,
        max_rate=policy.max_rate or None,
        retention=duration(policy.retention / SECOND) if policy.retention else None,
        notify=policy.notify,
        callers=policy.callers,
    )
    if workers := policy.workers:
        block.add(
            "workers",
            min=workers.min or None,
            max=workers.max,
            concurrency=workers.concurrency or None,
            port=workers.port or None,
            path=workers.path,
            idle_timeout=duration(workers.idle_timeout / SECOND) if workers.idle_timeout else None,
            start_timeout=duration(workers.start_timeout / SECOND)
            if workers.start_timeout
            else None,
            batch_size=workers.batch_size or None,
            batch_wait=duration(workers.batch_wait / SECOND) if workers.batch_wait else None,
            max_runs=workers.max_runs or None,
        )
    return block
