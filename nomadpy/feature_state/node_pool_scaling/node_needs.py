"""Compute how many more nodes a pool needs, and which nodes it can spare. Pure.

Both answers come from running the real scheduler on a copy of the state, so constraints, ports, devices, quotas,
and system jobs are accounted for exactly as they will be when the nodes join or leave.
"""

from collections import Counter

from msgspec.structs import replace

from nomadpy.feature_state.node_pool_scaling.state import POOL_SCALING
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.handover import has_container_data, keeps_disk
from nomadpy.models.allocations.terminal_status import client_terminal, terminal
from nomadpy.models.jobs.job import Job, find_group
from nomadpy.models.nodes.node import ALL_POOL, DEPENDENCIES_ATTRIBUTE, PRESSURE_ATTRIBUTE, Node
from nomadpy.models.nodes.outside_load import LOAD_ATTRIBUTES, Load
from nomadpy.models.nodes.overuse import key_of, overuse_of, total_of
from nomadpy.models.scheduling.what_if import WhatIfRequest
from nomadpy.runtime.entropy import Entropy
from nomadpy.scheduler.capacity.readiness import ready_for_placements
from nomadpy.scheduler.explain.what_if import World
from nomadpy.scheduler.placement.node_table import NodeRow
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import values
from nomadpy.state.schema import EVALS, JobKey
from nomadpy.state.tables import nodes

MAX_JOBS = 100
"""The maximum number of blocked jobs per trial. If there are more, each trial uses a different subset."""
KEEP = "autoscaler.keep"
"""A node with this key in its meta is never removed."""
_EVERY_NODE = ("system", "sysbatch")


def blocked_jobs(snapshot: Snapshot, pool: str) -> list[Job]:
    """Return the blocked jobs that can use the pool. Jobs in the pool `all` grow one pool at a time."""
    growing = any(
        row.pool != pool and row.addition and row.addition.phase != "failed"
        for row in values(snapshot.rows(POOL_SCALING))
    )
    pools = (pool,) if growing else (pool, ALL_POOL)
    jobs = (
        snapshot.job(*key) for key in sorted(snapshot.tables[EVALS.name].index_keys("blocked_job"))
    )
    return [
        job
        for job in jobs
        if job and not job.stop and job.node_pool in pools and job.type not in _EVERY_NODE
    ]


def nodes_lacking(
    snapshot: Snapshot, blocked: list[Job], model: Node, most: int, *, now_ns: int, entropy: Entropy
) -> int:
    """How many nodes like `model` the blocked jobs would use, up to `most`.

    They are added one by one, since the scheduler would spread a job over all that it is given.
    """
    jobs = list(blocked)
    entropy.shuffle(jobs)
    jobs = sorted(jobs[:MAX_JOBS], key=lambda job: (-job.priority, job.create_index))
    world = World(snapshot, now_ns, entropy)
    # Some may fit already, on a node that has just joined.
    waiting = _still_blocked(world, [(job.namespace, job.id) for job in jobs])
    for count in range(most):
        if not waiting:
            return count
        node = _new_node(model, entropy.uuid())
        with world.entry() as tx:
            nodes.register(tx, node)
        for job in snapshot.system_jobs():
            if (
                job.type == "system"
                and not job.stop
                and job.node_pool in (node.node_pool, ALL_POOL)
            ):
                world.schedule_job((job.namespace, job.id))
        waiting = _still_blocked(world, waiting)
        if not _work_on(world.snapshot(), node):
            return count
    return most


def _still_blocked(world: World, keys: list[JobKey]) -> list[JobKey]:
    return [
        key for key in keys if (decision := world.schedule_job(key)) and decision.failed_tg_allocs
    ]


def _new_node(model: Node, node_id: str) -> Node:
    """Copy a node without its machine-specific data."""

    def own(facts: dict[str, str] | None) -> dict[str, str]:
        return {
            key: node_id if key.startswith("unique.") else value
            for key, value in (facts or {}).items()
            if key not in (PRESSURE_ATTRIBUTE, DEPENDENCIES_ATTRIBUTE, *LOAD_ATTRIBUTES)
        }

    return replace(
        model,
        id=node_id,
        name=node_id,
        secret_id="",
        status="ready",
        scheduling_eligibility="eligible",
        attributes=own(model.attributes),
        meta=own(model.meta),
        host_volumes={
            name: volume for name, volume in (model.host_volumes or {}).items() if not volume.id
        },
    )


def removable_load(snapshot: Snapshot, node: Node) -> float | None:
    """Return the higher of CPU and memory utilization, excluding system jobs, or None if the node must stay."""
    if (
        not ready_for_placements(node)
        or KEEP in (node.meta or {})
        or snapshot.host_volumes_by_node(node.id)
    ):
        return None
    work = _work_on(snapshot, node)
    if not all(map(_can_move, work)):
        return None
    row = NodeRow(node, work)
    overuse = row.have.overuse.values() if _counts_load(snapshot) else ()
    used = total_of([Load(row.cpu, row.memory_mb), *overuse])
    return max(used.cpu / max(1, row.have.cpu), used.memory / max(1, row.have.memory_mb))


def fits_elsewhere(snapshot: Snapshot, node: Node, *, now_ns: int, entropy: Entropy) -> bool:
    """Whether a drain would find another node for each allocation, without evicting any or exhausting a node's memory."""
    work = {alloc.id for alloc in _work_on(snapshot, node) if not terminal(alloc)}
    if not work:
        return True
    world = World(snapshot, now_ns, entropy)
    world.change(WhatIfRequest(nodes_drained=[node.id]), [])
    outcome = world.outcome(settled=world.settle())
    if outcome.evicted or not work <= {move.alloc_id for move in outcome.moved or ()}:
        return False
    return not (_counts_load(snapshot) and _exhausts_memory(world.snapshot(), node, work))


def _counts_load(snapshot: Snapshot) -> bool:
    return not snapshot.scheduler_config().ignore_outside_load


def _exhausts_memory(after: Snapshot, drained: Node, moved: set[str]) -> bool:
    """Whether a node lacks free memory once the moved allocations use as much there as they do now."""
    overuse = overuse_of(drained)
    arriving_mb: Counter[str] = Counter()
    for alloc_id in sorted(moved):
        alloc = after.alloc(alloc_id)
        if alloc and (successor := after.alloc(alloc.next_allocation)):
            arriving_mb[successor.node_id] += overuse.get(key_of(alloc_id), Load()).memory
    targets = filter(None, map(after.node, arriving_mb))
    rows = (NodeRow(target, after.allocs_by_node(target.id)) for target in targets)
    return any(
        row.memory_mb + arriving_mb[row.node.id] > row.have.offered_memory_mb for row in rows
    )


def _work_on(snapshot: Snapshot, node: Node) -> list[Allocation]:
    return [
        alloc
        for alloc in snapshot.allocs_by_node(node.id)
        if not client_terminal(alloc) and (alloc.job is None or alloc.job.type != "system")
    ]


def _can_move(alloc: Allocation) -> bool:
    """Moving would restart batch work, and lose any data that is stored on the node."""
    group = find_group(alloc.job, alloc.task_group)
    if alloc.job is None or alloc.job.type != "service" or group is None:
        return False
    if keeps_disk(alloc) or has_container_data(alloc):
        return False
    return not group.volumes or all(volume.read_only for volume in group.volumes.values())
