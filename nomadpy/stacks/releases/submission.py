"""Submit a plan's jobs to the servers as one release. Functions raise CliError."""

from collections.abc import Sequence

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.monitoring.command_lock import local_user
from nomadpy.api_client.routes.releases import roll_back, submit_release
from nomadpy.importers.jobs.stack import JobText
from nomadpy.models.stacks.release import ReleaseResponse, ServiceRollout, StackRevision
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.apply import registration
from nomadpy.stacks.jobs import stack_jobs
from nomadpy.stacks.plan import StackPlan
from nomadpy.stacks.requests import Row
from nomadpy.stacks.rollout import OTHER_RELEASE_IDS, RELEASE_ID


def admit(client: Client, plan: StackPlan) -> ReleaseResponse:
    """Check that the servers would accept the release, before any service is stopped to make way for it."""
    if not _is_release(plan):
        return ReleaseResponse()
    request = _request(plan, plan.scope.expected) | {"DryRun": True, "Removed": _removed(plan)}
    return _send(client, plan, request)


def check_revision(client: Client, plan: StackPlan) -> None:
    """Raise CliError unless the servers confirm that the stack is at the plan's expected revision."""
    if not admit(client, plan).revision_checked:
        raise CliError(
            "No changes were made, because the servers cannot check that the stack is as it was planned. "
            "Finish their upgrade, and use the region that the stack's jobs are in."
        )


def submit(client: Client, plan: StackPlan) -> tuple[ReleaseResponse, list[tuple[JobText, Row]]]:
    """Return the response, which is empty if there was nothing to submit, and `as_registrations` of it."""
    if not _is_release(plan):
        return ReleaseResponse(), []
    jobs = plan.checked.stack.jobs
    request = _request(plan, _after_preparation(client, plan))
    response = _send(client, plan, request)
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


def _send(client: Client, plan: StackPlan, request: Row) -> ReleaseResponse:
    if plan.scope.versions is None:
        return submit_release(client, plan.state.namespace, request)
    fields = ("Stack", "RollbackTo", "UpdateGroups", "RunMigrations", "Origin", "DryRun")
    body = {name: request[name] for name in fields if name in request}
    return roll_back(client, plan.state.namespace, body | {"Versions": dict(plan.scope.versions)})


def _is_release(plan: StackPlan) -> bool:
    """A plan without jobs still changes the history if it rolls back, or removes only some of the stack's jobs."""
    if plan.checked.stack.jobs:
        return True
    removed = _removed(plan)
    return bool((removed or plan.scope.rollback_to) and plan.state.jobs.keys() - set(removed))


def _removed(plan: StackPlan) -> list[str]:
    return [stub.id for stub in plan.checked.pruned if not stub.parent_id]


def _after_preparation(client: Client, plan: StackPlan) -> StackRevision | None:
    """Return the expected revision, with the jobs that this deployment has itself stopped or removed since."""
    if (expected := plan.scope.expected) is None:
        return None
    removed = _removed(plan)
    indexes = {job_id: index for job_id, index in expected.jobs.items() if job_id not in removed}
    stopped = {job.id for job in plan.exited_jobs()}
    if (storage := plan.checked.stack.storage) and storage.seeds:
        stopped |= indexes.keys()
    for job in stack_jobs(client, plan.state.name, plan.state.namespace) if stopped else ():
        if job.stop and job.id in stopped:
            indexes[job.id] = job.job_modify_index
    return msgspec.structs.replace(expected, jobs=indexes)


def _request(plan: StackPlan, expected: StackRevision | None) -> Row:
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
        "PromotedFrom": plan.scope.promoted_from,
        "Expected": msgspec.to_builtins(expected),
    }
