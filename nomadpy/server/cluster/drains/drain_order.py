"""Decide which allocations on a draining node migrate now, and why the others remain. Pure.

Each group migrates a few allocations at a time. Everything left migrates at the deadline, and
system jobs stop last. As in Nomad, migrate.max_parallel applies per group and batch allocations
stay until the deadline, unless they have `on_interruption = "recover"`.
"""

from collections.abc import Sequence

import msgspec

from nomadpy.hcl.durations import format_duration
from nomadpy.models.allocations import interruptions
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.handover import has_started, is_retired, stays_for_reboot
from nomadpy.models.allocations.serving import not_serving
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.base import ZERO_TIME
from nomadpy.models.csi.plugin import plugin_blocks
from nomadpy.models.gotime import to_ns
from nomadpy.models.jobs.job import Job, TaskGroup, find_group
from nomadpy.models.jobs.request_grace import before_signal_ns
from nomadpy.models.jobs.task import Task
from nomadpy.models.jobs.workers import MAX_DRAIN_S, runs_workers
from nomadpy.models.nodes.drain_progress import DrainingAllocation
from nomadpy.models.nodes.node import Node, is_rebooting, reboots_in_place
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.runtime.units import SECOND
from nomadpy.scheduler.availability import Budget, budget_of, is_moving, is_up, up_since_ns
from nomadpy.server.cluster.drains.start_first import overlap_of
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.server.workloads.health.service_roles import TAGS as HEALTH_TAGS
from nomadpy.state.engine.snapshot import Snapshot

_FORCED = "migrating now because the drain deadline has passed"
_DISK_POLL_NS = 2 * 10**9
CSI_GRACE_NS = 120 * 10**9
"""How long after the deadline a CSI plugin stays to unmount the volumes of the allocations that were just stopped."""


class Remaining(msgspec.Struct, frozen=True, kw_only=True):
    """An allocation that the drain is waiting for. `reason` and `text` are as in
    DrainingAllocation.

    `leaves` means that it should migrate now, and `overrules` that doing so takes its group
    below its availability block. `look_again_ns` is when it may become eligible to migrate, or
    0 if unknown.
    """

    alloc: Allocation
    leaves: bool = False
    reason: str
    text: str
    overrules: bool = False
    look_again_ns: int = 0
    needs_evaluation: bool = False


class DrainStep(msgspec.Struct, frozen=True, kw_only=True):
    """The next drain step for one node.

    `migrate` lists the allocations to move, and `done` means that none remain. `deadline_ns` is
    when to check again, or 0. `overruled` lists the groups (JOB/GROUP) that the deadline takes
    below their minimum availability. `interrupt` lists the workers that can no longer wait for their runs.
    `replace` lists the allocations whose replacements must be placed while they keep running.
    """

    migrate: list[Allocation] = []
    interrupt: list[Allocation] = []
    replace: list[Allocation] = []
    done: bool = False
    deadline_ns: int = 0
    overruled: list[str] = []


def decide(snapshot: Snapshot, node: Node, *, now_ns: int) -> DrainStep:
    """Return the next step for a node whose drain_strategy is set."""
    if node.drain_strategy is None:
        return DrainStep()
    pending = remaining(snapshot, node, now_ns=now_ns)
    if not pending:
        return DrainStep(done=True)
    forced = _forced(node, now_ns)
    deadlines = [] if forced else [to_ns(node.drain_strategy.force_deadline)]
    deadlines += [entry.look_again_ns for entry in pending]
    return DrainStep(
        migrate=[entry.alloc for entry in pending if entry.leaves],
        interrupt=[entry.alloc for entry in pending if forced and _finishes_runs(entry.alloc)],
        replace=[entry.alloc for entry in pending if entry.needs_evaluation],
        deadline_ns=min((deadline for deadline in deadlines if deadline), default=0),
        overruled=sorted(
            {
                f"{entry.alloc.job_id}/{entry.alloc.task_group}"
                for entry in pending
                if entry.overrules
            }
        ),
    )


