"""The `job run`, `stop`, `scale`, `revert`, and `eval` commands, which change a job and monitor the evaluation."""

import contextlib
import re
from typing import Any

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import ApiError, CliError, UsageError
from nomadpy.api_client.settings import format_command
from nomadpy.cli.commands.job.csi_plugins import plugin_warnings
from nomadpy.cli.commands.job.health import wait_for
from nomadpy.cli.commands.job.parent import next_launch
from nomadpy.cli.commands.job.preserved import PRESERVE, preserved, repeated
from nomadpy.cli.commands.job.regions import is_spread
from nomadpy.cli.commands.job.urls import show_urls
from nomadpy.cli.core.command import DETACH, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, number
from nomadpy.cli.core.id_lookup import find_job, in_namespace
from nomadpy.cli.core.open_ui import UI, job_page, open_page
from nomadpy.cli.core.output import agreed, say, warn
from nomadpy.cli.files import job_file
from nomadpy.cli.files.variable_flags import VARIABLES, as_given, variables
from nomadpy.cli.progress.follow import INTERRUPTED, Follower
from nomadpy.runtime.printable import one_line

_PRIORITY = number(
    "eval-priority",
    "The evaluation's priority (1 to 100). Defaults to the job's priority.",
    "priority",
)
_YES = Flag("yes", "Skip the confirmation prompt.")


@command(
    "job run [options] <path>",
    "Run a new job or update an existing one from an HCL, JSON, or YAML file. "
    "Use - to read from stdin.\n\n"
    "The exit code is 0 if the job was placed and deployed, 1 on error or if the deployment failed or cannot succeed, and "
    "2 if some allocations could not be placed. A batch job has no deployment, so use -wait to get its result.",
    flags=(
        number(
            "check-index",
            "Update the job only if its modify index matches this value from `job plan`. "
            "Use 0 to require that the job does not exist.",
            "index",
            may_be_empty=True,
        ),
        DETACH,
        _PRIORITY,
        Flag("json", "Parse the file as JSON. The format is detected automatically by default."),
        Flag("output", "Print the job as JSON without submitting it."),
        Flag("policy-override", "Override soft-mandatory policies."),
        *PRESERVE,
        UI,
        *VARIABLES,
        VERBOSE,
        Flag(
            "wait",
            "Wait until a batch job has finished or any other job has started, and exit with 1 "
            "unless it succeeded or is healthy.",
        ),
    ),
    operands=(1, 1),
    examples=(
        "nomadpy job run web.nomad.hcl",
        "nomadpy job run -detach -var image=web:1.2 web.nomad.hcl",
    ),
)
def run(call: Call) -> int:
    """Run a new job or update an existing one."""
    options = call.options
    if options.on("wait") and options.on("detach"):
        raise UsageError("-wait and -detach cannot be used together")
    file = job_file.read(call.operand(), variables(options))
    if options.on("output"):
        say(job_file.as_json(file.job))
        return 0
    body: dict[str, Any] = {
        "Job": file.job,
        "Submission": file.submission,
        "PolicyOverride": options.on("policy-override"),
        **preserved(options),
        "EvalPriority": options.number("eval-priority") or 0,
    }
    index = options.number("check-index")
    if index is not None:
        body |= {"EnforceIndex": True, "JobModifyIndex": index}
    settings = call.client.settings
    query = job_file.place(file.job, settings.namespace, settings.region)
    try:
        response = call.client.put("/v1/jobs", body, query, doing="submitting job")
    except ApiError as error:
        if error.has_code("stale-index"):
            words = [*repeated(options), *as_given(options), call.operand()]
            plan_command = format_command(
                settings, "job plan", words, usual=str(file.job.get("Namespace") or "")
            )
            raise CliError(
                f"{error.body}\n\nThe job has changed since it was planned. To plan it again, run: {plan_command}"
            ) from error
        raise file.rejected(error) from None
    file.show_warnings(response.get("Warnings"))
    job_file.ask_its_region(call.client, file.job, response)
    job_namespace = query.get("namespace") or settings.namespace
    open_page(call, job_page({"ID": file.job["ID"], "Namespace": job_namespace}))
    if not response.get("EvalID"):
        say("Job registration successful")
        if file.job.get("Periodic"):
            # The job is registered even if the token lacks permission to read it.
            with contextlib.suppress(ApiError):
                path = f"/v1/job/{escaped(file.job['ID'])}"
                launch = next_launch(call.client.get(path, query, doing="querying job"))
                say(f"Approximate next launch time: {launch}")
        return 0
    if options.on("detach"):
        say(f"Job registration successful\nEvaluation ID: {response['EvalID']}")
        return 0
    follower = Follower.of(call)
    status = follower.evaluation(response["EvalID"], stop_early=True)
    if status == 0:
        show_urls(call.client, file.job, job_namespace)
    if status == 0 and options.on("wait"):
        batch = file.job.get("Type") in ("batch", "sysbatch")
        return wait_for(call.client, file.job["ID"], job_namespace, batch=batch)
    if status == 0 and not follower.saw_deployment:
        hint = format_command(settings, "job status", [file.job["ID"]], namespace=job_namespace)
        say(one_line(f"To see whether its tasks succeed, run: {hint}"))
    return status


