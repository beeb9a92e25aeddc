"""Match the platforms of pushed images with the CPUs of nodes. Pure."""

from collections import Counter, defaultdict
from collections.abc import Iterator

from msgspec.structs import replace

from nomadpy.feature_state.images import IMAGES
from nomadpy.models.images import (
    ARCHITECTURE_TARGET,
    PLATFORM_PATTERN,
    architecture_constraints,
    parse_reference,
    runs_on,
)
from nomadpy.models.jobs.constraint import Constraint
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.nodes.node import ALL_POOL, DEFAULT_POOL
from nomadpy.server.workloads.job_admission.namespace_rules import allows
from nomadpy.state.reads import Reads


def pool_architectures(reads: Reads, namespace: str) -> dict[str, list[str]]:
    """See `ImageTarget.architectures`. Only the pools that the namespace may use are included."""
    row = reads.namespace(namespace)
    rules = row.node_pool_configuration if row else None
    pools = defaultdict[str, Counter[str]](Counter)
    for node in reads.nodes():
        drivers, cpu = node.drivers or {}, (node.attributes or {}).get("cpu.arch")
        if cpu and any(name in drivers and drivers[name].detected for name in ("docker", "podman")):
            for pool in (node.node_pool or DEFAULT_POOL, ALL_POOL):
                if rules is None or allows(rules, pool):
                    pools[pool][cpu] += node.status == "ready"
    pools[""] = pools.get((rules.default if rules else "") or DEFAULT_POOL, Counter())
    return {
        pool: [cpu for _, cpu in sorted((-count, cpu) for cpu, count in counts.items())]
        for pool, counts in pools.items()
    }


def with_platform_constraints(reads: Reads, job: Job) -> tuple[Job, list[str]]:
    """Keep each group on the nodes that can run its pushed images. Also returns a warning for each that none can run."""
    groups, warnings = job.task_groups or [], []
    for position, group in enumerate(groups):
        if not group.constraints:
            continue  # A group with a pushed image already requires nodes that can load it.
        # A job that was read from the API has the constraints of its previous images.
        rules = [
            rule for rule in group.constraints if not rule.r_target.startswith(PLATFORM_PATTERN)
        ]
        for name, cpus in _image_architectures(reads, job, group):
            pattern = f"{PLATFORM_PATTERN}{'|'.join(cpus)})$"
            rule = Constraint(l_target=ARCHITECTURE_TARGET, operand="regexp", r_target=pattern)
            if rule not in rules:
                rules.append(rule)
            present = pool_architectures(reads, job.namespace).get(job.node_pool)
            if present and set(present).isdisjoint(cpus):
                warnings.append(
                    f'Group "{group.name}" cannot be placed: image "{name}" is for {cpus[0]}, but the nodes are {" or ".join(present)}. '
                    f"Build it with --platform=linux/{present[0]}. If the nodes emulate {cpus[0]}, add a constraint "
                    f'on {ARCHITECTURE_TARGET} with the operator "is_set"'
                )
        if rules != group.constraints:
            groups = [
                *groups[:position],
                replace(group, constraints=rules or None),
                *groups[position + 1 :],
            ]
            job = replace(job, task_groups=groups)
    return job, warnings


def _image_architectures(
    reads: Reads, job: Job, group: TaskGroup
) -> Iterator[tuple[str, tuple[str, ...]]]:
    """Mounted images do not count, because nothing in them has to run."""
    if any(rule.operand == "is_set" for rule in architecture_constraints(job, group)):
        return
    for task in group.tasks or ():
        reference = parse_reference(str((task.config or {}).get("image")).removeprefix("docker://"))
        image = reads.rows(IMAGES).get((job.namespace, *reference)) if reference else None
        if image and (cpus := runs_on((image.platform or "").partition("/")[2])):
            yield image.name, cpus
