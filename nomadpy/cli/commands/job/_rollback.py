"""The `job rollback` command."""

from __future__ import annotations

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.job.commands import _follow, _show_warnings
from nomadpy.cli.commands.job.diff import diff_lines
from nomadpy.cli.core.command import DETACH, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag
from nomadpy.cli.core.hints import proposed
from nomadpy.cli.core.id_lookup import find_job, in_namespace
from nomadpy.cli.core.output import each_line, say, warn


@command(
    "job rollback [options] <job>",
    "Deploy the job's previous good release, and keep the current counts. Scaling does not create a release, and "
    "releases whose deployment failed are skipped. Variables and volumes do not change.\n\n"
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
    versions = f"from version {plan['CurrentVersion']} to version {plan['TargetVersion']}"
    if call.options.on("dry-run"):
        say(f"Would roll back {versions}:\n{each_line(diff_lines(plan['Diff']))}")
        return 0
    warn(f"Rolling back {versions}, the previous good release")
    body = {"EnforcePriorVersion": plan["CurrentVersion"]}
    response = call.client.put(path, body, query, doing="rolling back job")
    _show_warnings(response)
    return _follow(call, response.get("EvalID", ""), "Job rolled back")
