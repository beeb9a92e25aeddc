"""`eval status`, `eval list` and `eval delete`."""

from __future__ import annotations

from nomadpy.cli.command import JSON, VERBOSE, Call, command
from nomadpy.cli.errors import CliError, UsageError
from nomadpy.cli.files.text_input import agreed
from nomadpy.cli.flags import Flag, number, text
from nomadpy.cli.job.status import allocs_table, evaluations_table
from nomadpy.cli.lookup import find_eval, say_none
from nomadpy.cli.output import each_line, pairs, say, section, short, stamp
from nomadpy.cli.progress.follow import Follower
from nomadpy.cli.progress.placement import failures
from nomadpy.cli.web import UI, open_page


@command(
    "eval status [options] <evaluation>",
    "Show an evaluation, and why it could not place what it could not.",
    flags=(JSON, Flag("monitor", "Follow it to its end."), UI, VERBOSE),
    operands=(1, 1),
    examples=("nomadpy eval status 2b7e90d4",),
)
def status(call: Call) -> int:
    """Show or follow."""
    found = find_eval(call.client, call.operand())
    length = call.id_length
    open_page(call, f"evaluations?currentEval={found['ID']}")
    if call.options.on("monitor"):
        return Follower.of(call).evaluation(found["ID"])
    if call.formatted(found):
        return 0
    rows: list[tuple[str, object]] = [
        ("ID", short(found["ID"], length)),
        ("Create Time", stamp(found["CreateTime"])),
        ("Modify Time", stamp(found["ModifyTime"])),
        ("Status", found["Status"]),
        ("Status Description", found.get("StatusDescription") or found["Status"]),
        ("Type", found["Type"]),
        ("TriggeredBy", found["TriggeredBy"]),
        ("Job ID", found["JobID"]),
        ("Namespace", found["Namespace"]),
        ("Priority", found["Priority"]),
        ("Placement Failures", bool(found.get("FailedTGAllocs"))),
    ]
    for label, key in (
        ("Node ID", "NodeID"),
        ("Previous Eval", "PreviousEval"),
        ("Next Eval", "NextEval"),
        ("Blocked Eval", "BlockedEval"),
        ("Deployment ID", "DeploymentID"),
    ):
        if found.get(key):
            rows.append((label, short(found[key], length)))
    say(pairs(rows))
    if found.get("FailedTGAllocs"):
        section("Failed Placements", each_line(failures(call.client, found["FailedTGAllocs"])))
        if blocked := found.get("BlockedEval"):
            say(
                f'\nEvaluation "{short(blocked, length)}" waiting for additional capacity to place remainder'
            )
    allocs = call.client.get(
        f"/v1/evaluation/{found['ID']}/allocations", doing="querying allocations"
    )
    if allocs:
        section("Allocations", allocs_table(allocs, length))
    return 0


@command(
    "eval list [options]",
    "List evaluations.",
    flags=(
        text("filter", "Only those that match this expression.", "filter"),
        text("job", "Only of this job.", "job"),
        JSON,
        text("page-token", "Begin at this token.", "token"),
        number("per-page", "How many."),
        text("status", "Only with this status.", "status"),
        UI,
        VERBOSE,
    ),
)
def list_(call: Call) -> int:
    """List."""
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
    """\
Delete one evaluation, or all that match a filter, in every namespace. It is meant for servers that have far more of them
than they can schedule. The broker must be paused first:

    nomadpy operator scheduler set-config -pause-eval-broker=true

What a living job still needs is not deleted.""",
    flags=(
        text("filter", "Delete those that match this expression.", "filter"),
        Flag("yes", "Do not ask before deleting by filter."),
    ),
    operands=(0, 1),
)
def delete(call: Call) -> int:
    """Delete."""
    expression, client = call.options.text("filter"), call.client
    if bool(expression) == bool(call.operands):
        raise UsageError("Name one evaluation, or give -filter")
    answer = client.get("/v1/operator/scheduler/configuration", doing="querying the scheduler")
    if not answer["SchedulerConfig"]["PauseEvalBroker"]:
        raise CliError(
            "The eval broker is not paused, and evaluations can only be deleted while it is.\n"
            "Pause it with: nomadpy operator scheduler set-config -pause-eval-broker=true"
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
            say("Cancelled; nothing was deleted")
            return 0
        body = {"Filter": expression}
    done, _ = client.ask("DELETE", "/v1/evaluations", body=body, doing="deleting evaluations")
    say(f"Deleted {_evaluations(done['Count'])}")
    if left := count - done["Count"]:
        say(f"Left {_evaluations(left)} that living jobs still need")
    return 0


def _evaluations(count: int) -> str:
    return "1 evaluation" if count == 1 else f"{count} evaluations"
