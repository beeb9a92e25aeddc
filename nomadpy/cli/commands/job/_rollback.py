"""The `job rollback` command."""

from __future__ import annotations

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.job._stack_hints import warn_of_split_stack
from nomadpy.cli.commands.job.commands import _follow, _show_warnings
from nomadpy.cli.commands.job.diff import diff_lines
from nomadpy.cli.core.command import DETACH, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag
from nomadpy.cli.core.hints import proposed
from nomadpy.cli.core.id_lookup import find_job, in_namespace
from nomadpy.cli.core.output import each_line, say, warn
from nomadpy.models.jobs._stack_meta import STACK_KEY
from nomadpy.stacks.requests import job_versions


@command(
    "job rollback [options] <job>",
    "Deploy the job's previous good release, and keep the current counts. Scaling does not create a release, and "
    "releases whose deployment failed are skipped. Volumes and your variables do not change, but the files and "
    "secrets that `up` uploaded are reverted.\n\n"
    "The release that you leave is no longer marked as stable, so a second rollback goes further back. To undo a "
    "rollback or choose a version, use `nomadpy job revert`.",
    flags=(Flag("dry-run", "Show what would change, and exit."), DETACH, VERBOSE),
    operands=(1, 1),
    examples=("nomadpy job rollback web",),
)
def rollback(call: Call) -> int:
    """Return a job to its previous good release."""
    job = find_job(call.client, call.operand())
    path, query = f"/v1/job/{escaped(job['ID'])}/rollback", in_namespace(job)
    plan = call.client.get(path, query, doing="planning the rollback")
    if plan["TargetVersion"] is None:
        history = proposed(
            call.client.settings, "job history", [job["ID"]], namespace=job["Namespace"]
        )
        raise CliError(
            f'Job "{job["ID"]}" has no earlier release that deployed successfully. To choose a version for'
            f" `nomadpy job revert`, run: {history}"
        )
    _check_stack_job(call, job["Namespace"], job["ID"], plan["TargetVersion"])
    warn_of_split_stack(call.client, job)
    versions = f"from version {plan['CurrentVersion']} to version {plan['TargetVersion']}"
    if call.options.on("dry-run"):
        say(f"Would roll back {versions}:\n{each_line(diff_lines(plan['Diff']))}")
        return 0
    warn(f"Rolling back {versions}, the previous good release")
    body = {"EnforcePriorVersion": plan["CurrentVersion"]}
    response = call.client.put(path, body, query, doing="rolling back job")
    _show_warnings(response)
    return _follow(call, response.get("EvalID", ""), "Job rolled back")


def _check_stack_job(call: Call, namespace: str, job_id: str, version: int) -> None:
    """Name the uploaded files and secrets that the rollback reverts. Raises CliError if it would lose data."""
    versions = job_versions(call.client, namespace, job_id)
    target = next((job for job in versions if job["Version"] == version), None)
    if target is None or STACK_KEY not in (target["Meta"] or {}):
        return
    from nomadpy.stacks.data_changes import detached
    from nomadpy.stacks.release_files import changed_files, edited_variables

    for change in changed_files(call.client, versions[0], target):
        warn(each_line([f"The rollback reverts the {change.kind} {change.target}"]))
    losses = [f"  It {loss}" for loss in detached(versions[0], target)]
    edited = edited_variables(call.client, versions[0], target)
    losses += [f'  It reverts what was written to the variable "{path}"' for path in edited]
    if losses:
        words = [job_id, str(version)]
        revert = proposed(call.client.settings, "job revert", words, namespace=namespace)
        head = "No changes were made, because the rollback affects stored data:"
        raise CliError(each_line([head, *losses, f"To proceed anyway, run: {revert}"]))
