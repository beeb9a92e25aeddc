"""The `job rollback` command."""

from nomadpy.api_client.client import escaped
from nomadpy.cli.commands.job.commands import _follow, _show_warnings
from nomadpy.cli.core.command import DETACH, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag
from nomadpy.cli.core.id_lookup import find_job, in_namespace
from nomadpy.cli.core.output import say, warn
from nomadpy.stacks.operations.job_rollback import describe_job_rollback, plan_job_rollback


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
    plan = plan_job_rollback(call.client, job["ID"], job["Namespace"])
    versions = f"from version {plan.current_version} to version {plan.target_version}"
    if call.options.on("dry-run"):
        say(describe_job_rollback(plan))
        return 0
    warn(f"Rolling back {versions}, the previous good release")
    body = {"EnforcePriorVersion": plan.current_version}
    response = call.client.put(path, body, query, doing="rolling back job")
    _show_warnings(response)
    return _follow(call, response.get("EvalID", ""), "Job rolled back")
