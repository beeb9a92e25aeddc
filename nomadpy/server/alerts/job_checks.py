"""Find the problems of jobs, their ingress routes and notification channels. Pure."""

from nomadpy.feature_state.alerts import ALERT_CHANNELS, ALERTS, channel_of
from nomadpy.feature_state.web_certificates import WEB_CERTIFICATES
from nomadpy.jobspec.children import launch_of
from nomadpy.jobspec.dependencies import BATCH_TYPES
from nomadpy.jobspec.schedules.periodic import is_launched, launch_after
from nomadpy.models.allocations.outcome import end_of
from nomadpy.models.allocations.serving import elected
from nomadpy.models.envelope import ALL_NAMESPACES
from nomadpy.models.jobs import health as states
from nomadpy.models.jobs.job import Job
from nomadpy.models.network.service_tags import FAILOVER_TAG
from nomadpy.scheduler.failing_nodes import streaks
from nomadpy.server.kernel.problems import (
    HOUR,
    MINUTE,
    Condition,
    Facts,
    Results,
    Unknown,
    command,
    timestamp,
)
from nomadpy.state import schema
from nomadpy.state.engine.table import select, values
from nomadpy.state.tables import run_limits

UNHEALTHY_S = 60
_MEMORY_WAITS_S = {
    "out-of-memory": 0,
    "process-limit": 0,
    "disk-saturated": 0,
    "cpu-throttled": 0,
    "file-not-saved": 0,
    "memory-pressure": 40,
}
"""Pressure must show in two of a host's reports, which are 30 seconds apart."""
_LATE_NS = 5 * MINUTE
_WEBHOOK_DELAY_NS = 300 * 10**9


def health(facts: Facts) -> Results:
    """Report the recorded job health. A parent job speaks for its runs."""
    for record in select(facts.state.rows(schema.JOB_HEALTH), "top_level", True):
        state, reason = record.health.state, record.health.reason
        if state not in states.UNHEALTHY and state != states.DEPLOYING:
            continue
        if record.health.reason_code == states.FAILING_REQUESTS:  # That comes from an alert.
            continue
        job = facts.state.job(record.namespace, record.job_id)
        if job is None or reason.startswith("certificate for "):  # That has its own alert.
            continue
        if state == states.DEGRADED and _missed_run(facts, job):  # That has its own alert.
            continue
        condition, is_batch = _condition("job-unhealthy", job), job.type in BATCH_TYPES
        if state == states.DEPLOYING:
            yield condition.unknown()
            continue
        wait_s = UNHEALTHY_S
        if is_batch and state == states.BLOCKED:
            wait_s = 3600  # Batch jobs routinely wait for capacity or for each other.
        elif state == states.BLOCKED and 'waiting for job "' in reason:
            wait_s = (
                900  # A new stack starts in order, and a dependency that fails has its own alert.
            )
        elif job.periodic and state == states.FAILED:
            wait_s = 0
        yield condition.problem(
            "warning" if is_batch or state == states.DEGRADED else "critical",
            f"The job {'has' if state == states.FAILED else 'is'} {state}: {reason}",
            _inspect(job) + _rollback_offer(facts, job),
            wait_s=wait_s,
            group=_group(job),
        )


def _rollback_offer(facts: Facts, job: Job) -> str:
    """Return a sentence if a stack's release has changed the job in the last hour. Its verdict is final, so nothing else undoes it."""
    if job.submit_time < facts.now_ns - HOUR:
        return ""
    for mark in facts.releases_of(facts.state, job.namespace, [job.id])[-1:]:
        if mark.stack and mark.number > 1 and facts.now_ns - HOUR <= mark.time <= job.submit_time:
            return f" To undo {mark.label}, run {command('stack rollback', job.namespace, mark.stack)}."
    return ""