def remaining(snapshot: Snapshot, node: Node, *, now_ns: int) -> list[Remaining]:
    """Return the allocations that the drain is waiting for, with system jobs last."""
    strategy = node.drain_strategy
    if strategy is None or reboots_in_place(node):
        return []
    forced = _forced(node, now_ns)
    others: list[Allocation] = []
    system: list[Allocation] = []
    plugins: list[Remaining] = []
    needed = _plugins_in_use(snapshot, node, now_ns)
    for alloc in snapshot.allocs_by_node(node.id):
        # What matters is that the tasks have exited on the node, not that the servers told them to.
        if alloc.client_status in CLIENT_TERMINAL or alloc.job is None:
            continue
        if is_rebooting(node) and stays_for_reboot(alloc):
            continue
        ignored = strategy.ignore_system_jobs and alloc.job.type in new_evaluations.SYSTEM_TYPES
        if needed and not ignored and (waiting := _needed_plugin(node, alloc, needed)):
            plugins.append(waiting)
            continue
        (system if alloc.job.type in new_evaluations.SYSTEM_TYPES else others).append(alloc)
    if strategy.ignore_system_jobs:
        system = []
    services = (row for alloc in others for row in snapshot.services_by_alloc(alloc.id))
    unhealthy = not_serving(others, services)
    others.sort(key=lambda alloc: alloc.id not in unhealthy or is_moving(alloc))
    allowances: dict[tuple[str, str, str], _Allowance] = {}
    entries = [
        _moving(node, alloc)
        or (None if forced else _overlapping(snapshot, node, alloc, now_ns))
        or _waiting(snapshot, alloc, allowances, forced=forced, now_ns=now_ns)
        for alloc in others
    ]
    for alloc in system:
        # System jobs support the other allocations, so they stop last.
        leaves = forced or not others
        text = (
            "stopping now"
            if leaves
            else "system allocation; stops after the other allocations are gone"
        )
        entries.append(
            _moving(node, alloc)
            or Remaining(alloc=alloc, leaves=leaves, reason="system", text=text)
        )
    return entries + ([] if forced else _awaited_disks(snapshot, node, now_ns)) + plugins


def _awaited_disks(snapshot: Snapshot, node: Node, now_ns: int) -> list[Remaining]:
    """A completed drain tells the operator to power off, so it waits for placed replacements to copy their disks."""
    entries = []
    for alloc in snapshot.allocs_by_node(node.id) if node.status == "ready" else ():
        if alloc.client_status not in CLIENT_TERMINAL or is_retired(alloc):
            continue
        heir = snapshot.alloc(alloc.next_allocation)
        while heir is not None and terminal(heir) and not has_started(heir):
            heir = snapshot.alloc(heir.next_allocation)
        if heir is None or has_started(heir) or heir.node_id == node.id:
            continue
        group = find_group(heir.job, heir.task_group)
        if group and group.ephemeral_disk and group.ephemeral_disk.migrate:
            text = f"waiting for allocation {heir.id[:8]} to copy its ephemeral disk and start"
            entries.append(
                Remaining(
                    alloc=alloc, reason="replacing", text=text, look_again_ns=now_ns + _DISK_POLL_NS
                )
            )
    return entries


def _plugins_in_use(snapshot: Snapshot, node: Node, now_ns: int) -> set[tuple[str, str]]:
    """Return the namespace and ID of each plugin that has volumes attached to the node."""
    if 0 < _csi_deadline_ns(node) <= now_ns:
        return set()
    volumes = (
        snapshot.csi_volume(row.namespace, row.volume_id)
        for row in snapshot.csi_attachments_by_node(node.id)
        if row.state != "waiting"
    )
    return {(v.plugin_namespace, v.plugin_id) for v in volumes if v is not None}


def _needed_plugin(node: Node, alloc: Allocation, needed: set[tuple[str, str]]) -> Remaining | None:
    """A volume cannot be unmounted without its plugin, so the plugin stops last, whatever its job type."""
    for group, block in plugin_blocks(alloc.job):
        if group.name == alloc.task_group and (alloc.namespace, block.id) in needed:
            return _moving(node, alloc) or Remaining(
                alloc=alloc,
                reason="system",
                text="CSI plugin; stops after its volumes are detached from the node",
                look_again_ns=_csi_deadline_ns(node),
            )
    return None


def _csi_deadline_ns(node: Node) -> int:
    """Return when plugins stop even if their volumes are attached, or 0 for never."""
    strategy = node.drain_strategy
    if strategy is None or strategy.deadline == 0:
        return 0
    return max(to_ns(strategy.force_deadline), to_ns(strategy.started_at)) + CSI_GRACE_NS


