"""Classify a group's allocations: keep, migrate, lost, failed, or disconnected.

Applies to service and batch jobs. Each allocation is in at most one set; the rest are ignored.
"""

from collections.abc import Iterable

import msgspec

from nomadpy.jobspec.exclusive_runs import forbids_overlap
from nomadpy.models.allocations.allocation import Allocation, alloc_index
from nomadpy.models.allocations.handover import is_declared_lost
from nomadpy.models.allocations.lease import stop_after_s
from nomadpy.models.allocations.outcome import has_finished
from nomadpy.models.allocations.terminal_status import (
    client_terminal,
    server_terminal,
    stopping,
    terminal,
)
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.nodes.node import Node
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.plan import AllocStop
from nomadpy.models.statuses import DEPLOYMENT_ACTIVE
from nomadpy.scheduler.reconcile.abandoned import is_abandoned
from nomadpy.scheduler.reconcile.descriptions import UNKNOWN
from nomadpy.scheduler.reconcile.reschedule import next_attempt, next_reschedule
from nomadpy.scheduler.reconcile.updates import same_version
from nomadpy.scheduler.snapshot import Snapshot


class AllocSets(msgspec.Struct):
    """A group's allocations, sorted by name.

    kept: still occupy their slot because they are running, complete (batch), or failed with no replacement due.
    migrating: to be moved. lost: their node is gone, or see abandoned.py. failed_now: to be replaced now. failed_later: occupy their
    slot until the given time. disconnecting: their node is unreachable, so they will be marked unknown. unknown:
    already marked, and replaced or due to be. reconnected: superseded after a node reconnected, so they will be
    stopped. awaited: exclusive runs on an unreachable node, which keep their slots because they may still be running.
    """

    kept: list[Allocation] = []
    migrating: list[Allocation] = []
    lost: list[Allocation] = []
    failed_now: list[Allocation] = []
    failed_later: list[tuple[Allocation, int]] = []
    disconnecting: list[Allocation] = []
    unknown: list[Allocation] = []
    reconnected: list[Allocation] = []
    awaited: list[Allocation] = []


class Disconnect(msgspec.Struct, frozen=True):
    """How a group handles an unreachable node.

    `lost_after_ns` is None if allocations are considered lost immediately.
    """

    lost_after_ns: int | None
    replace: bool
    reconcile: str
    never_lost: bool


def disconnect_rules(group: TaskGroup | None) -> Disconnect:
    """Return the rules from the `disconnect` block, or from the older fields of the group."""
    if group is None:
        return Disconnect(None, True, "", False)
    block = group.disconnect
    if block is None:
        return Disconnect(
            group.max_client_disconnect,
            not group.prevent_reschedule_on_lost,
            "",
            group.prevent_reschedule_on_lost,
        )
    replace = block.replace is not False and not group.prevent_reschedule_on_lost
    return Disconnect(block.lost_after, replace, block.reconcile, not replace)


def replaced_while_unknown(alloc: Allocation, group: TaskGroup | None) -> bool:
    """Whether an allocation on a disconnected node is replaced before `lost_after`. The reschedule policy must allow it."""
    if not disconnect_rules(group).replace:
        return False
    if group is None or alloc.next_allocation:
        return True
    return next_reschedule(alloc, group.reschedule_policy).eligible


def lost_while_stopping(allocs: Iterable[Allocation], snapshot: Snapshot) -> list[AllocStop]:
    """Mark allocations as lost if they were stopping when their node went down, because no client will report their exit."""
    return [
        AllocStop(
            alloc_id=alloc.id,
            node_id=alloc.node_id,
            desired_status=alloc.desired_status,
            description=alloc.desired_description,
            client_status="lost",
        )
        for alloc in allocs
        if stopping(alloc)
        and (is_gone(node := snapshot.node(alloc.node_id)) or is_abandoned(alloc, node))
    ]


def is_gone(node: Node | None) -> bool:
    """Whether a node is deleted, down or disconnected."""
    return node is None or node.status in ("down", "disconnected")