@command(
    "job stop [options] <job>...",
    "Stop one or more jobs. You can use a unique prefix of a job ID.",
    flags=(
        DETACH,
        _PRIORITY,
        Flag("global", "Stop a multiregion job in all of its regions."),
        Flag("no-shutdown-delay", "Skip the group and task shutdown delays."),
        Flag("purge", "Remove the job immediately instead of waiting for garbage collection."),
        _YES,
        VERBOSE,
    ),
    operands=(1, None),
    examples=("nomadpy job stop web", "nomadpy job stop -purge web"),
)
def stop(call: Call) -> int:
    """Stop a job."""
    status = 0
    for name in call.operands:
        try:
            status = max(status, _stop_one(call, name))
        except CliError as error:
            if len(call.operands) == 1 or error.status == INTERRUPTED:
                raise
            # A failure to stop one job must not leave the others running.
            warn(str(error))
            status = max(status, error.status)
    return status


def _stop_one(call: Call, name: str) -> int:
    """Deregister one job and monitor the evaluation."""
    from nomadpy.stacks.operations.job_hints import warn_if_stack

    try:
        stub = find_job(call.client, name)
    except CliError as error:
        if type(error) is CliError:  # The lookup worked, but matched no single job.
            warn_if_stack(call.client, name)
        raise
    if stub["ID"] != name:
        warn_if_stack(call.client, name)
    confirmed = stub["ID"] == name or call.options.on("yes")
    if not confirmed and not agreed(f'Are you sure you want to stop job "{stub["ID"]}"?'):
        say("Cancelling job stop")
        return 0
    query: dict[str, Any] = {
        **in_namespace(stub),
        "purge": call.options.on("purge"),
        "global": call.options.on("global"),
        "no_shutdown_delay": call.options.on("no-shutdown-delay"),
        "eval_priority": call.options.number("eval-priority"),
    }
    warnings = plugin_warnings(call.client, stub)  # A purged job can no longer be read.
    response = call.client.delete(
        f"/v1/job/{escaped(stub['ID'])}", query, doing="deregistering job"
    )
    for warning in warnings:
        warn(one_line(warning))
    if is_spread(stub) and not call.options.on("global"):
        warn("The job was stopped in this region only. Use -global to stop it in all regions.")
    return _follow(call, response.get("EvalID", ""), "Job stopped")


@command(
    "job scale [options] <job> [<group>] <count>",
    "Change a task group's count. The group name is optional if the job has only one group.",
    flags=(
        number(
            "check-index",
            "Scale the job only if its modify index matches this value.",
            "index",
            may_be_empty=True,
        ),
        DETACH,
        Flag("policy-override", "Override soft-mandatory policies."),
        VERBOSE,
    ),
    operands=(2, 3),
    examples=("nomadpy job scale web 5", "nomadpy job scale web frontend 5"),
)
def scale(call: Call) -> int:
    """Change a task group's count."""
    stub = find_job(call.client, call.operand())
    count = call.operands[-1]
    if not re.fullmatch(r"\d{1,9}", count):
        raise UsageError(f'The count must be an integer, not "{count}"')
    path = f"/v1/job/{escaped(stub['ID'])}/scale"
    group = call.operand(1) if len(call.operands) == 3 else ""
    if not group:
        groups = call.client.get(path, in_namespace(stub), doing="querying job")["TaskGroups"] or {}
        if len(groups) != 1:
            raise UsageError(
                f"The job has multiple groups. Specify one of: {', '.join(sorted(groups))}"
            )
        group = next(iter(groups))
    body: dict[str, Any] = {
        "Count": int(count),
        "Target": {"Namespace": stub["Namespace"], "Job": stub["ID"], "Group": group},
        "Message": "submitted using the command line",
    }
    if index := call.options.number("check-index"):
        body["JobModifyIndex"] = index
    if call.options.on("policy-override"):
        body["PolicyOverride"] = True
    _add_instance_volumes(call, stub, group, int(count))
    response = call.client.put(path, body, in_namespace(stub), doing="submitting scaling request")
    _show_warnings(response)
    return _follow(call, response.get("EvalID", ""), "Job scaled")