def shown(one: Remaining, node: Node) -> DrainingAllocation:
    """Return the remaining allocations in API form."""
    alloc, strategy = one.alloc, node.drain_strategy
    is_leaving = one.leaves or one.reason in ("stopping", "replacing")
    return DrainingAllocation(
        id=alloc.id,
        namespace=alloc.namespace,
        job_id=alloc.job_id,
        task_group=alloc.task_group,
        name=alloc.name,
        client_status=alloc.client_status,
        reason=one.reason,
        description=one.text,
        stops_within=_stop_time_ns(alloc),
        told_by=ZERO_TIME if is_leaving or strategy is None else strategy.force_deadline,
    )


def _finishes_runs(alloc: Allocation) -> bool:
    """Whether this is a worker that finishes its runs before it stops."""
    transition = alloc.desired_transition
    return runs_workers(alloc.job) and not (transition and transition.no_shutdown_delay)


def _stop_time_ns(alloc: Allocation) -> int:
    """Return how long an allocation can take to stop, or 0 if that is unknown. A worker first finishes its runs."""
    group = find_group(alloc.job, alloc.task_group)
    if group is None:
        return 0
    runs_ns = MAX_DRAIN_S * SECOND if _finishes_runs(alloc) else 0
    return runs_ns + stops_within_ns(group)


def stops_within_ns(group: TaskGroup) -> int:
    """Return how long an allocation can take to stop: the leader task, then the other tasks, then sidecars.

    A client's max_kill_timeout can shorten this.
    """
    tasks = [t for t in group.tasks or () if t.lifecycle is None or t.lifecycle.hook != "poststop"]
    leaders = [t for t in tasks if t.leader]
    sidecars = [
        t for t in tasks if not t.leader and t.lifecycle is not None and t.lifecycle.sidecar
    ]
    rest = [t for t in tasks if t not in leaders and t not in sidecars]
    return before_signal_ns(group) + sum(map(_longest_ns, (leaders, rest, sidecars)))


def _longest_ns(tasks: Sequence[Task]) -> int:
    return max((task.shutdown_delay + task.kill_timeout for task in tasks), default=0)


def _forced(node: Node, now_ns: int) -> bool:
    strategy = node.drain_strategy
    if strategy is None:
        return False
    return strategy.deadline < 0 or 0 < to_ns(strategy.force_deadline) <= now_ns


def _moving(node: Node, alloc: Allocation) -> Remaining | None:
    """Describe an allocation that is already migrating."""
    if alloc.desired_status != "run":
        if node.status == "disconnected" or alloc.client_status == "unknown":
            text = "marked to stop, but its node is not responding"
            return Remaining(alloc=alloc, reason="unreachable", text=text)
        awaited = "its runs to finish" if _finishes_runs(alloc) else "its tasks to stop"
        limit_ns = _stop_time_ns(alloc)
        limit = f" (up to {format_duration(limit_ns)})" if limit_ns else ""
        return Remaining(alloc=alloc, reason="stopping", text=f"waiting for {awaited}{limit}")
    if is_moving(alloc):
        text = "marked for migration; waiting for the scheduler to replace it"
        return Remaining(alloc=alloc, reason="replacing", text=text)
    return None


def _overlapping(
    snapshot: Snapshot, node: Node, alloc: Allocation, now_ns: int
) -> Remaining | None:
    """Describe an allocation that waits for its replacement to serve."""
    if (overlap := overlap_of(snapshot, node, alloc, now_ns)) is None:
        return None
    return Remaining(alloc=alloc, reason="replacing", **overlap._asdict())


class _Allowance:
    """How many more allocations of a group can migrate.

    `why` explains what the rest are waiting for, and `budget` comes from the availability
    block. `opens_ns` is when the next allocation will have run long enough to count as healthy,
    or 0 if unknown.
    """

    def __init__(
        self, left: int, why: str, budget: Budget | None = None, opens_ns: int = 0
    ) -> None:
        self.opens_ns = opens_ns
        self.left = left
        self.why = why
        self.budget = budget


