"""Build a plan's allocations: new ones, and running ones that are updated in place to a new job version."""

from collections.abc import Iterable

import msgspec

from nomadpy.models.allocations.allocation import Allocation, RescheduleTracker
from nomadpy.models.allocations.sizes import keeping_larger
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.scheduler.placement.group_placer import Choice
from nomadpy.scheduler.placement.remaining_quota import QuotaRoom
from nomadpy.scheduler.placement.resource_request import GroupAsk
from nomadpy.scheduler.reconcile.new_deployment import active_for


def new_allocation(
    evaluation: Evaluation,
    job: Job,
    group: str,
    name: str,
    choice: Choice,
    *,
    alloc_id: str,
    deployment_id: str = "",
    previous_id: str = "",
    tracker: RescheduleTracker | None = None,
) -> Allocation:
    """Build the allocation for a chosen node. Its job comes from the plan, and its times are set when the plan is applied."""
    grant, node = choice.grant, choice.state.node
    return Allocation(
        id=alloc_id,
        namespace=job.namespace,
        eval_id=evaluation.id,
        name=name,
        node_id=node.id,
        node_name=node.name,
        job_id=job.id,
        task_group=group,
        resources=grant.total,
        task_resources=grant.tasks,
        allocated_resources=grant.allocated,
        shared_resources=grant.shared,
        metrics=choice.metrics,
        desired_status="run",
        client_status="pending",
        deployment_id=deployment_id,
        previous_allocation=previous_id,
        reschedule_tracker=tracker,
        preempted_allocations=[evicted.id for evicted in choice.evicted] or None,
    )


def regranted(alloc: Allocation, group: TaskGroup, ask: GroupAsk) -> Allocation:
    """Return a running allocation with the resources that it holds after an in-place update to `group`."""
    if alloc.allocated_resources is None:
        return alloc
    grant = ask.regrant(alloc.allocated_resources)
    granted = msgspec.structs.replace(
        alloc,
        resources=grant.total,
        task_resources=grant.tasks,
        allocated_resources=grant.allocated,
        shared_resources=grant.shared,
    )
    return keeping_larger(alloc, granted, group)


def updated_in_place(
    evaluation: Evaluation,
    job: Job,
    allocs: Iterable[Allocation],
    *,
    oversubscribe: bool,
    deployment: Deployment | None,
    quota: QuotaRoom | None = None,
) -> list[Allocation]:
    """Return the allocations updated to the job's current version, keeping their nodes, ports, devices, and cores.

    deployment: the job's deployment; allocations in its groups join it and have their health reevaluated. quota: an
    allocation keeps its current resources if the quota cannot cover more memory.
    """
    groups = {group.name: group for group in job.task_groups or ()}
    asks: dict[str, GroupAsk] = {}
    updated: list[Allocation] = []
    for alloc in allocs:
        name = alloc.task_group
        changed = msgspec.structs.replace(alloc, job=None, eval_id=evaluation.id)
        if alloc.allocated_resources is not None:
            if name not in asks:
                asks[name] = GroupAsk(groups[name], oversubscribe=oversubscribe)
            granted = regranted(changed, groups[name], asks[name])
            if quota is None or quota.change(alloc, granted):
                changed = granted
        if deployment_id := active_for(deployment, name):
            changed = msgspec.structs.replace(
                changed, deployment_id=deployment_id, deployment_status=None
            )
        updated.append(changed)
    return updated
