"""The `job status`, `job allocs`, and `job inspect` commands."""

from typing import Any

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.monitoring.placement import failures, waits
from nomadpy.api_client.settings import format_command
from nomadpy.cli.commands.job.health import health_pairs, show_last_run, show_stderr
from nomadpy.cli.commands.job.parent import (
    is_parent,
    is_template,
    next_launch,
    queue_places,
    show_children,
)
from nomadpy.cli.commands.job.regions import show_regions
from nomadpy.cli.commands.job.rows import jobs_table, status_of
from nomadpy.cli.commands.job.urls import show_urls
from nomadpy.cli.core.command import JSON, TEMPLATE, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, text
from nomadpy.cli.core.id_lookup import find_job, in_namespace, say_none
from nomadpy.cli.core.open_ui import UI, job_page, open_page
from nomadpy.cli.core.output import age, pairs, say, say_json, section, short, stamp, table, warn
from nomadpy.cli.progress.deployment_rows import deployed_table, waiting_lines
from nomadpy.runtime.printable import each_line, one_line
lazy from nomadpy.local.hcl_job import run_with
lazy from nomadpy.models.network.secret_tags import REDACTED

Row = dict[str, Any]
_SUMMARY = ("Queued", "Starting", "Running", "Failed", "Complete", "Lost", "Unknown")


@command(
    "job status [options] [<job>]",
    "List jobs, or show one job's health, task groups, latest deployment, and allocations.",
    flags=(
        Flag("all-allocs", "Include allocations from earlier jobs with the same ID."),
        Flag("evals", "Include the job's evaluations."),
        JSON,
        Flag("short", "Show only basic job information."),
        UI,
        VERBOSE,
    ),
    operands=(0, 1),
    examples=("nomadpy job status", "nomadpy job status web"),
)
def status(call: Call) -> int:
    """List jobs or show a job's status."""
    if not call.operands:
        rows = call.client.get("/v1/jobs", doing="querying jobs")
        open_page(call, "jobs")
        if call.wants_data:
            call.formatted(_all_with_parts(call, rows))
        elif rows:
            say(jobs_table(rows, namespaces=call.client.settings.namespace == "*"))
        else:
            say_none(call.client, "No running jobs")
        return 0
    stub = find_job(call.client, call.operand())
    open_page(call, job_page(stub))
    show_job(call, stub)
    return 0


def show_job(call: Call, stub: Row) -> None:
    """Print a job's full status."""
    client, query = call.client, in_namespace(stub)
    path = f"/v1/job/{escaped(stub['ID'])}"
    job = client.get(path, query, doing="querying job")
    if call.wants_data:
        health = {"Health": stub["Health"]} if "Health" in stub else {}
        call.formatted([_with_parts(call, job) | health])
        return
    say(_overview(job, stub))
    if call.options.on("short"):
        return
    if not is_parent(job):
        show_urls(client, job, job["Namespace"])
    show_last_run(stub.get("Health"))
    show_stderr(client, stub.get("Health"))
    summary = client.get(f"{path}/summary", query, doing="querying job summary")
    if is_parent(job):
        show_children(client, job, summary)
    else:
        groups = sorted((summary.get("Summary") or {}).items())
        section(
            "Summary",
            table(
                "Task Group|" + "|".join(_SUMMARY),
                [[name, *(group.get(column, 0) for column in _SUMMARY)] for name, group in groups],
            ),
        )
    evaluations = client.get(f"{path}/evaluations", query, doing="querying job evaluations")
    if call.options.on("evals"):
        section("Evaluations", evaluations_table(evaluations, call.id_length))
    if is_parent(job):
        return
    blocked = [e for e in evaluations if e["Status"] == "blocked"]
    if blocked:
        newest = max(blocked, key=lambda e: int(e.get("CreateIndex", 0)))
        if newest.get("WaitsFor"):
            lines = waits(newest["WaitsFor"])
            if any(dependency.get("Condition") == "place" for dependency in newest["WaitsFor"]):
                position = queue_places(client, job).get(job["ID"])
                lines = [f"{line}: position {position}" if position else line for line in lines]
            section("Waiting For", each_line(lines))
        if newest.get("FailedTGAllocs") or not newest.get("WaitsFor"):
            section("Placement Failure", each_line(failures(client, newest.get("FailedTGAllocs"))))
    elif job["Status"] == "dead" and evaluations:
        last = max(evaluations, key=lambda e: int(e.get("ModifyIndex", 0)))
        if last["Status"] == "failed" and last.get("StatusDescription"):
            section("Failure", one_line(last["StatusDescription"]))
    deployment = client.get(f"{path}/deployment", query, doing="querying job deployment")
    if deployment:
        _show_deployment(deployment, call.id_length)
    show_regions(client, job, call.id_length)
    allocs = client.get(
        f"{path}/allocations",
        {**query, "all": call.options.on("all-allocs") or None},
        doing="querying job allocations",
    )
    section(
        "Allocations", allocs_table(allocs, call.id_length) if allocs else "No allocations placed"
    )


