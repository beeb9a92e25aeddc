"""Match nodes against a job's node pool and datacenters."""

import re
from functools import lru_cache

import msgspec

from nomadpy.models.jobs.constraint import Constraint
from nomadpy.models.jobs.job import Job
from nomadpy.models.nodes.node import ALL_POOL, DEFAULT_POOL, Node


def in_pool(job: Job, node: Node) -> bool:
    """Whether the node is in the job's pool; the pool `all` has every node."""
    return job.node_pool in (ALL_POOL, node.node_pool or DEFAULT_POOL, "")


def in_datacenters(datacenter: str, patterns: list[str] | None) -> bool:
    """Whether any glob pattern (`*` matches anything) matches the datacenter. An empty list matches all."""
    if not patterns:
        return True
    return any(
        pattern == datacenter or _glob(pattern).fullmatch(datacenter) for pattern in patterns
    )


def with_location_constraints(job: Job) -> Job:
    """Return the job with its pool and datacenters repeated as constraints, for choosing among all nodes."""
    constraints = list(job.constraints or ())
    if job.node_pool != ALL_POOL:
        pool = job.node_pool or DEFAULT_POOL
        constraints.append(Constraint(l_target="${node.pool}", operand="=", r_target=pool))
    if job.datacenters:
        names = "|".join(_glob(pattern).pattern for pattern in job.datacenters)
        constraints.append(
            Constraint(l_target="${node.datacenter}", operand="regexp", r_target=f"^({names})$")
        )
    return msgspec.structs.replace(job, constraints=constraints)


@lru_cache(maxsize=512)
def _glob(pattern: str) -> re.Pattern[str]:
    return re.compile(".*".join(re.escape(part) for part in pattern.split("*")))
