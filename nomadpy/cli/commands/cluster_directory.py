"""The `cluster plan`, `cluster apply` and `cluster export` commands, which work with a directory that describes a cluster."""

from collections.abc import Mapping

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import UsageError
from nomadpy.api_client.monitoring.command_lock import CommandLock
from nomadpy.cli.commands.job.health import wait_for
from nomadpy.cli.commands.stack_plans import write_plan
from nomadpy.cli.commands.up import deploy, requested_watch
from nomadpy.cli.core.command import JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, text
from nomadpy.cli.core.output import say, warn
from nomadpy.cli.progress.follow import Follower
from nomadpy.cli.progress.stacks import showing_deployment
from nomadpy.directory import report
from nomadpy.directory.apply import FrontEnd, apply_directory, hold_lock, verify
from nomadpy.directory.export import export_cluster, write_export
from nomadpy.directory.files import read_directory
from nomadpy.directory.plan import Clients, plan_directory
from nomadpy.directory.secrets import read_secrets
from nomadpy.local.text_input import read_file
from nomadpy.models.replies import JobRegisterResponse
from nomadpy.runtime.printable import counted, in_sentence
from nomadpy.stacks.plan import StackPlan

_MAX_PLAN_MB = 32
_SECRETS = text(
    "secrets",
    "The values for ${secret.NAME}, as lines of NAME=VALUE or as a JSON object. Use - for stdin. "
    "A secret that is not listed keeps its stored value.",
    "path",
)
_PRUNE = Flag(
    "prune",
    "Delete what this directory created and no longer declares. Data and your own access are always kept.",
)


@command(
    "cluster plan [options] <directory>",
    "Show how the cluster differs from a directory of specifications, job files and Compose projects. This builds "
    "nothing, changes nothing and prints no secret. It needs the operator capability plan-cluster, and the planner "
    "role in each namespace that has jobs, stacks or databases.\n\n"
    "Exits with 0 if the cluster matches the directory, 2 if it differs, and 1 if the directory cannot be applied.",
    flags=(
        _SECRETS,
        _PRUNE,
        text("out", "Save the plan in this file, for `cluster apply -plan`.", "path"),
        Flag("markdown", "Print the plan as Markdown."),
        JSON,
    ),
    operands=(1, 1),
    examples=("nomadpy cluster plan -prune -markdown cluster",),
)
def plan(call: Call) -> int:
    """Plan a directory."""
    options = call.options
    if options.on("markdown") and call.wants_data:
        raise UsageError("-markdown cannot be combined with -json or -t")
    _require_values(call, "out", "secrets")
    directory, secrets = read_directory(call.operand(), warn), _secrets(call)
    # Only the plan goes to stdout.
    call.client.listener = warn
    with Clients(call.client) as clients:
        planned = plan_directory(clients, directory, secrets, prune=options.on("prune"))
    summary = report.report_of(planned)
    if not call.formatted(msgspec.to_builtins(summary)):
        say(report.as_markdown(summary) if options.on("markdown") else report.as_text(summary))
    if options.text("out") and summary.exit_code != 1:
        write_plan(options.text("out"), report.save_plan(planned))
    return summary.exit_code


@command(
    "cluster apply [options] <directory>",
    "Make the cluster match a directory of specifications, job files and Compose projects. It checks everything first, "
    "applies the changes in dependency order, and waits for each rollout. If it is interrupted, run it again. "
    "This requires a management token.",
    flags=(
        _SECRETS,
        _PRUNE,
        text("plan", "Make exactly the changes that `cluster plan -out` saved, or none.", "path"),
        text(
            "recovery-file",
            "Where to write the recovery file if the backup storage or its key changes.",
            "path",
        ),
        Flag("ignore-lock", "Do not wait for another `cluster apply`."),
        Flag("yes", "Apply the plan without asking on a terminal."),
        VERBOSE,
    ),
    operands=(1, 1),
    examples=("nomadpy cluster apply -secrets secrets.env cluster",),
)
def apply(call: Call) -> int:
    """Apply a directory."""
    options = call.options
    _require_values(call, "plan", "secrets", "recovery-file")
    if options.text("plan") and options.on("prune"):
        raise UsageError("A saved plan decides whether to prune, so pass -prune to `cluster plan`")
    if options.text("plan") == options.text("secrets") == "-":
        raise UsageError("Only one of -plan and -secrets can come from stdin")
    saved = None
    if options.text("plan"):
        saved = report.decode_plan(read_file(options.text("plan"), max_mb=_MAX_PLAN_MB))
    directory, secrets = read_directory(call.operand(), warn), _secrets(call)
    prune = saved.prune if saved else options.on("prune")
    lock = CommandLock(call.client, waits=not options.on("ignore-lock"))
    with Clients(call.client) as clients, lock:
        planned = plan_directory(clients, directory, secrets, prune=prune)
        summary = report.report_of(planned)
        say(report.as_text(summary))
        verify(planned, options.text("recovery-file"))
        if saved:
            report.require_saved(clients, planned, saved)
        if summary.differs:
            if not saved:
                call.confirm_on_terminal("Apply these changes?")
            # Each write names the version that it expects, so the plan can precede the lock.
            hold_lock(lock)
        count = apply_directory(clients, planned, _front_end(call), options.text("recovery-file"))
    if summary.differs:
        say(f'Applied {counted(count, "change")} from directory "{directory.name}".')
    return 0


@command(
    "cluster export [options] <directory>",
    "Write a directory that describes this cluster, for `cluster plan` and `cluster apply`. Each stored secret "
    "becomes a reference such as ${secret.NAME}. This requires a management token.",
    flags=(
        text(
            "name", "The name under which the cluster records what the directory creates.", "name"
        ),
        Flag(
            "sources",
            "Also write the job files and Compose files as they were deployed, with any secret that was written in them.",
        ),
    ),
    operands=(1, 1),
    examples=("nomadpy cluster export cluster",),
)
def export(call: Call) -> int:
    """Export the cluster."""
    if not call.operand():
        raise UsageError("The directory's name is empty")
    with Clients(call.client) as clients:
        exported = export_cluster(
            clients, call.options.text("name"), with_sources=call.options.on("sources")
        )
    write_export(call.operand(), exported)
    say(f"Wrote {counted(len(exported.files), 'file')} to {call.operand()}.")
    if exported.secrets:
        say(f"To rebuild the cluster from them, you also need {in_sentence(exported.secrets)}.")
    for omission in exported.omissions:
        warn(omission)
    return 0


def _require_values(call: Call, *names: str) -> None:
    for name in names:
        if name in call.options.given and not call.options.text(name):
            raise UsageError(f"-{name} requires a file name")


def _secrets(call: Call) -> Mapping[str, str]:
    return read_secrets(call.options.text("secrets")) if call.options.text("secrets") else {}


def _front_end(call: Call) -> FrontEnd:
    def deploy_stack(client: Client, stack_plan: StackPlan) -> int:
        with showing_deployment(scoped := call.through(client)):
            return deploy(scoped, stack_plan, requested_watch(call))

    def follow_job(client: Client, job_id: str, response: JobRegisterResponse) -> int:
        if not response.eval_id:
            return 0
        follower = Follower.of(call.through(client))
        status = follower.evaluation(response.eval_id, stop_early=True)
        if status or follower.saw_deployment:
            return status
        return wait_for(client, job_id, client.settings.namespace, batch=False)

    return FrontEnd(deploy_stack, follow_job)