def _with_parts(call: Call, job: Row) -> Row:
    """Add a job's summary, allocations, latest deployment, and evaluations, as in Nomad's -json output."""
    path, query = f"/v1/job/{escaped(job['ID'])}", in_namespace(job)
    alloc_query = {**query, "all": call.options.on("all-allocs") or None}
    get = call.client.get
    return {
        **job,
        "Summary": get(f"{path}/summary", query, doing="querying job summary"),
        "Allocations": get(f"{path}/allocations", alloc_query, doing="querying job allocations"),
        "LatestDeployment": get(f"{path}/deployment", query, doing="querying job deployment"),
        "Evaluations": get(f"{path}/evaluations", query, doing="querying job evaluations"),
    }


def _all_with_parts(call: Call, rows: list[Row]) -> list[Row]:
    """Like `_with_parts` for every job, using one request per object type."""
    parts: dict[str, dict[tuple[str, str], list[Row]]] = {}
    for kind in ("allocations", "deployments", "evaluations") if rows else ():
        objects = call.client.get(f"/v1/{kind}", doing=f"querying {kind}")
        by_job = parts.setdefault(kind, {})
        for item in objects:
            by_job.setdefault((item["Namespace"], item["JobID"]), []).append(item)

    def rows_for(kind: str, row: Row) -> list[Row]:
        return parts[kind].get((row["Namespace"], row["ID"]), [])

    return [
        {
            **row,
            "Summary": row.get("JobSummary"),
            "Allocations": rows_for("allocations", row),
            "LatestDeployment": max(
                rows_for("deployments", row),
                key=lambda deployment: int(deployment["CreateIndex"]),
                default=None,
            ),
            "Evaluations": rows_for("evaluations", row),
        }
        for row in rows
    ]


@command(
    "job allocs [options] <job>",
    "List a job's allocations.",
    flags=(Flag("all", "Include allocations from earlier jobs with the same ID."), JSON, VERBOSE),
    operands=(1, 1),
    examples=("nomadpy job allocs web",),
)
def allocs(call: Call) -> int:
    """List a job's allocations."""
    stub = find_job(call.client, call.operand())
    rows = call.client.get(
        f"/v1/job/{escaped(stub['ID'])}/allocations",
        {**in_namespace(stub), "all": call.options.on("all") or None},
        doing="querying job allocations",
    )
    if not call.formatted(rows):
        say(allocs_table(rows, call.id_length) if rows else "No allocations placed")
    return 0


@command(
    "job inspect [options] <job>",
    "Print a job as API JSON, or print the job file it was submitted from.",
    flags=(
        Flag("hcl", "Print the job file as it was submitted, in HCL or any other format."),
        Flag("with-vars", "With -hcl, include the submitted variable values as comments."),
        text("version", "The job version to use. Defaults to the latest.", "version"),
        Flag("json", "Print the job as JSON. This is the default."),
        TEMPLATE,
    ),
    operands=(1, 1),
    examples=("nomadpy job inspect web",),
)
def inspect(call: Call) -> int:
    """Print a job as JSON."""
    stub = find_job(call.client, call.operand())
    path = f"/v1/job/{escaped(stub['ID'])}"
    requested = call.options.text("version")
    if call.options.on("with-vars") and not call.options.on("hcl"):
        raise CliError("-with-vars can only be used with -hcl")
    if call.options.on("hcl"):
        say(_source(call, stub, requested))
        return 0
    if not requested:
        _print_job(call, call.client.get(path, in_namespace(stub), doing="inspecting job"))
        return 0
    response = call.client.get(f"{path}/versions", in_namespace(stub), doing="inspecting job")
    for version in response["Versions"] or []:
        if str(version["Version"]) == requested:
            _print_job(call, version)
            return 0
    history_of = format_command(
        call.client.settings, "job history", [stub["ID"]], namespace=stub["Namespace"]
    )
    raise CliError(
        f'Job "{stub["ID"]}" has no version {requested}. To list its versions, run: {history_of}'
    )