def memory(facts: Facts) -> Results:
    """Report the kills and shortages that hosts have seen. A job often recovers too quickly for `health` to report it."""
    problems = {}
    for name, host in sorted(facts.hosts.items()):
        for found in host.report.memory:
            job = facts.state.job(found.namespace, found.job_id)
            if job and not job.stop and found.kind in _MEMORY_WAITS_S:
                condition, wait_s = _condition(found.kind, job), _MEMORY_WAITS_S[found.kind]
                cause = f"{found.message} (on {name})"
                # The warning is an incident of its own, so that it does not absorb the message about the kill.
                group = "" if found.kind == "memory-pressure" else _group(job)
                problems[condition.id] = condition.problem(
                    "warning", cause, found.fix, wait_s=wait_s, group=group
                )
    yield from problems.values()
    if any(node.status == "ready" and node.name not in facts.hosts for node in facts.state.nodes()):
        stored = values(facts.state.rows(ALERTS))
        yield from (
            Unknown(a.id) for a in stored if a.kind in _MEMORY_WAITS_S and a.id not in problems
        )


def avoided_nodes(facts: Facts) -> Results:
    """Report the nodes that a batch job avoids. Its retries succeed elsewhere, so job health does not show them."""
    state = facts.state
    problems = {}
    for key in state.histories_with_failures():
        namespace, job_id, _ = key
        job = state.job(namespace, job_id)
        if job is None or job.status == "dead":
            continue
        for node_id, streak in streaks(state, key, facts.now_ns).items():
            node, failure = state.node(node_id), streak.last_failure
            if not streak.is_blamed or node is None or node.status != "ready":
                continue
            condition = _condition("job-avoids-node", job)._replace(object_id=node_id)
            problems[condition.id] = condition.problem(
                "warning",
                f'The job avoids node "{node.name}", because it fails fast there and succeeds '
                f"elsewhere: {end_of(failure).text}",
                f"See {command('alloc status', namespace, failure.id[:8])}, then repair or drain "
                "the node. The job tries it again within about 10 minutes.",
                group=f"avoided-node/{namespace}/{node_id}",
            )
    yield from problems.values()


def failovers(facts: Facts) -> Results:
    """Report the instances that have taken over. A failover is usually too short for `health` to report."""
    state = facts.state
    for row in values(state.rows(schema.SERVICES)):
        if row.status != "failure" or FAILOVER_TAG not in (row.tags or ()):
            continue
        job, node = state.job(row.namespace, row.job_id), state.node(row.node_id)
        # The check also fails while its task is down.
        if job and node and elected(state.services_by_alloc(row.alloc_id)):
            # Each failover is a new incident, so that no earlier alert about the job absorbs its message.
            condition = _condition("job-failed-over", job)._replace(object_id=str(row.modify_index))
            yield condition.problem(
                "warning",
                f'The primary failed, and the instance on node "{node.name}" took over',
                _inspect(job),
                wait_s=4,
            )


def deployments(facts: Facts) -> Results:
    """Report a failed deployment until the next one, for at most an hour. After a rollback, job health does not show it."""
    for deployment in values(facts.state.rows(schema.DEPLOYMENTS)):
        if deployment.status != "failed" or facts.now_ns > deployment.modify_time + HOUR:
            continue
        job = facts.state.job(deployment.namespace, deployment.job_id)
        if job is None or job.stop or job.create_index != deployment.job_create_index:
            continue
        rolled_back = "- rolling back" in deployment.status_description
        if job.version <= deployment.job_version + rolled_back:
            yield _condition("deployment-failed", job).problem(
                "warning",
                f"Version {deployment.job_version}: {deployment.status_description}",
                f"See {command('deployment status', job.namespace, deployment.id[:8])}, then deploy a fix.",
                group=_group(job),
            )


def periodic_runs(facts: Facts) -> Results:
    """Report a run that is late, usually because an earlier one is stuck."""
    for job in select(facts.state.rows(schema.JOBS), "periodic", True):
        if cause := _missed_run(facts, job):
            yield _condition("periodic-run-missed", job).problem(
                "warning", cause, _inspect(job), wait_s=45, group=_group(job)
            )


def _missed_run(facts: Facts, job: Job) -> str:
    """Return which of a job's scheduled runs is late, and why, or ""."""
    if job.periodic is None or not is_launched(job):
        return ""
    key = (job.namespace, job.id)
    submitted_ns = job.submit_time if job.submit_time <= facts.now_ns else 0
    last_ns = max(facts.state.last_launch(*key) or 0, submitted_ns) or facts.now_ns
    reason = ""
    runs_wait = job.periodic.prohibit_overlap or facts.state.count_queued_children(*key)
    unfinished = select(facts.state.rows(schema.JOBS), "live_parent", key) if runs_wait else []
    if launches := list(filter(None, map(launch_of, unfinished))):
        last_ns = min(launches)
        reason = ", because an earlier run has not finished"
    due_ns = launch_after(job, last_ns)
    if due_ns is None or facts.now_ns <= due_ns + _LATE_NS:
        return ""
    return f"The run that was due at {timestamp(due_ns)} did not start{reason}"


