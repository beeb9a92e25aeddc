"""The `stack plan` and `stack apply` commands, which review a deployment before it happens."""

import dataclasses

import msgspec

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.cli.commands.importing import (
    APPLYING,
    IGNORE_REQUESTS,
    LOCKING,
    PULL,
    deploy_lock,
    sources_of,
)
from nomadpy.cli.commands.up import (
    BUILD_HOST,
    MONITOR,
    RECONCILE,
    SELECTION_FLAGS,
    deploy,
    requested_watch,
)
from nomadpy.cli.core.command import DETACH, JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, many, text
from nomadpy.cli.core.output import say, warn
from nomadpy.cli.files.variable_flags import VARIABLES, variables
from nomadpy.cli.progress.stacks import show_preparation, with_stack_screen
from nomadpy.local.application import application_files
from nomadpy.local.text_input import read_file
from nomadpy.stacks.building.project import plan_project
from nomadpy.stacks.planning.report import as_markdown, as_text, report_of
from nomadpy.stacks.planning.saved import MAX_PLAN_MB, decode_plan, plan_saved, save_plan

_NOT_PLANNED = {"preview", "detach", "ignore-requests", *(flag.name for flag in LOCKING)}


@command(
    "stack plan [options] [<service>...]",
    "Show what `up` would change, and what was changed by hand. This builds nothing, changes nothing and prints no "
    "secret. A token with the planner role is enough.\n\n"
    "Exits with 0 if the cluster matches the files, 2 if it differs, and 1 if the files cannot be deployed.",
    flags=(
        *(flag for flag in (*SELECTION_FLAGS, *APPLYING) if flag.name not in _NOT_PLANNED),
        RECONCILE,
        PULL,
        Flag("no-deps", "Do not plan the dependencies of the named services."),
        many("reseed", "As for `up`.", "path or volume"),
        many("keep-volume", "As for `up`.", "path"),
        Flag("build", "Build and upload the images first, which needs a token that can deploy."),
        BUILD_HOST,
        text("out", "Save the plan in this file, for `stack apply`.", "path"),
        Flag("markdown", "Print the plan as Markdown."),
        JSON,
    ),
    operands=(0, None),
    examples=("nomadpy stack plan -markdown", "nomadpy stack plan -build -out plan.json"),
)
def plan(call: Call) -> int:
    """Plan the application in the current directory."""
    options, client = call.options, call.client
    if options.on("markdown") and call.wants_data:
        raise UsageError("-markdown cannot be combined with -json or -t")
    if "out" in options.given and not options.text("out"):
        raise UsageError("-out requires a file name")
    # Only the plan goes to stdout.
    client.listener = warn
    paths = application_files(options.many("f"))
    sources = dataclasses.replace(
        sources_of(call, paths, options.text("name"), call.operands),
        is_read_only=not options.on("build"),
        attach_builds=False,
        start_empty=True,
    )
    planned = plan_project(client, sources)
    allow_data_loss = options.on("allow-data-loss")
    report = report_of(planned, client.settings, allow_data_loss=allow_data_loss)
    if not call.formatted(msgspec.to_builtins(report)):
        say(as_markdown(report) if options.on("markdown") else as_text(report))
    if options.text("out") and not report.error:
        saved = save_plan(planned, sources, report, allow_data_loss=allow_data_loss)
        write_plan(options.text("out"), saved)
    return report.exit_code


def write_plan(path: str, saved: msgspec.Struct) -> None:
    """Save a plan as JSON. Raises CliError."""
    try:
        with open(path, "wb") as file:
            file.write(msgspec.json.format(msgspec.json.encode(saved)) + b"\n")
    except OSError as error:
        raise CliError(f"Cannot write {path}: {error.strerror}") from error


@command(
    "stack apply [options] <file>",
    "Deploy exactly the plan that `stack plan -out` saved, or fail if the stack or the files have changed since. "
    "Run it in a checkout of the same files. It builds nothing.",
    flags=(*VARIABLES, DETACH, MONITOR, IGNORE_REQUESTS, *LOCKING, VERBOSE),
    operands=(1, 1),
    examples=("nomadpy stack apply plan.json",),
)
@with_stack_screen
def apply(call: Call) -> int:
    """Deploy a saved plan."""
    mode = requested_watch(call)
    saved = decode_plan(read_file(call.operand(), max_mb=MAX_PLAN_MB))
    show_preparation(call)
    with deploy_lock(call) as lock:
        planned = plan_saved(call.client, saved, lock, variables(call.options))
        return deploy(call, planned, mode, allow_data_loss=saved.allows_data_loss)