def _waiting(
    snapshot: Snapshot,
    alloc: Allocation,
    allowances: dict[tuple[str, str, str], _Allowance],
    *,
    forced: bool,
    now_ns: int,
) -> Remaining:
    """Describe a running allocation. Each group migrates up to migrate.max_parallel at a time
    across the job.
    """
    job = alloc.job
    assert job is not None
    if job.type == "batch" and forced:
        return Remaining(alloc=alloc, leaves=True, reason="batch", text=_FORCED)
    if job.type == "batch" and interruptions.policy_of(alloc) == interruptions.RECOVER:
        return Remaining(alloc=alloc, leaves=True, reason="migrate", text="migrating now")
    if job.type == "batch":
        text = "batch allocation; runs until it completes or the drain deadline (if any) passes"
        return Remaining(alloc=alloc, reason="batch", text=text)
    key = (alloc.namespace, alloc.job_id, alloc.task_group)
    if key not in allowances:
        current = snapshot.job(*key[:2]) or job
        allowances[key] = _allowance(snapshot, current, alloc.task_group, now_ns=now_ns)
    allowance = allowances[key]
    budget = allowance.budget
    is_protected = budget is not None and not budget.allows(alloc)
    requirement = (
        f"its group must keep {budget.least} available and has {budget.up}" if budget else ""
    )
    if forced:
        text = f"{_FORCED}, even though {requirement}" if is_protected else _FORCED
    elif allowance.left <= 0:
        return Remaining(
            alloc=alloc, reason="migrate", text=allowance.why, look_again_ns=allowance.opens_ns
        )
    elif is_protected and budget is not None:
        return Remaining(
            alloc=alloc,
            reason="availability",
            text=f"blocked: {requirement}",
            look_again_ns=budget.opens_ns,
        )
    else:
        text = "migrating now"
    allowance.left -= 1
    if budget is not None:
        budget.take(alloc)
    return Remaining(alloc=alloc, leaves=True, reason="migrate", text=text, overrules=is_protected)


def _allowance(snapshot: Snapshot, job: Job, group_name: str, *, now_ns: int) -> _Allowance:
    group = find_group(job, group_name)
    if group is None:
        return _Allowance(1, "waiting for another allocation in its group to migrate")
    parallel = max(1, group.migrate.max_parallel if group.migrate is not None else 1)
    allocs = snapshot.allocs_by_job(job.namespace, job.id)
    healthy, opens = 0, []
    for alloc in allocs:
        if alloc.task_group != group_name or not is_up(alloc):
            continue
        healthy_ns = _healthy_at_ns(snapshot, group, alloc)
        if healthy_ns <= now_ns:
            healthy += 1
        else:
            opens.append(healthy_ns)
    reason = (
        f"waiting for its group: {healthy} of {group.count} are healthy, and migrate.max_parallel "
        f"is {parallel}"
    )
    if any(
        evaluation.status == "blocked" and group_name in (evaluation.failed_tg_allocs or ())
        for evaluation in snapshot.evals_by_job(job.namespace, job.id)
    ):
        reason = (
            f"waiting for its group: {healthy} of {group.count} are healthy, "
            "and no node can take their replacements"
        )
    # At most max_parallel can be unavailable, including those already migrating.
    budget = budget_of(group, allocs, now_ns=now_ns)
    remaining = max(0, healthy - (group.count - parallel))
    return _Allowance(remaining, reason, budget, min(opens, default=0))


def _healthy_at_ns(snapshot: Snapshot, group: TaskGroup, alloc: Allocation) -> int:
    """Return when a running allocation counts as healthy under the migrate block, or 0 for
    immediately.

    As in Nomad, an unhealthy allocation blocks the drain only until healthy_deadline.
    """
    migrate = group.migrate
    if alloc.deployment_id or migrate is None:
        return 0
    unready = _is_starting(group, alloc) or (
        migrate.health_check == "checks"
        and any(
            row.status and HEALTH_TAGS.isdisjoint(row.tags or ())
            for row in snapshot.services_by_alloc(alloc.id)
        )
    )
    wait_ns = max(migrate.min_healthy_time, migrate.healthy_deadline if unready else 0)
    return up_since_ns(alloc) + wait_ns if wait_ns else 0


def _is_starting(group: TaskGroup, alloc: Allocation) -> bool:
    """Whether a main task is pending: an allocation runs as soon as its first prestart task does."""
    main = {task.name for task in group.tasks or () if task.lifecycle is None}
    states = alloc.task_states or {}
    return any(name in main and state.state == "pending" for name, state in states.items())
