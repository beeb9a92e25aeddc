"""Plan one job's rollback, and protect its data if it belongs to a stack."""

import msgspec

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import view, views
from nomadpy.jobspec.diff_text import diff_lines
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.jobs.job import Job
from nomadpy.models.replies import JobRollbackPlan
from nomadpy.runtime.printable import each_line
from nomadpy.stacks.operations.job_hints import warn_of_split_stack
from nomadpy.stacks.requests import job_versions
lazy from nomadpy.stacks.data_changes import detached, returns_to_earlier_data
lazy from nomadpy.stacks.release_files import changed_files, edited_variables


def plan_job_rollback(
    client: Client, job_id: str, namespace: str, *, allow_detach: bool = False
) -> JobRollbackPlan:
    """Raises CliError if the job has no earlier good release, or if returning to it would lose data."""
    path, query = f"/v1/job/{escaped(job_id)}/rollback", {"namespace": namespace}
    plan = view(JobRollbackPlan, client.get(path, query, doing="planning the rollback"))
    if plan.target_version is None:
        history = format_command(client.settings, "job history", [job_id], namespace=namespace)
        raise CliError(
            f'Job "{job_id}" has no earlier release that deployed successfully. To choose a version for'
            f" `nomadpy job revert`, run: {history}"
        )
    _check_stack_job(client, namespace, job_id, plan.target_version, allow_detach)
    warn_of_split_stack(client, job_id, namespace)
    return plan


def describe_job_rollback(plan: JobRollbackPlan) -> str:
    """Format a dry run."""
    head = f"Would roll back from version {plan.current_version} to version {plan.target_version}:"
    return each_line(
        [head, *diff_lines(msgspec.to_builtins(plan.diff)), *plan.warnings.splitlines()]
    )


def _check_stack_job(
    client: Client, namespace: str, job_id: str, version: int, allow_detach: bool
) -> None:
    """Name the uploaded files and secrets that the rollback reverts. Raises CliError if it would lose data."""
    versions = views(Job, job_versions(client, namespace, job_id))
    target = next((job for job in versions if job.version == version), None)
    if target is None or owning_stack(target) is None:
        return
    for change in changed_files(client, versions[0], target):
        client.warn(each_line([f"The rollback reverts the {change.kind} {change.target}"]))
    losses = [
        f"  It {loss}"
        for loss in detached(versions[0], target)
        if not (allow_detach or returns_to_earlier_data(loss, target, versions))
    ]
    edited = edited_variables(client, versions[0], target)
    losses += [f'  It reverts what was written to the variable "{path}"' for path in edited]
    if losses:
        words = [job_id, str(version)]
        revert = format_command(client.settings, "job revert", words, namespace=namespace)
        head = "No changes were made, because the rollback affects stored data:"
        raise CliError(each_line([head, *losses, f"To proceed anyway, run: {revert}"]))