def early_deletions(facts: Facts) -> Results:
    """Report for an hour that results were deleted before they expired."""
    for deletion in values(facts.state.rows(schema.RUN_EARLY_DELETIONS)):
        if abs(facts.now_ns - deletion.time) < HOUR:
            namespace = deletion.namespace
            yield Condition("results-deleted-early", f"namespace/{namespace}", namespace).problem(
                "warning",
                f"Results exceeded their limit of {run_limits.MAX_ARCHIVE_BYTES >> 20} MiB, so some were deleted early, most "
                f'recently those of job "{deletion.job_id}" up to {timestamp(deletion.finish_time)}',
                "Shorten the job's `retention`, return large results as output files, or give the job its own namespace.",
            )


def certificates(facts: Facts) -> Results:
    """Report the ingress certificates in use that cannot be issued or renewed, or are about to expire."""
    for row in values(facts.state.rows(WEB_CERTIFICATES)):
        if not row.jobs:
            continue
        condition = Condition("ingress-certificate", f"certificate/{row.name}", row.namespace)
        served = (
            facts.state.rows(WEB_CERTIFICATES).get((row.namespace, "uploaded", row.uploaded)) or row
        )
        left_ns, lifetime_ns = (
            served.not_after_ns - facts.now_ns,
            served.not_after_ns - served.not_before_ns,
        )
        is_urgent = left_ns < min(72 * HOUR, lifetime_ns // 10)
        if row.error or (served.not_after_ns and is_urgent):
            validity = (
                f"Valid until {timestamp(served.not_after_ns)}"
                if served.not_after_ns
                else "No certificate"
            )
            yield condition.problem(
                "critical" if is_urgent else "warning",
                f"{validity}: {row.error or 'it has not been renewed'}",
                f"See {command('ingress certificate list', row.namespace)}.",
                wait_s=180,  # The first retry comes after two minutes.
            )


def channels(facts: Facts) -> Results:
    """Report a broken channel, so that the others can tell someone."""
    for channel in values(facts.state.rows(ALERT_CHANNELS)):
        if channel.error:
            namespace = "" if channel.namespace == ALL_NAMESPACES else channel.namespace
            test = f"nomadpy alerts channel test -namespace '{channel.namespace}' {channel.name}"
            yield Condition("channel-failing", f"channel/{channel.name}", namespace).problem(
                "warning",
                f"Delivery failed: {channel.error}",
                f"Fix the receiver or replace the channel, then run `{test}`.",
                wait_s=300,
            )


def health_webhook(facts: Facts) -> Results:
    """Report a receiver that has stopped accepting events."""
    queue = facts.state.rows(schema.HEALTH_NOTIFICATIONS)
    oldest = next(iter(values(queue)), None)
    if oldest is not None and facts.now_ns - oldest.time > _WEBHOOK_DELAY_NS:
        yield Condition("channel-failing", "health-webhook").problem(
            "warning",
            "The health webhook has not accepted an event for five minutes",
            "Fix the receiver. The leader's log has the error.",
        )


def missing_channels(facts: Facts) -> Results:
    """Report the run results that wait for a channel that does not exist."""
    for key in sorted(facts.state.tables[schema.RUN_NOTICES.name].index_keys("channel")):
        if channel_of(facts.state, key) is None:
            namespace, name = key
            yield Condition("channel-failing", f"channel/{name}", namespace).problem(
                "warning",
                "Run results are waiting for this channel, but no channel of type runs has its name",
                "Add it with `nomadpy alerts channel add -type runs`.",
                wait_s=300,
            )


def _condition(kind: str, job: Job) -> Condition:
    return Condition(kind, f"job/{job.id}", job.namespace)


def _group(job: Job) -> str:
    return f"job/{job.namespace}/{job.id}"


def _inspect(job: Job) -> str:
    return f"See {command('job status', job.namespace, job.id)}."
