"""The `deployment` commands, plus `job deployments` and `job promote`."""

import contextlib
from typing import Any

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.cli.commands.job.regions import show_regions
from nomadpy.cli.commands.job.status import allocs_table
from nomadpy.cli.core.command import DETACH, JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, many, text
from nomadpy.cli.core.id_lookup import find_deployment, find_job, in_namespace, say_none
from nomadpy.cli.core.open_ui import UI, job_page, open_page
from nomadpy.cli.core.output import pairs, say, section, short, table
from nomadpy.cli.progress.deployment_rows import deployed_table, waiting_lines
from nomadpy.cli.progress.follow import Follower
from nomadpy.runtime.printable import each_line

Row = dict[str, Any]

_PROMOTE = (
    many("group", "Promote only this task group. Can be repeated.", "group"),
    DETACH,
    VERBOSE,
)


@command(
    "deployment list [options]",
    "List deployments.",
    flags=(text("filter", "Filter the results with an expression.", "filter"), JSON, VERBOSE),
)
def list_(call: Call) -> int:
    """List deployments."""
    query = {"filter": call.options.text("filter") or None}
    rows = call.client.get("/v1/deployments", query, doing="querying deployments")
    if not call.formatted(rows):
        _print_list(call, rows)
    return 0


@command(
    "deployment status [options] [<deployment>]",
    "Show a deployment's status, including its task groups and allocations.",
    flags=(
        JSON,
        Flag("monitor", "Monitor the deployment until it finishes."),
        UI,
        VERBOSE,
        text("wait", "Ignored. Updates are shown as they happen.", "duration"),
    ),
    operands=(0, 1),
    examples=("nomadpy deployment status -monitor 8c2d41b7",),
)
def status(call: Call) -> int:
    """Show a deployment's status."""
    if not call.operands:
        rows = call.client.get("/v1/deployments", doing="querying deployments")
        if not call.formatted(rows):
            _print_list(call, rows)
        return 0
    stub = find_deployment(call.client, call.operand())
    # The list response does not include what a deployment is waiting for.
    deployment = call.client.get(f"/v1/deployment/{stub['ID']}", doing="querying deployment")
    page = job_page({"ID": deployment["JobID"], "Namespace": deployment["Namespace"]})
    open_page(call, f"{page}/deployments")
    if call.formatted(deployment):
        return 0
    if call.options.on("monitor"):
        return Follower.of(call).deployment(deployment["ID"])
    say(
        pairs(
            [
                ("ID", short(deployment["ID"], call.id_length)),
                ("Job ID", deployment["JobID"]),
                ("Job Version", deployment["JobVersion"]),
                ("Status", deployment["Status"]),
                ("Description", deployment["StatusDescription"]),
            ]
        )
    )
    if deployment.get("IsMultiregion"):
        with contextlib.suppress(ApiError):  # the job may have been purged
            path, query = (
                f"/v1/job/{escaped(deployment['JobID'])}",
                {"namespace": deployment["Namespace"]},
            )
            show_regions(
                call.client, call.client.get(path, query, doing="querying job"), call.id_length
            )
    section("Deployed", deployed_table(deployment))
    if waiting := waiting_lines(deployment):
        section("Waiting For", each_line(waiting))
    allocs = call.client.get(
        f"/v1/deployment/allocations/{deployment['ID']}", doing="querying allocations"
    )
    if allocs:
        section("Allocations", allocs_table(allocs, call.id_length))
    return 0


@command(
    "job deployments [options] <job>",
    "List a job's deployments.",
    flags=(
        Flag("all", "Include deployments from earlier jobs with the same ID."),
        JSON,
        Flag("latest", "Show only the latest deployment."),
        VERBOSE,
    ),
    operands=(1, 1),
)
def of_job(call: Call) -> int:
    """List a job's deployments."""
    stub = find_job(call.client, call.operand())
    path, scope = f"/v1/job/{escaped(stub['ID'])}", in_namespace(stub)
    if call.options.on("latest"):
        deployment = call.client.get(f"{path}/deployment", scope, doing="querying deployment")
        if not call.formatted(deployment):
            say(_table([deployment], call.id_length) if deployment else "No deployment found")
        return 0
    query = {**scope, "all": call.options.on("all")}
    rows = call.client.get(f"{path}/deployments", query, doing="querying deployments")
    if not call.formatted(rows):
        say(_table(rows, call.id_length) if rows else "No deployments found")
    return 0