def _add_instance_volumes(call: Call, stub: dict[str, Any], group: str, count: int) -> None:
    """Give a stack's new instances their volumes."""
    from nomadpy.api_client.routes.lookups import readable

    try:
        job = readable(call.client, f"/v1/job/{escaped(stub['ID'])}", **in_namespace(stub)) or {}
        if any(task_group.get("Volumes") for task_group in job.get("TaskGroups") or ()):
            from nomadpy.stacks.apply import add_instance_volumes

            add_instance_volumes(call.client, job, group, count, say)
    except CliError as error:
        warn(f"{error}\nNew instances that need their own volumes wait for them.")


@command(
    "job revert [options] <job> [<version>]",
    "Revert a job by resubmitting an earlier version, given by number or tag, as a new version. "
    "The default is the last stable version before the current one. "
    "To list versions, run `nomadpy job history`.\n\n"
    "Scaling also creates versions. To undo a release and keep the current counts, use `nomadpy job rollback`.",
    flags=(DETACH, VERBOSE),
    operands=(1, 2),
    examples=("nomadpy job revert web", "nomadpy job revert web 3"),
)
def revert(call: Call) -> int:
    """Revert a job to an earlier version."""
    from nomadpy.stacks.operations.job_hints import warn_of_split_stack

    stub = find_job(call.client, call.operand())
    version = call.operand(1)
    body: dict[str, Any] = {"JobID": stub["ID"], "JobVersion": 0}
    hint = format_command(
        call.client.settings, "job history", [stub["ID"]], namespace=stub["Namespace"]
    )
    if len(call.operands) == 1:
        current, *earlier = call.client.get(
            f"/v1/job/{escaped(stub['ID'])}/versions",
            in_namespace(stub),
            doing="querying job versions",
        )["Versions"]
        stable = next(
            (candidate for candidate in earlier if candidate["Stable"] and not candidate["Stop"]),
            None,
        )
        if stable is None:
            raise CliError(
                f'Job "{stub["ID"]}" has no earlier stable version. A version is stable once its '
                f"deployment succeeds. Specify a version instead. To list them, run: {hint}"
            )
        body |= {"JobVersion": stable["Version"], "EnforcePriorVersion": current["Version"]}
        warn(f"Reverting to version {stable['Version']}, the last stable version")
        rollback = format_command(
            call.client.settings, "job rollback", [stub["ID"]], namespace=stub["Namespace"]
        )
        warn(
            f"This can undo a scaling step instead of a release. To undo a release, use: {rollback}"
        )
    elif version.isdecimal():
        body["JobVersion"] = int(version)
    else:
        body["TaggedVersion"] = version
    path = f"/v1/job/{escaped(stub['ID'])}/revert"
    warn_of_split_stack(call.client, stub["ID"], stub["Namespace"])
    try:
        response = call.client.put(path, body, in_namespace(stub), doing="reverting job")
    except ApiError as error:
        if not error.has_code("no-version"):
            raise
        raise CliError(f"{error}\nTo list the job's versions, run: {hint}") from error
    _show_warnings(response)
    if (index := response.get("JobModifyIndex")) and index == stub.get("JobModifyIndex"):
        warn("That version is identical to the current one, so the job did not change")
    return _follow(call, response.get("EvalID", ""), "Job reverted")


@command(
    "job eval [options] <job>",
    "Force the scheduler to reevaluate a job.",
    flags=(
        Flag(
            "force-reschedule",
            "Also reschedule failed allocations that are waiting to be replaced.",
        ),
        DETACH,
        VERBOSE,
    ),
    operands=(1, 1),
)
def evaluate(call: Call) -> int:
    """Force a new evaluation of a job."""
    stub = find_job(call.client, call.operand())
    body = {
        "JobID": stub["ID"],
        "EvalOptions": {"ForceReschedule": call.options.on("force-reschedule")},
    }
    response = call.client.put(
        f"/v1/job/{escaped(stub['ID'])}/evaluate", body, in_namespace(stub), doing="evaluating job"
    )
    return _follow(call, response.get("EvalID", ""), "Job evaluated")


def _show_warnings(response: dict[str, Any]) -> None:
    if response.get("Warnings"):
        warn(f"Job Warnings:\n{response['Warnings']}\n")


def _follow(call: Call, evaluation: str, done: str) -> int:
    if not evaluation:
        say(done)
        return 0
    if call.options.on("detach"):
        say(evaluation)
        return 0
    return Follower.of(call).evaluation(evaluation)