def classify(
    allocs: Iterable[Allocation],
    job: Job,
    group: TaskGroup | None,
    snapshot: Snapshot,
    evaluation: Evaluation,
    deployment: Deployment | None,
    now_ns: int,
    retried: str = "",
) -> AllocSets:
    """Classify one group's allocations. deployment: the deployment of the job's current version, if any.

    retried: the ID of a failed deployment that a user is retrying. Its failed allocations are replaced now.
    """
    ordered = sorted(allocs, key=lambda alloc: (alloc_index(alloc), alloc.create_index, alloc.id))
    live = {alloc.id: alloc for alloc in ordered if not terminal(alloc)}
    sets = AllocSets()
    superseded = _superseded(live, disconnect_rules(group), snapshot)
    is_exclusive = bool(live) and _is_exclusive(job, group, snapshot)
    for alloc in ordered:
        if alloc.id in superseded:
            sets.reconnected.append(alloc)
        elif server_terminal(alloc) or client_terminal(alloc):
            if alloc.deployment_id == retried != "" and _failed_permanently(alloc):
                sets.failed_now.append(alloc)
            else:
                _sort_terminal(sets, alloc, job, group, evaluation, deployment, now_ns)
        elif is_exclusive and _is_out_of_sight(alloc, node := snapshot.node(alloc.node_id)):
            is_marked = alloc.client_status == "unknown" or not is_gone(node)
            (sets.kept if is_marked else sets.awaited).append(alloc)
        else:
            _sort_live(sets, alloc, live, group, snapshot, evaluation, now_ns)
    return sets


def _is_exclusive(job: Job, group: TaskGroup | None, snapshot: Snapshot) -> bool:
    """Whether a second copy would break `prohibit_overlap` or `max_running`. A group's own rules for lost nodes come first."""
    if not job.parent_id or group is None:
        return False
    if disconnect_rules(group) != disconnect_rules(None) or stop_after_s(group):
        return False
    parent = snapshot.job(job.namespace, job.parent_id)
    return forbids_overlap(job, parent) or snapshot.queued_child(job.namespace, job.id) is not None


def _is_out_of_sight(alloc: Allocation, node: Node | None) -> bool:
    """Whether nobody can tell if its tasks still run, and no operator has given up on them."""
    if node is None or is_declared_lost(node):
        return False
    if alloc.desired_transition is not None and alloc.desired_transition.migrate:
        return False
    return is_gone(node) or is_abandoned(alloc, node)


def _failed_permanently(alloc: Allocation) -> bool:
    return (
        alloc.client_status == "failed" and not server_terminal(alloc) and not alloc.next_allocation
    )


def retried_deployment(latest: Deployment, evaluation: Evaluation) -> str:
    """Return the ID of a failed deployment that a user retried by rerunning or reevaluating the job, or ""."""
    is_user_triggered = evaluation.triggered_by == "job-register"
    return latest.id if is_user_triggered and latest.status == "failed" else ""


def is_unproven(alloc: Allocation, retried: str) -> bool:
    """Whether a live allocation never became healthy in the failed deployment that is being retried."""
    if not retried or alloc.deployment_id != retried or terminal(alloc):
        return False
    return alloc.deployment_status is None or not alloc.deployment_status.healthy


def _sort_terminal(
    sets: AllocSets,
    alloc: Allocation,
    job: Job,
    group: TaskGroup | None,
    evaluation: Evaluation,
    deployment: Deployment | None,
    now_ns: int,
) -> None:
    if job.type == "batch":
        # What an older version of a batch job did or failed to do does not count for the new one.
        if not same_version(alloc.job, job):
            return
        if has_finished(alloc):
            sets.kept.append(alloc)
            return
    if server_terminal(alloc) or alloc.client_status != "failed":
        return
    if alloc.next_allocation:
        return
    policy = group.reschedule_policy if group else None
    transition = alloc.desired_transition
    if transition is not None and transition.force_reschedule:
        sets.failed_now.append(alloc)
        return
    if (
        deployment is not None
        and alloc.deployment_id == deployment.id
        and (
            deployment.status == "failed"
            or (
                deployment.status in DEPLOYMENT_ACTIVE
                and not (transition is not None and transition.reschedule)
            )
        )
    ):
        # During a deployment, the deployment handles the failure. In a failed deployment, a replacement would fail
        # again.
        sets.kept.append(alloc)
        return
    when_ns = next_attempt(alloc, policy, evaluation.id, now_ns)
    if when_ns == 0:
        sets.failed_now.append(alloc)
    elif when_ns is None or _has_reschedule_eval(alloc):
        sets.kept.append(alloc)
    else:
        sets.failed_later.append((alloc, when_ns))