@command(
    "deployment fail [options] <deployment>",
    "Mark a deployment as failed. If a group sets auto_revert, the job rolls back to its last stable version.",
    flags=(DETACH, VERBOSE),
    operands=(1, 1),
    examples=("nomadpy deployment fail 8c2d41b7",),
)
def fail(call: Call) -> int:
    """Mark a deployment as failed."""
    deployment = find_deployment(call.client, call.operand())
    body = {"DeploymentID": deployment["ID"]}
    response = call.client.put(
        f"/v1/deployment/fail/{deployment['ID']}", body, doing="failing deployment"
    )
    say(f'Deployment "{short(deployment["ID"], call.id_length)}" failed')
    if (version := response.get("RevertedJobVersion")) is not None:
        say(f"Auto-reverted to job version {version}")
    if not response.get("EvalID") or call.options.on("detach"):
        return 0
    Follower.of(call).evaluation(response["EvalID"])
    return 0


@command(
    "deployment pause [options] <deployment>",
    "Pause a deployment.",
    flags=(VERBOSE,),
    operands=(1, 1),
)
def pause(call: Call) -> int:
    """Pause a deployment."""
    return _set_paused(call, paused=True)


@command(
    "deployment promote [options] <deployment>",
    "Promote a deployment's healthy canaries so that the new version replaces the old one.",
    flags=_PROMOTE,
    operands=(1, 1),
    examples=("nomadpy deployment promote 8c2d41b7",),
)
def promote(call: Call) -> int:
    """Promote a deployment's canaries."""
    return _promote(call, find_deployment(call.client, call.operand()))


@command(
    "job promote [options] <job>",
    "Promote the healthy canaries in a job's latest deployment so that the new version replaces the old one.",
    flags=_PROMOTE,
    operands=(1, 1),
    examples=("nomadpy job promote web",),
)
def promote_job(call: Call) -> int:
    """Promote a job's canaries."""
    stub = find_job(call.client, call.operand())
    path = f"/v1/job/{escaped(stub['ID'])}/deployment"
    deployment = call.client.get(path, in_namespace(stub), doing="querying deployment")
    if not deployment:
        raise CliError(f'Job "{stub["ID"]}" has no deployment to promote')
    return _promote(call, deployment)


def _promote(call: Call, deployment: Row) -> int:
    groups = call.options.many("group")
    body = {"DeploymentID": deployment["ID"], "All": not groups, "Groups": groups or None}
    response = call.client.put(
        f"/v1/deployment/promote/{deployment['ID']}", body, doing="promoting deployment"
    )
    if not response.get("EvalID") or call.options.on("detach"):
        say(f'Deployment "{short(deployment["ID"], call.id_length)}" promoted')
        return 0
    return Follower.of(call).evaluation(response["EvalID"])


@command(
    "deployment resume [options] <deployment>",
    "Resume a paused deployment.",
    flags=(DETACH, VERBOSE),
    operands=(1, 1),
)
def resume(call: Call) -> int:
    """Resume a paused deployment."""
    return _set_paused(call, paused=False)


@command(
    "deployment unblock [options] <deployment>",
    "Unblock a multiregion deployment that is waiting for other regions.",
    flags=(DETACH, VERBOSE),
    operands=(1, 1),
)
def unblock(call: Call) -> int:
    """Unblock a multiregion deployment."""
    deployment = find_deployment(call.client, call.operand())
    body = {"DeploymentID": deployment["ID"]}
    response = call.client.put(
        f"/v1/deployment/unblock/{deployment['ID']}", body, doing="unblocking deployment"
    )
    say(f'Deployment "{short(deployment["ID"], call.id_length)}" unblocked')
    if not response.get("EvalID") or call.options.on("detach"):
        return 0
    return Follower.of(call).evaluation(response["EvalID"])


def _set_paused(call: Call, *, paused: bool) -> int:
    deployment = find_deployment(call.client, call.operand())
    body = {"DeploymentID": deployment["ID"], "Pause": paused}
    action = "pausing deployment" if paused else "resuming deployment"
    call.client.put(f"/v1/deployment/pause/{deployment['ID']}", body, doing=action)
    say(
        f'Deployment "{short(deployment["ID"], call.id_length)}" {"paused" if paused else "resumed"}'
    )
    return 0


def _print_list(call: Call, rows: list[Row]) -> None:
    if rows:
        say(_table(rows, call.id_length))
    else:
        say_none(call.client, "No deployments found")


def _table(rows: list[Row], length: int) -> str:
    return table(
        "ID|Job ID|Job Version|Status|Description",
        [
            [
                short(r["ID"], length),
                r["JobID"],
                r["JobVersion"],
                r["Status"],
                r["StatusDescription"],
            ]
            for r in rows
        ],
    )
