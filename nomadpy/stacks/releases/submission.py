"""Submit a plan's jobs to the servers as one release. Functions raise CliError."""

from collections.abc import Sequence

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.monitoring.command_lock import local_user
from nomadpy.api_client.routes.releases import submit_release
from nomadpy.importers.jobs.stack import JobText
from nomadpy.models.stacks.release import ReleaseResponse, ServiceRollout
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.apply import registration
from nomadpy.stacks.plan import StackPlan
from nomadpy.stacks.requests import Row
from nomadpy.stacks.rollout import OTHER_RELEASE_IDS, RELEASE_ID


def admit(client: Client, plan: StackPlan) -> None:
    """Check that the servers would accept the release, before any service is stopped to make way for it."""
    if _is_release(plan):
        request = _request(plan) | {"DryRun": True, "Removed": _removed(plan)}
        submit_release(client, plan.state.namespace, request)


def submit(client: Client, plan: StackPlan) -> tuple[ReleaseResponse, list[tuple[JobText, Row]]]:
    """Return the response, which is empty if there was nothing to submit, and `as_registrations` of it."""
    if not _is_release(plan):
        return ReleaseResponse(), []
    jobs = plan.checked.stack.jobs
    response = submit_release(client, plan.state.namespace, _request(plan))
    steps = response.release.services if response.release else ()
    started = {step.job_id for step in steps if step.index}
    quiet = {change.job for change in plan.changes if change.action in ("unchanged", "run again")}
    for job in jobs:
        if job.id in started and job.id not in quiet:
            client.report(f'Registered job "{job.id}"', "job", job.id)
    for region, release in response.other_regions.items():
        client.report(one_line(f'Submitted release {release.number} in region "{region}"'))
    return response, as_registrations(jobs, response)


def as_registrations(
    jobs: Sequence[JobText], response: ReleaseResponse
) -> list[tuple[JobText, Row]]:
    """Return each job with the equivalent of a registration's response. A job in another region has no evaluation."""
    release = response.release
    steps = {step.job_id: step for step in release.services} if release else {}
    other_ids = {region: other.id for region, other in response.other_regions.items()}
    registered = []
    for job in jobs:
        step = steps.get(job.id) or ServiceRollout(job_id=job.id)
        row = {
            RELEASE_ID: release.id if release else "",
            OTHER_RELEASE_IDS: other_ids,
            "EvalID": step.eval_id,
            "EvalCreateIndex": step.index if step.eval_id else 0,
            "JobModifyIndex": step.job_modify_index if step.index else 0,
            "Warnings": response.warnings.get(job.id, ""),
            "Index": release.create_index if release else 0,
        }
        registered.append((job, row))
    return registered


def _is_release(plan: StackPlan) -> bool:
    """A plan without jobs still changes the history if it rolls back, or removes only some of the stack's jobs."""
    if plan.checked.stack.jobs:
        return True
    removed = _removed(plan)
    return bool((removed or plan.scope.rollback_to) and plan.state.jobs.keys() - set(removed))


def _removed(plan: StackPlan) -> list[str]:
    return [stub.id for stub in plan.checked.pruned if not stub.parent_id]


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
