"""Describe in one sentence what each group of an active deployment is waiting for. Pure.

The first blocker wins, in this order: operator action, capacity, a download, health.
"""

import shlex
from collections.abc import Sequence

import msgspec

from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import Allocation, AllocationMetric
from nomadpy.models.allocations.download_status import fetch_of
from nomadpy.models.allocations.sizes import has_pending_resize
from nomadpy.models.allocations.start_status import has_pending_main_task, start_wait
from nomadpy.models.allocations.terminal_status import server_terminal, stopping, terminal
from nomadpy.models.jobs.job import Job, find_group
from nomadpy.models.scheduling.deployment import Deployment, DeploymentState
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.precedence import AWAITS_RUNS
from nomadpy.models.statuses import DEPLOYMENT_ACTIVE, DEPLOYMENT_WAITING
from nomadpy.server.kernel.extensions import DeploymentGate
from nomadpy.server.workloads.deployments.progress import (
    grouped,
    healthy_canaries,
    hold_of,
    is_healthy,
    open_deadline,
    waits_for_canaries,
)
from nomadpy.state.engine.snapshot import Snapshot

SHORT = 8
"""The length of a short ID."""


def with_waits(
    snapshot: Snapshot, deployment: Deployment | None, gates: Sequence[DeploymentGate] = ()
) -> Deployment | None:
    """Return the deployment with `waits_for` filled in, for API responses."""
    if deployment is None or deployment.status not in DEPLOYMENT_ACTIVE:
        return deployment
    hold = hold_of(gates, snapshot, deployment)
    sentences = waits_for(snapshot, deployment, hold.reason if hold else "")
    return msgspec.structs.replace(deployment, waits_for=sentences or None)


def waits_for(snapshot: Snapshot, deployment: Deployment, hold: str = "") -> dict[str, str]:
    """Return a sentence for each group of an active deployment. hold: why a gate keeps it from going on."""
    by_group = grouped(snapshot.allocs_by_deployment(deployment.id))
    key = (deployment.namespace, deployment.job_id)
    job = snapshot.job(*key)
    return {
        name: _sentence(snapshot, deployment, name, by_group, job, hold)
        for name in sorted(deployment.task_groups or {})
    }


def _sentence(
    snapshot: Snapshot,
    deployment: Deployment,
    name: str,
    by_group: dict[str, list[Allocation]],
    job: Job | None,
    hold: str,
) -> str:
    state = (deployment.task_groups or {})[name]
    allocs = by_group.get(name, [])
    if waits_for_canaries(state):
        healthy = healthy_canaries(state, allocs)
        count = f"{healthy} of {state.desired_canaries} canaries healthy"
        done = healthy >= state.desired_canaries
    else:
        healthy = sum(is_healthy(alloc) and not terminal(alloc) for alloc in allocs)
        count = f"{healthy} of {state.desired_total} healthy"
        done = healthy >= state.desired_total
    if deployment.status in DEPLOYMENT_WAITING:
        return f"{count}; {deployment.status_description.removeprefix('Deployment ')}"
    if deployment.status == "paused":
        return f"{count}; the deployment is paused until it is resumed"
    if hold and all(is_healthy(alloc) or terminal(alloc) for alloc in allocs):
        return f"{count}; {hold}"
    if done and not waits_for_canaries(state):
        return count
    if done:
        return f"{count}; {_promotion(deployment, name, by_group)}"
    reason = (
        _placement_failure(snapshot, deployment, name)
        or _describe_allocs(snapshot, state, allocs, job, name)
        or "waiting for the scheduler"
    )
    return f"{count}; {reason}"


def _promotion(deployment: Deployment, name: str, by_group: dict[str, list[Allocation]]) -> str:
    """Describe what healthy canaries are waiting for."""
    states = {
        group: state
        for group, state in (deployment.task_groups or {}).items()
        if state.desired_canaries > 0
    }
    if not all(state.auto_promote for state in states.values()):
        return "waiting for promotion"
    pending_groups = [
        group
        for group, state in sorted(states.items())
        if group != name
        and not state.promoted
        and healthy_canaries(state, by_group.get(group, [])) < state.desired_canaries
    ]
    if pending_groups:
        return f'will be promoted once the canaries of group "{pending_groups[0]}" are also healthy'
    return "promoting canaries"


def _placement_failure(snapshot: Snapshot, deployment: Deployment, group: str) -> str:
    """Why the scheduler found no node for the group's last allocations."""
    evaluations = [
        evaluation
        for evaluation in snapshot.evals_by_job(deployment.namespace, deployment.job_id)
        if evaluation.status == "blocked" and group in (evaluation.failed_tg_allocs or {})
    ]
    if not evaluations:
        return ""
    newest = max(evaluations, key=lambda evaluation: (evaluation.create_index, evaluation.id))
    stranded = stranded_volume(
        snapshot, snapshot.job(newest.namespace, newest.job_id), newest, group
    )
    return stranded or unplaced_text(newest, group)


def unplaced_text(evaluation: Evaluation, group: str) -> str:
    """Return why a blocked evaluation could not place a group."""
    if evaluation.status_description == AWAITS_RUNS:
        return AWAITS_RUNS
    return f"no node fits: {no_room_text((evaluation.failed_tg_allocs or {})[group])}"


