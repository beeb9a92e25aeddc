"""The `job plan` and `job validate` commands, which check a job file and preview its changes."""

import socket
from typing import Any

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.monitoring.placement import advice, failures, waits
from nomadpy.api_client.settings import format_command
from nomadpy.cli.commands.job.preserved import PRESERVE, preserved, repeated
from nomadpy.cli.commands.job.regions import regions_of
from nomadpy.cli.core.command import TEMPLATE, VERBOSE, Call, by_template, command
from nomadpy.cli.core.flags import Flag
from nomadpy.cli.core.output import say, say_json, short, warn
from nomadpy.cli.files import job_file
from nomadpy.cli.files.variable_flags import VARIABLES, as_given, variables
from nomadpy.jobspec.diff_text import diff_lines
from nomadpy.runtime.printable import each_line, one_line
lazy from nomadpy.jobspec.validation.error_list import format_errors, format_warnings
lazy from nomadpy.local.job_check import check_job

CHANGES = 1


@command(
    "job plan [options] <path>",
    "Preview the changes that running a job file would make. This is a dry run.\n\n"
    "The exit code is 0 if no allocations would be created or stopped, 1 if some would, and 255 on error.",
    flags=(
        Flag("diff", "Show the diff against the current job. Defaults to true."),
        Flag("json", "Parse the file as JSON. The format is detected automatically by default."),
        Flag("json-output", "Print the plan as JSON."),
        Flag("policy-override", "Override soft-mandatory policies."),
        *PRESERVE,
        TEMPLATE,
        *VARIABLES,
        VERBOSE,
    ),
    operands=(1, 1),
    error_status=255,
    examples=("nomadpy job plan web.nomad.hcl",),
)
def plan(call: Call) -> int:
    """Preview the changes a job file would make."""
    file = job_file.read(call.operand(), variables(call.options))
    show_diff = bool(call.options.given.get("diff", True))
    body = {
        "Job": file.job,
        "Diff": show_diff,
        "PolicyOverride": call.options.on("policy-override"),
        **preserved(call.options),
    }
    settings = call.client.settings
    query = job_file.place(file.job, settings.namespace, settings.region)
    path = f"/v1/job/{escaped(file.job['ID'])}/plan"
    try:
        plan = call.client.put(path, body, query, doing="during plan")
    except ApiError as error:
        raise file.rejected(error) from None
    if "t" in call.options.given:
        say(by_template(call.options.text("t"), plan, "-t"))
        return _status(plan)
    if call.options.on("json-output"):
        say_json(plan)
        return _status(plan)
    status = _status(plan)
    if "Region" not in plan:
        _show(call, plan, file, query)
    for region in regions_of(file.job) if "Region" in plan else ():
        region_query, region_plan = {**query, "region": region}, plan
        if region != plan["Region"]:
            region_plan = call.client.put(path, body, region_query, doing="during plan")
        say(one_line(f'Region: "{region}"'))
        _show(call, region_plan, file, region_query)
        say("")
        status = max(status, _status(region_plan))
    index = plan["JobModifyIndex"]
    run_command = format_command(
        settings,
        "job run",
        [
            "-check-index",
            str(index),
            *repeated(call.options),
            *as_given(call.options),
            call.operand(),
        ],
        usual=str(file.job.get("Namespace") or ""),
    )
    say(
        f"\nJob Modify Index: {index}\n"
        "To submit the job with version verification run:\n\n"
        f"{run_command}\n\n"
        "With -check-index, the job is submitted only if it has not changed since this plan."
    )
    return status


def _show(call: Call, plan: dict[str, Any], file: job_file.JobFile, query: dict[str, str]) -> None:
    if call.options.given.get("diff", True) and plan.get("Diff"):
        say(each_line(diff_lines(plan["Diff"], whole=call.options.on("verbose"))) + "\n")
    say("Scheduler dry-run:")
    failed = failures(call.client, plan.get("FailedTGAllocs"), "  ")
    if failed:
        say("- WARNING: Failed to place all allocations.")
        say(each_line(failed))
        suggestions = advice(call.client, file.job["ID"], query, file.job)
        if suggestions:
            say(each_line(f"  Suggested fix: {text}" for text in suggestions))
    elif not (plan.get("WaitsFor") or plan.get("WillFail")):
        say("- All tasks successfully allocated.")
    if plan.get("WillFail"):
        say(one_line(f"- WARNING: The job would fail immediately: {plan['WillFail']}"))
    if plan.get("WaitsFor"):
        say("- Placement would wait for:")
        say(each_line(waits(plan["WaitsFor"], "  ")))
    if preempted := (plan.get("Annotations") or {}).get("PreemptedAllocs"):
        say(f"\nPreemptions: {len(preempted)} allocations would be evicted:")
        for alloc in preempted:
            short_id = short(alloc["ID"], call.id_length)
            say(one_line(f"  {short_id}  job {alloc['JobID']}, group {alloc['TaskGroup']}"))
    if plan.get("Warnings"):
        warn(f"\nJob Warnings:\n{file.annotate(plan['Warnings'])}")


@command(
    "job validate [options] <path>",
    "Check a job file for errors and unsupported features. "
    "If no agent is reachable, checks that require the cluster are skipped.",
    flags=(
        Flag("json", "Parse the file as JSON. The format is detected automatically by default."),
        *VARIABLES,
    ),
    operands=(1, 1),
    examples=("nomadpy job validate web.nomad.hcl",),
)
def validate(call: Call) -> int:
    """Validate a job file."""
    file = job_file.read(call.operand(), variables(call.options))
    settings = call.client.settings
    query = job_file.place(file.job, settings.namespace, settings.region)
    try:
        result = call.client.put(
            "/v1/validate/job", {"Job": file.job}, query, doing="validating job"
        )
    except CliError as error:
        if not error.unreachable and not isinstance(error.__cause__, socket.gaierror):
            raise
        result = _validate_locally(file.job, settings.namespace)
        warn(
            f"{str(error).splitlines()[0]}\n"
            "Cluster checks were skipped: nodes, variables, namespaces, policies and server limits.\n"
        )
    file.show_warnings(result.get("Warnings"))
    if result.get("Error") or result.get("ValidationErrors"):
        text = result.get("Error") or "\n".join(f"* {e}" for e in result["ValidationErrors"])
        raise CliError(f"Job validation errors:\n{file.annotate(text.strip())}")
    say("Job validation successful")
    return 0


def _validate_locally(job: dict[str, Any], namespace: str) -> dict[str, str]:
    """Validate without an agent, returning a result in the API's response format."""
    errors, notes = check_job(job, namespace)
    return {"Error": format_errors(errors) if errors else "", "Warnings": format_warnings(notes)}


def _status(plan: dict[str, Any]) -> int:
    counts = ((plan.get("Annotations") or {}).get("DesiredTGUpdates") or {}).values()
    changing = ("Place", "Migrate", "Stop", "DestructiveUpdate", "Canary", "Preemptions")
    return CHANGES if any(update.get(name) for update in counts for name in changing) else 0