def _source(call: Call, stub: Row, version: str) -> str:
    """Return the job file for a version, or for the latest version by default."""
    path = f"/v1/job/{escaped(stub['ID'])}"
    if not version:
        job = call.client.get(path, in_namespace(stub), doing="inspecting job")
        version = str(job["Version"])
    query = {**in_namespace(stub), "version": version}
    try:
        submission = call.client.get(f"{path}/submission", query, doing="reading the job's source")
    except ApiError as error:
        if error.code != 404:
            raise
        raise CliError(
            f'No source is stored for version {version} of job "{stub["ID"]}". '
            "Source is stored only for jobs submitted with `nomadpy job run`."
        ) from error
    source = str(submission["Source"]).removesuffix("\n")
    if source == REDACTED:
        raise CliError(
            f'The source of job "{stub["ID"]}" may contain secrets, so reading it requires submit-job or '
            "read-job-secrets. Omit -hcl to see the job without them."
        )
    arguments = run_with(submission)
    if arguments and not call.options.on("with-vars"):
        warn("This version was submitted with variables. Use -with-vars to show them.")
        return source
    return "\n".join([source, *arguments])


def _print_job(call: Call, job: Row) -> None:
    """Print a job as a registration request body. A template receives the bare job."""
    if "t" in call.options.given:
        call.formatted(job)
    else:
        say_json({"Job": job})


def allocs_table(rows: list[Row], length: int) -> str:
    """Format the allocation list, newest first."""
    ordered = sorted(rows, key=lambda r: (-int(r["CreateIndex"]), r["Name"]))
    return table(
        "ID|Node ID|Task Group|Version|Desired|Status|Created|Modified",
        [
            [
                short(row["ID"], length),
                short(row["NodeID"], length),
                row["TaskGroup"],
                row["JobVersion"],
                row["DesiredStatus"],
                row["ClientStatus"],
                age(row["CreateTime"]),
                age(row["ModifyTime"]),
            ]
            for row in ordered
        ],
    )


def evaluations_table(rows: list[Row], length: int) -> str:
    """Format the evaluation list, newest first."""
    ordered = sorted(rows, key=lambda r: -int(r.get("CreateIndex", 0)))
    return table(
        "ID|Priority|Triggered By|Job ID|Status|Placement Failures",
        [
            [
                short(row["ID"], length),
                row["Priority"],
                row["TriggeredBy"],
                row["JobID"],
                row["Status"],
                "N/A - In Progress"
                if row["Status"] == "pending"
                else bool(row.get("FailedTGAllocs")),
            ]
            for row in ordered
        ],
    )


def _overview(job: Row, stub: Row) -> str:
    return pairs(
        [
            ("ID", job["ID"]),
            ("Name", job["Name"]),
            ("Submit Date", stamp(job["SubmitTime"])),
            ("Type", job["Type"]),
            ("Priority", job["Priority"]),
            ("Datacenters", ",".join(job["Datacenters"] or [])),
            ("Namespace", job["Namespace"]),
            ("Node Pool", job["NodePool"]),
            ("Status", status_of(stub)),
            *health_pairs(stub.get("Health")),
            ("Periodic", bool(job["Periodic"])),
            ("Parameterized", is_template(job)),
            *([("Next Periodic Launch", next_launch(job))] if job["Periodic"] else []),
            ("Version", job["Version"]),
        ]
    )


def _show_deployment(deployment: Row, length: int) -> None:
    section(
        "Latest Deployment",
        pairs(
            [
                ("ID", short(deployment["ID"], length)),
                ("Status", deployment["Status"]),
                ("Description", deployment["StatusDescription"]),
            ]
        ),
    )
    section("Deployed", deployed_table(deployment))
    if waiting := waiting_lines(deployment):
        section("Waiting For", each_line(waiting))
