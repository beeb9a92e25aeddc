"""The `stack history`, `stack outdated` and `stack rollback` commands."""

import msgspec

from nomadpy.api_client.errors import UsageError
from nomadpy.api_client.settings import format_command
from nomadpy.cli.commands.importing import ALLOW_DATA_LOSS, LOCKING, deploy_lock, named_stack
from nomadpy.cli.commands.stack_env import warn_of_pending
from nomadpy.cli.core.command import JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, many
from nomadpy.cli.core.output import age, say, section, table, warn
from nomadpy.cli.progress.display import wrapped
from nomadpy.cli.progress.stacks import (
    conclude,
    follow_stack,
    services_table,
    show_dry_run,
    show_plan,
    with_stack_screen,
)
from nomadpy.jobspec.data_mounts import data_mounts
from nomadpy.models.image_pins import ServiceImage
from nomadpy.runtime.printable import each_line, one_line
from nomadpy.stacks.operations.rollback import plan_rollback
from nomadpy.stacks.operations.status import (
    ReleaseSummary,
    check_images,
    list_releases,
    require_history,
)
from nomadpy.stacks.plan import StackPlan
from nomadpy.stacks.release import Deployer


@command(
    "stack history [options] [<stack>]",
    "List a stack's last ten releases, and show which one each service is running.",
    flags=(JSON,),
    operands=(0, 1),
)
def history(call: Call) -> int:
    """List a stack's releases."""
    state, known = require_history(call.client, named_stack(call))
    releases = list_releases(known)
    if not call.formatted(msgspec.to_builtins(releases)):
        rows = [
            (row.release, row.status, age(row.submit_time), row.author or "-", _description(row))
            for row in releases
        ]
        empty = "No releases are recorded. The next deployment starts the history."
        say(table("Release|Status|Submitted|By|Description", rows) if rows else empty)
        if details := [f"{row.release}: {text}" for row in releases for text in row.details]:
            section("Details", wrapped(each_line(details)))
        images = [
            (row.release, image.service, image.change)
            for row in releases
            for image in row.images
            if image.change
        ]
        if images:
            section("Images", table("Release|Service|Image", images))
        section("Services", services_table(call.client, state, known))
    return 0


def _description(release: ReleaseSummary) -> str:
    if not release.commit:
        return release.description
    return f"{release.description} ({release.commit} {release.subject})"


@command(
    "stack outdated [options] [<stack>]",
    "Check whether the tags of a stack's registry images have moved since they were deployed. This changes "
    "nothing, and registries do not count it as a pull.\n\n"
    "Exits with 0 if every image is current, 2 if one is outdated, and 1 if one cannot be checked.",
    flags=(JSON,),
    operands=(0, 1),
    examples=("nomadpy stack outdated shop",),
)
def outdated(call: Call) -> int:
    """List the services whose tag names another image."""
    images, is_from_up = check_images(call.client, named_stack(call))
    stale = [image.task for image in images if image.is_outdated]
    problems = {image.tag: image.check_problem for image in images if image.check_problem}
    if not call.formatted(msgspec.to_builtins(images)):
        rows = [
            (row.task, row.tag, row.pin.label if row.pin else "-", _freshness(row))
            for row in images
        ]
        say(
            table("Service|Tag|Deployed|Status", rows)
            if rows
            else "The stack has no Compose service with a registry image."
        )
        if stale:
            name, words = "up", ["-pull", "-no-deps", *stale]
            if not is_from_up:
                name, words = "stack deploy", ["-pull", "-c", "FILE", named_stack(call)]
            hint = format_command(call.client.settings, name, words, namespace=images[0].namespace)
            say(f"\nTo update, run this next to the Compose file: {hint}")
            needs_docker = any(row.is_outdated and row.pin and row.pin.upload for row in images)
            if is_from_up and not needs_docker:
                words = ["-pull", named_stack(call), *stale]
                say(
                    f"Without a checkout, run: {format_command(call.client.settings, 'stack redeploy', words)}"
                )
    for tag, problem in problems.items():
        warn(one_line(f"Cannot check {tag}: {problem}."))
    if problems:
        return 1
    return 2 if stale else 0


def _freshness(image: ServiceImage) -> str:
    if image.is_outdated:
        return f"outdated, now {image.latest.removeprefix('sha256:')[:12]}"
    if "@" in image.tag:
        return "fixed by its digest"
    return "unknown" if image.check_problem else "current"


@command(
    "stack rollback [options] [<stack>] [<release>]",
    "Return every service of a stack to the previous good release, or to the given one, along with the "
    "files and secrets that `up` uploaded for it.\n\n"
    "Counts, the data in volumes, and variables that you wrote with `var set` do not change. Migrations, which are the "
    "services that others wait for to complete, do not run.",
    flags=(
        Flag(
            "dry-run", "Print the plan, which names the secrets that would be reverted, and exit."
        ),
        Flag("detach", "Exit after registering the jobs instead of monitoring them."),
        Flag("prune", "Remove the jobs that were added after that release."),
        many("skip", "Leave this service as it is. Can be repeated.", "service"),
        Flag(
            "run-migrations",
            "Run that release's migrations. One that syncs the schema drops the newer columns and their data.",
        ),
        ALLOW_DATA_LOSS,
        *LOCKING,
        VERBOSE,
    ),
    operands=(0, 2),
)
@with_stack_screen
def rollback(call: Call) -> int:
    """Roll a stack back to an earlier release."""
    options, number = call.options, None
    if len(call.operands) > 1:
        if not call.operand(1).isdecimal():
            raise UsageError(f'The release must be a number, not "{call.operand(1)}"')
        number = int(call.operand(1))
    with deploy_lock(call) as lock:
        plan = plan_rollback(
            call.client,
            named_stack(call),
            number,
            skip=options.many("skip"),
            prune=options.on("prune"),
            run_migrations=options.on("run-migrations"),
            lock=None if options.on("dry-run") else lock,
        )
        return 0 if plan is None else _roll_back(call, plan)


def _roll_back(call: Call, plan: StackPlan) -> int:
    options = call.options
    if options.on("dry-run"):
        return show_dry_run(call, plan)
    show_plan(call, plan)
    state, deployer = plan.state, Deployer(call.client, plan)
    applied = deployer.submit(allow_data_loss=options.on("allow-data-loss"))
    status = 0 if call.options.on("detach") else follow_stack(call, applied.registered)
    if status := conclude(call, deployer, status):
        warn(f'\nThe rollback of stack "{state.name}" failed.')
    else:
        verb = "is rolling" if call.options.on("detach") else "was rolled"
        say(
            f'\nStack "{state.name}" {verb} back to release {plan.scope.rollback_to}. Your local files are unchanged.'
        )
        if deployer.number not in (0, plan.scope.rollback_to):
            say(f"The history lists this rollback as release {deployer.number}.")
        if not plan.scope.runs_migrations and any(
            m.kind == "volume" and not m.read_only for job in state.specs for m in data_mounts(job)
        ):
            say(
                "Its volumes keep their current data.\nTo restore that too, see `nomadpy backup restore`."
            )
    # A rollback also reverts a rotated password.
    warn_of_pending(call, state.name)
    return status
