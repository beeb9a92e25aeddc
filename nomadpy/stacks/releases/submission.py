"""Submit a plan's jobs to the servers as one release. Functions raise CliError."""

from collections.abc import Sequence
from functools import partial

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.monitoring.command_lock import local_user
from nomadpy.api_client.routes.releases import submit_release
from nomadpy.importers.jobs.stack import JobText
from nomadpy.models.stacks.release import StackRelease
from nomadpy.stacks.apply import registration
from nomadpy.stacks.plan import StackPlan
from nomadpy.stacks.releases.without_leader import announce
from nomadpy.stacks.requests import Row
from nomadpy.stacks.rollout import RELEASE_ID


def admit(client: Client, plan: StackPlan) -> None:
    """Check that the servers would accept the release, before any service is stopped to make way for it."""
    removed = [stub.id for stub in plan.checked.pruned if not stub.parent_id]
    if plan.checked.stack.jobs:
        submit_release(
            client, plan.state.namespace, _request(plan) | {"DryRun": True, "Removed": removed}
        )


def submit(
    client: Client, plan: StackPlan
) -> tuple[StackRelease, list[tuple[JobText, Row]]] | None:
    """Return the release, and each job with the equivalent of a registration's response. None means that nothing was submitted."""
    jobs = plan.checked.stack.jobs
    if not jobs:
        return None
    namespace = plan.state.namespace
    response = submit_release(client, namespace, _request(plan), partial(announce, client))
    if response is None or (release := response.release) is None:
        return None
    started = {step.job_id for step in release.services if step.index}
    quiet = {change.job for change in plan.changes if change.action in ("unchanged", "run again")}
    for job in jobs:
        if job.id in started and job.id not in quiet:
            client.report(f'Registered job "{job.id}"', "job", job.id)
    return release, as_registrations(jobs, release, response.warnings)


def as_registrations(
    jobs: Sequence[JobText], release: StackRelease, warnings: dict[str, str]
) -> list[tuple[JobText, Row]]:
    """Return each of a release's jobs with the equivalent of a registration's response."""
    steps = {step.job_id: step for step in release.services}
    registered = []
    for job in jobs:
        step = steps[job.id]
        row = {
            RELEASE_ID: release.id,
            "EvalID": step.eval_id,
            "EvalCreateIndex": step.index if step.eval_id else 0,
            "JobModifyIndex": step.job_modify_index if step.index else 0,
            "Warnings": warnings.get(job.id, ""),
            "Index": release.create_index,
        }
        registered.append((job, row))
    return registered


def _request(plan: StackPlan) -> Row:
    lock = plan.scope.lock
    origin = msgspec.structs.replace(plan.scope.origin, user=(lock and lock.origin) or local_user())
    return {
        "Stack": plan.state.name,
        "Jobs": list(map(registration, plan.checked.stack.jobs)),
        "UpdateGroups": plan.update_groups,
        "RollbackTo": plan.scope.rollback_to,
        "RunMigrations": plan.scope.runs_migrations,
        "IgnoreRequests": plan.scope.ignore_requests,
        "Origin": msgspec.to_builtins(origin),
    }
