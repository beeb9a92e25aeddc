"""The `recommendation` commands, which manage task resource recommendations."""

from typing import Any

from nomadpy.cli.core.command import DETACH, JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, text
from nomadpy.cli.core.id_lookup import find_by_prefix, say_none
from nomadpy.cli.core.output import pairs, say, section, stamp, table, warn
from nomadpy.cli.progress.follow import INTERRUPTED, Follower

_PATH = "/v1/recommendations"
_TITLES = "ID|Namespace|Job|Group|Task|Resource|Current|Value"
_KEYS = ("ID", "Namespace", "JobID", "Group", "Task", "Resource", "Current", "Value")


@command(
    "recommendation list [options]",
    "List CPU (MHz) and memory (MiB) recommendations for tasks.",
    flags=(
        text("job", "Show only results for this job.", "job"),
        text("group", "Show only results for this group. Requires -job.", "group"),
        text("task", "Show only results for this task. Requires -group.", "task"),
        JSON,
    ),
)
def list_(call: Call) -> int:
    """List resource recommendations."""
    query = {name: call.options.text(name) or None for name in ("job", "group", "task")}
    recommendations = call.client.get(_PATH, query, doing="listing recommendations")
    if call.formatted(recommendations):
        return 0
    if recommendations:
        rows = [[row[key] for key in _KEYS] for row in recommendations]
        rows.sort(key=lambda row: row[1:])
        say(table(_TITLES, rows))
    else:
        say_none(call.client, "No recommendations found")
    return 0


@command(
    "recommendation info [options] <recommendation>",
    "Show a recommendation and the usage data behind it.",
    flags=(JSON,),
    operands=(1, 1),
)
def info(call: Call) -> int:
    """Show a recommendation."""
    recommendation = _find(call, call.operand())
    if not call.formatted(recommendation):
        rows = [
            (title, recommendation[key])
            for title, key in zip(_TITLES.split("|"), _KEYS, strict=True)
        ]
        say(pairs([*rows, ("Submitted", stamp(recommendation["SubmitTime"]))]))
        for name in ("Stats", "Meta"):
            if recommendation[name]:
                section(name, pairs(sorted(recommendation[name].items())))
    return 0


@command(
    "recommendation apply [options] <recommendation>...",
    "Update jobs with the recommended resources and monitor their evaluations.",
    flags=(DETACH, Flag("policy-override", "Override soft-mandatory policies."), VERBOSE),
    operands=(1, None),
)
def apply(call: Call) -> int:
    """Apply resource recommendations."""
    body = {"Apply": _ids(call), "PolicyOverride": call.options.on("policy-override")}
    response = call.client.put(f"{_PATH}/apply", body, doing="applying recommendations")
    code = 1 if response["Errors"] else 0
    for failed in response["Errors"]:
        warn(f'Job "{failed["JobID"]}" was not changed: {failed["Error"].rstrip()}')
    for job in response["UpdatedJobs"]:
        say(
            f'Job "{job["JobID"]}" updated'
            + (f", evaluation {job['EvalID']}" if job["EvalID"] else "")
        )
        if job["Warnings"]:
            warn(f"Job Warnings:\n{job['Warnings']}\n")
    for job in response["UpdatedJobs"]:
        if job["EvalID"] and not call.options.on("detach") and code != INTERRUPTED:
            code = Follower.of(call).evaluation(job["EvalID"]) or code
    return code


@command(
    "recommendation dismiss [options] <recommendation>...",
    "Dismiss recommendations without changing their jobs.",
    operands=(1, None),
)
def dismiss(call: Call) -> int:
    """Dismiss recommendations."""
    ids = _ids(call)
    call.client.put(f"{_PATH}/apply", {"Dismiss": ids}, doing="dismissing recommendations")
    say(f"Successfully dismissed recommendation{'s' if len(ids) > 1 else ''}")
    return 0


def _ids(call: Call) -> list[str]:
    return [_find(call, prefix)["ID"] for prefix in call.operands]


def _find(call: Call, prefix: str) -> dict[str, Any]:
    return find_by_prefix(call.client, _PATH, prefix, "Recommendation", _TITLES, _KEYS)
