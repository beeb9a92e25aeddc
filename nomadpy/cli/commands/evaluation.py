"""The `eval status`, `eval list`, and `eval delete` commands."""

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.monitoring.placement import failures
from nomadpy.api_client.settings import format_command
from nomadpy.cli.commands.job.status import allocs_table, evaluations_table
from nomadpy.cli.core.command import JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, number, text
from nomadpy.cli.core.id_lookup import find_eval, say_none
from nomadpy.cli.core.open_ui import UI, open_page
from nomadpy.cli.core.output import agreed, pairs, say, section, short, stamp, warn
from nomadpy.cli.progress.follow import Follower
from nomadpy.runtime.printable import each_line


@command(
    "eval status [options] <evaluation>",
    "Show an evaluation's status and the reasons for any placement failures.",
    flags=(JSON, Flag("monitor", "Monitor the evaluation until it finishes."), UI, VERBOSE),
    operands=(1, 1),
    examples=("nomadpy eval status 2b7e90d4",),
)
def status(call: Call) -> int:
    """Show an evaluation's status."""
    evaluation = find_eval(call.client, call.operand())
    length = call.id_length
    open_page(call, f"evaluations?currentEval={evaluation['ID']}")
    if call.options.on("monitor"):
        return Follower.of(call).evaluation(evaluation["ID"])
    if call.formatted(evaluation):
        return 0
    rows: list[tuple[str, object]] = [
        ("ID", short(evaluation["ID"], length)),
        ("Create Time", stamp(evaluation["CreateTime"])),
        ("Modify Time", stamp(evaluation["ModifyTime"])),
        ("Status", evaluation["Status"]),
        ("Status Description", evaluation.get("StatusDescription") or evaluation["Status"]),
        ("Type", evaluation["Type"]),
        ("TriggeredBy", evaluation["TriggeredBy"]),
        ("Job ID", evaluation["JobID"]),
        ("Namespace", evaluation["Namespace"]),
        ("Priority", evaluation["Priority"]),
        ("Placement Failures", bool(evaluation.get("FailedTGAllocs"))),
    ]
    for label, key in (
        ("Node ID", "NodeID"),
        ("Previous Eval", "PreviousEval"),
        ("Next Eval", "NextEval"),
        ("Blocked Eval", "BlockedEval"),
        ("Deployment ID", "DeploymentID"),
    ):
        if evaluation.get(key):
            rows.append((label, short(evaluation[key], length)))
    say(pairs(rows))
    if evaluation.get("FailedTGAllocs"):
        section("Failed Placements", each_line(failures(call.client, evaluation["FailedTGAllocs"])))
        if blocked := evaluation.get("BlockedEval"):
            say(
                f'\nEvaluation "{short(blocked, length)}" waiting for additional capacity to place remainder'
            )
    allocs = call.client.get(
        f"/v1/evaluation/{evaluation['ID']}/allocations", doing="querying allocations"
    )
    if allocs:
        section("Allocations", allocs_table(allocs, length))
    return 0


@command(
    "eval list [options]",
    "List evaluations.",
    flags=(
        text("filter", "Filter the results with an expression.", "filter"),
        text("job", "Show only results for this job.", "job"),
        JSON,
        text("page-token", "The pagination token to start from.", "token"),
        number("per-page", "The number of results per page."),
        text("status", "Show only evaluations with this status.", "status"),
        UI,
        VERBOSE,
    ),
)
def list_(call: Call) -> int:
    """List evaluations."""
    options = call.options
    query = {
        "filter": options.text("filter") or None,
        "job": options.text("job") or None,
        "status": options.text("status") or None,
        "per_page": options.number("per-page"),
        "next_token": options.text("page-token") or None,
    }
    rows = call.client.get("/v1/evaluations", query, doing="querying evaluations")
    open_page(call, "evaluations")
    if call.formatted(rows):
        return 0
    if rows:
        say(evaluations_table(rows, call.id_length))
    else:
        say_none(call.client, "No evals found")
    return 0


@command(
    "eval delete [options] [<evaluation>]",
    "Delete one evaluation, or all evaluations in any namespace that match a filter. "
    "Use this to recover when the servers have more evaluations than they can process. "
    "Evaluations that active jobs still need are kept.\n\n"
    "Pause the eval broker first:\n\n"
    "  nomadpy operator scheduler set-config -pause-eval-broker=true",
    flags=(
        text("filter", "Delete the evaluations that match this expression.", "filter"),
        Flag("yes", "Skip the confirmation prompt when deleting by filter."),
    ),
    operands=(0, 1),
)
def delete(call: Call) -> int:
    """Delete evaluations."""
    expression, client = call.options.text("filter"), call.client
    if bool(expression) == bool(call.operands):
        raise UsageError("Specify either an evaluation ID or -filter")
    response = client.get("/v1/operator/scheduler/configuration", doing="querying the scheduler")
    configure = format_command(client.settings, "operator scheduler set-config", namespace="")
    if not response["SchedulerConfig"]["PauseEvalBroker"]:
        raise CliError(
            "The eval broker must be paused before you can delete evaluations.\n"
            f"To pause it, run: {configure} -pause-eval-broker=true\n"
            "That stops all scheduling until you set it back to false."
        )
    count = 1
    if call.operands:
        body: dict[str, object] = {"EvalIDs": [find_eval(client, call.operand())["ID"]]}
    else:
        query = {"filter": expression, "namespace": "*"}
        count = client.get("/v1/evaluations/count", query, doing="counting evaluations")["Count"]
        if not count:
            say("No evaluations match the filter")
            return 0
        if not call.options.on("yes") and not agreed(f"Delete {_evaluations(count)}?"):
            say("Canceled. Nothing was deleted.")
            return 0
        body = {"Filter": expression}
    done, _ = client.request("DELETE", "/v1/evaluations", body=body, doing="deleting evaluations")
    say(f"Deleted {_evaluations(done['Count'])}")
    if remaining := count - done["Count"]:
        say(f"Kept {_evaluations(remaining)} that active jobs still need")
    warn(f"Scheduling is still paused. To resume it, run: {configure} -pause-eval-broker=false")
    return 0


def _evaluations(count: int) -> str:
    return "1 evaluation" if count == 1 else f"{count} evaluations"
