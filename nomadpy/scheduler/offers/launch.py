"""Build the plan for an accepted offer: check each task against the node and assign its ports, cores, and devices."""

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.frameworks.framework import ZERO, Framework, FrameworkTask, TaskStatus
from nomadpy.models.frameworks.framework_api import Offer
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.plan import Plan
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import ConflictError, InvalidRequestError
from nomadpy.scheduler.capacity.reservations import size_of
from nomadpy.scheduler.placement.cluster import Cluster
from nomadpy.scheduler.placement.group_placer import GroupPlacer
from nomadpy.scheduler.placement.node_table import NodeTable, NodeView
from nomadpy.scheduler.placement.resource_request import GroupAsk
from nomadpy.scheduler.planned_allocs import new_allocation
from nomadpy.scheduler.settings import effective_config
from nomadpy.scheduler.snapshot import Snapshot


class Launch(msgspec.Struct, frozen=True, kw_only=True):
    """An admitted task: the job that represents it, the job's only group, and the completed evaluation that records the launch."""

    task_id: str
    job: Job
    group: TaskGroup
    evaluation: Evaluation
    executor: bool


def launch_plan(
    framework: Framework,
    offer: Offer,
    launches: list[Launch],
    snapshot: Snapshot,
    table: NodeTable,
    entropy: Entropy,
) -> Plan:
    """Return a plan that launches all tasks or none. `table` must be up to date with the snapshot.

    Raises InvalidRequestError if they need more than was offered, or ConflictError if the node cannot run one of them.
    """
    row = table.row(offer.node_id)
    assert row is not None, "offers are removed along with their node"
    needed = ZERO
    for launch in launches:
        needed = needed.plus(size_of(GroupAsk(launch.group, oversubscribe=False).amount(row.have)))
    if not offer.resources.covers(needed):
        raise InvalidRequestError(
            f"the tasks need {needed}, but the offer has only {offer.resources}; launch fewer or smaller tasks"
        )
    cluster = Cluster(snapshot, table, NodeView([row], 1, {row.node.datacenter: 1}), [])
    placements = [_place(cluster, launch, entropy) for launch in launches]
    return Plan(
        eval_id=launches[0].evaluation.id,
        priority=framework.priority,
        snapshot_index=snapshot.index,
        all_at_once=True,
        placements=placements,
        evaluations=[launch.evaluation for launch in launches],
        tasks=[
            FrameworkTask(
                namespace=framework.namespace,
                framework_id=framework.id,
                status=TaskStatus(task_id=launch.task_id, alloc_id=alloc.id, node_id=alloc.node_id),
                offer_id=offer.id,
                executor=launch.executor,
            )
            for launch, alloc in zip(launches, placements, strict=True)
        ],
    )


def _place(cluster: Cluster, launch: Launch, entropy: Entropy) -> Allocation:
    job, group, state = launch.job, launch.group, cluster.state(0)
    placer = GroupPlacer(cluster, job, group, effective_config(cluster.snapshot, job), entropy)
    choice = placer.try_node(state)
    if choice is None:
        failure = placer.node_failure(state)
        reasons = ", ".join(
            [*(failure.constraint_filtered or ()), *(failure.dimension_exhausted or ())]
        )
        raise ConflictError(
            f'task "{launch.task_id}" cannot run on node "{state.node.name}": {reasons}'
        )
    name = f"{job.id}.{group.name}[0]"
    alloc = new_allocation(
        launch.evaluation, job, group.name, name, choice, alloc_id=entropy.uuid()
    )
    alloc = msgspec.structs.replace(alloc, job=job)
    cluster.place(state, alloc, choice.grant.amount)
    return alloc