def stranded_volume(snapshot: Snapshot, job: Job | None, evaluation: Evaluation, group: str) -> str:
    """Explain a failed placement if every volume that matches one of the group's requests is on a dead host."""
    if job is None or group not in (evaluation.failed_tg_allocs or {}):
        return ""
    specs = [spec for spec in job.task_groups or () if spec.name == group]
    requests = [request for spec in specs for request in (spec.volumes or {}).values()]
    for name in sorted(request.source for request in requests if request.type == "host"):
        nodes = [
            snapshot.node(v.node_id) for v in snapshot.host_volumes(job.namespace) if v.name == name
        ]
        dead = [node for node in nodes if node and node.status in ("down", "disconnected")]
        if dead and len(dead) == len(nodes):
            host = dead[0]
            is_name_shared = sum(node.name == host.name for node in snapshot.nodes()) > 1
            operand = host.id[:8] if is_name_shared else shlex.quote(host.name)
            return (
                f'its volume "{name}" is on {host.name}, which is down; start that host, '
                f"or run `nomadpy cluster replace {operand} USER@NEW`"
            )
    return ""


def no_room_text(metrics: AllocationMetric) -> str:
    """Return the reasons of a failed placement in one line."""
    reasons = [
        f"{nodes} without enough {dimension}"
        for dimension, nodes in sorted((metrics.dimension_exhausted or {}).items())
    ]
    reasons += [
        f"{nodes} excluded by {constraint}"
        for constraint, nodes in sorted((metrics.constraint_filtered or {}).items())
    ]
    reasons += [f"quota limit hit: {limit}" for limit in metrics.quota_exhausted or []]
    if reasons:
        return ", ".join(reasons)
    if not metrics.nodes_evaluated:
        return "no nodes are ready in the job's datacenters and node pool"
    return (
        f"{metrics.nodes_exhausted or metrics.nodes_filtered} of {metrics.nodes_evaluated} nodes "
        "were rejected"
    )


def _describe_allocs(
    snapshot: Snapshot,
    state: DeploymentState,
    allocs: Sequence[Allocation],
    job: Job | None,
    group: str,
) -> str:
    """Describe the state of the allocations that are not healthy yet."""
    open_ = sorted(
        (a for a in allocs if not server_terminal(a) and not is_healthy(a)),
        key=lambda a: (a.create_index, a.id),
    )
    fetching = [alloc for alloc in open_ if fetch_of(alloc)[0]]
    if fetching:
        return wait_phrase(fetching)
    disconnected = [alloc for alloc in open_ if alloc.client_status == "unknown"]
    if disconnected:
        return _alloc_phrase(disconnected, "is on an unreachable node", "are on unreachable nodes")
    failed = [a for a in open_ if a.client_status == "failed" and not a.next_allocation]
    if failed:
        follow_up = snapshot.eval(failed[0].followup_eval_id)
        reschedule_ns = gotime.to_ns(follow_up.wait_until) if follow_up is not None else 0
        # Fetches are dealt with above, so the deadline does not move with the clock.
        deadline = open_deadline(state, list(allocs), 0)
        if deadline and reschedule_ns > deadline:
            return (
                f"{_alloc_phrase(failed, 'failed', 'failed')}; the deployment will fail at "
                f"{clock_text(deadline)}, before the next attempt at {clock_text(reschedule_ns)}"
            )
        next_step = f"replaced at {clock_text(reschedule_ns)}" if reschedule_ns else "replaced"
        return _alloc_phrase(
            failed, f"failed and will be {next_step}", f"failed and will be {next_step}"
        )
    live = [alloc for alloc in open_ if not terminal(alloc)]
    if not live:
        return ""
    task_group = find_group(job, group)
    update = task_group.update if task_group is not None else None
    running = [alloc for alloc in live if alloc.client_status == "running"]
    if running and update is not None and update.health_check == "manual":
        return _alloc_phrase(
            running,
            "is waiting to be marked healthy",
            "are waiting to be marked healthy",
        )
    deadline = open_deadline(state, list(allocs), 0)
    limit = f" (deadline {clock_text(deadline)})" if deadline else ""
    if resizing := [alloc for alloc in running if has_pending_resize(alloc)]:
        phrase = _alloc_phrase(resizing, "cannot be resized yet", "cannot be resized yet")
        return (
            f"{phrase}{limit}; for the reason, run `nomadpy alloc status {resizing[0].id[:SHORT]}`"
        )
    if preparing := [
        alloc for alloc in running if task_group and has_pending_main_task(alloc, task_group)
    ]:
        return wait_phrase(preparing) + limit
    if running:
        return _alloc_phrase(running, f"is not healthy yet{limit}", f"are not healthy yet{limit}")
    before = snapshot.alloc(live[0].previous_allocation)
    if before is not None and stopping(before):
        return f"allocation {live[0].id[:SHORT]} will start after {before.id[:SHORT]} stops"
    deadline_text = f" and must be healthy by {clock_text(deadline)}" if deadline else ""
    return wait_phrase(live) + deadline_text


def wait_phrase(allocs: Sequence[Allocation]) -> str:
    """Describe what the first allocation is waiting for."""
    wait = start_wait(allocs[0])
    text = f"{wait.text} (since {clock_text(wait.since_ns)})"
    return _alloc_phrase(allocs, f"is {text}", f"are {text.replace(' its ', ' their ', 1)}")


def _alloc_phrase(allocs: Sequence[Allocation], singular: str, plural: str) -> str:
    first = f"allocation {allocs[0].id[:SHORT]}"
    if len(allocs) == 1:
        return f"{first} {singular}"
    return f"{first} and {len(allocs) - 1} more {plural}"


def clock_text(moment_ns: int) -> str:
    """Return the time of day, as `12:31:07 UTC`."""
    return f"{gotime.from_ns(moment_ns)[11:19]} UTC"