def _has_reschedule_eval(alloc: Allocation) -> bool:
    """After a reconnection, the follow-up evaluation is still the one for `lost_after`."""
    return bool(alloc.followup_eval_id) and alloc.desired_description != UNKNOWN


def _sort_live(
    sets: AllocSets,
    alloc: Allocation,
    live: dict[str, Allocation],
    group: TaskGroup | None,
    snapshot: Snapshot,
    evaluation: Evaluation,
    now_ns: int,
) -> None:
    node = snapshot.node(alloc.node_id)
    rules = disconnect_rules(group)
    unknown = alloc.client_status == "unknown"
    if node is None or node.status == "down":
        if node is None or not rules.never_lost:
            sets.lost.append(alloc)
        elif unknown:
            sets.kept.append(alloc)
        else:
            sets.disconnecting.append(alloc)
        return
    if node.status == "disconnected":
        if rules.lost_after_ns is None and not rules.never_lost:
            sets.lost.append(alloc)
        elif not unknown:
            sets.disconnecting.append(alloc)
        elif _timed_out(alloc, rules, evaluation, now_ns):
            sets.lost.append(alloc)
        elif replaced_while_unknown(alloc, group):
            sets.unknown.append(alloc)
        else:
            sets.kept.append(alloc)
        return
    if unknown and alloc.next_allocation in live:
        # The node has reconnected but has not reported this allocation's status yet.
        sets.unknown.append(alloc)
        return
    transition = alloc.desired_transition
    if is_abandoned(alloc, node):
        sets.lost.append(alloc)
    elif transition is not None and transition.migrate:
        sets.migrating.append(alloc)
    else:
        sets.kept.append(alloc)


def _timed_out(alloc: Allocation, rules: Disconnect, evaluation: Evaluation, now_ns: int) -> bool:
    if rules.lost_after_ns is None:
        return False
    return (
        alloc.followup_eval_id == evaluation.id or now_ns >= alloc.modify_time + rules.lost_after_ns
    )


def _superseded(
    live: dict[str, Allocation], rules: Disconnect, snapshot: Snapshot
) -> frozenset[str]:
    """Return the allocations to stop when a reconnected original and its replacement are both running."""
    losers: set[str] = set()
    for alloc in live.values():
        replacement = live.get(alloc.next_allocation)
        if replacement is None or alloc.client_status == "unknown":
            continue
        node = snapshot.node(alloc.node_id)
        if node is None or node.status != "ready":
            continue
        losers.add(
            replacement.id if _keep_original(alloc, replacement, rules.reconcile) else alloc.id
        )
    return frozenset(losers)


def _keep_original(original: Allocation, replacement: Allocation, strategy: str) -> bool:
    """Whether the strategy keeps the original over its replacement. The newer job version always wins."""
    old, new = original.job, replacement.job
    if old is not None and new is not None and old.version != new.version:
        return old.version > new.version
    if original.client_status != replacement.client_status:
        return original.client_status == "running"
    if strategy == "keep_replacement":
        return False
    if strategy in ("keep_original", "longest_running"):
        # The original is the older one, so it has run longest.
        return True
    return _score(original) >= _score(replacement)


def _score(alloc: Allocation) -> float:
    scores = alloc.metrics.score_meta_data if alloc.metrics else None
    return next((score.norm_score for score in scores or () if score.node_id == alloc.node_id), 0.0)
