"""The `up` and `down` commands, which deploy and remove the application in the current directory."""

import dataclasses
import sys
from collections.abc import Callable

from nomadpy.api_client.errors import UsageError
from nomadpy.api_client.settings import format_command
from nomadpy.cli.commands.importing import (
    ALLOW_DATA_LOSS,
    APPLYING,
    IGNORE_REQUESTS,
    LOCKING,
    PULL,
    deploy_lock,
    named_stack,
    single_namespace,
    sources_of,
)
from nomadpy.cli.core.command import CONFIRMED, DETACH, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, many, text
from nomadpy.cli.core.output import say
from nomadpy.cli.core.terminal import is_terminal
from nomadpy.cli.files.variable_flags import VARIABLES
from nomadpy.cli.progress.stacks import (
    conclude,
    follow_stack,
    show_dry_run,
    show_plan,
    show_preparation,
    show_step,
    show_success,
    showing_deployment,
    with_stack_screen,
)
from nomadpy.hcl.durations import duration_or_none
from nomadpy.importers.inputs import Sandbox
from nomadpy.local.application import application_files
from nomadpy.stacks.building import previews
from nomadpy.stacks.building.project import identify, plan_project
from nomadpy.stacks.building.sources import Sources
from nomadpy.stacks.jobs import stack_jobs
from nomadpy.stacks.operations.redeploy import plan_redeploy
from nomadpy.stacks.operations.removal import take_down
from nomadpy.stacks.plan import StackPlan
from nomadpy.stacks.release import Deployer
from nomadpy.stacks.releases.monitoring import WatchMode, watch_mode

MONITOR = Flag(
    "monitor",
    "Wait for the release's verdict and for any revert, and fail unless it passes. That takes about 30 seconds, or up to "
    "three minutes while in doubt. Without a terminal, the default is to wait for the verdict. -monitor=false returns "
    "as soon as the release runs. Defaults to NOMADPY_MONITOR.",
)
RECONCILE = Flag(
    "reconcile",
    "Make the cluster match the files: prune, and also undo manual scaling. Autoscaled counts are kept.",
)
BUILD_HOST = text(
    "build-host",
    "Build with this machine's Docker, over SSH. Defaults to NOMADPY_BUILD_HOST.",
    "user@host",
)
SELECTION_FLAGS = (
    many(
        "f",
        "A Compose file or job file. Can be repeated. Defaults to compose.yaml or docker-compose.yml "
        "with its override file, or else every *.nomad.hcl and *.nomad file.",
        "path",
    ),
    text("name", "The stack name. Defaults to the Compose project or the directory name.", "stack"),
    many(
        "env-file",
        "Read Compose variables from this file instead of .env. Can be repeated.",
        "path",
    ),
    many(
        "profile", "Enable a Compose profile, instead of COMPOSE_PROFILES. Can be repeated.", "name"
    ),
    text(
        "preview",
        "Use a branch's temporary copy of the Compose project, which has its own host names and volumes.",
        "branch",
    ),
    *VARIABLES,
)


@command(
    "up [options] [<service>...]",
    "Build the images of the application in the current directory with the local Docker, upload them to the "
    "cluster, deploy the application as a stack, and print its URLs. No registry is needed. With service names, "
    "only those services and their dependencies are deployed.\n\n"
    "Compose files behave as they do in Docker Compose. In a job file, set a docker task's image to a "
    'directory, such as "." or "./web", to build it.',
    flags=(
        *SELECTION_FLAGS,
        *APPLYING,
        PULL,
        text("ttl", "How long a preview lasts after this deployment. Defaults to 72h.", "duration"),
        many(
            "allow-outside",
            "Let a preview connect to this host name, IPv4 address, CIDR block or job, or with `network`, to any address. "
            "A database that its settings name must be listed itself. Can be repeated.",
            "destination",
        ),
        BUILD_HOST,
        RECONCILE,
        Flag(
            "dry-run",
            "Print the plan, and change nothing. For other formats and an exit code, see `stack plan`.",
        ),
        Flag("d", "Accepted for Docker Compose. Services always run in the background."),
        Flag("build", "With -dry-run, build and upload the images. A deployment always does."),
        Flag(
            "wait",
            "Wait until the services are running and healthy. This is the default, and overrides -detach as in Docker Compose.",
        ),
        Flag(
            "force-recreate",
            "Replace the containers of the named services, or of all, even if nothing has changed. Volumes and image pins are kept.",
        ),
        MONITOR,
        Flag("no-deps", "Do not deploy the dependencies of the named services."),
        many(
            "reseed",
            "Start a mounted directory or file over from the local files, or a volume over from the image. "
            "The previous volume is detached and kept. Can be repeated.",
            "path or volume",
        ),
        many(
            "keep-volume",
            "Keep the cluster's data for a mounted directory or file, and ignore its local files until a -reseed. Can be repeated.",
            "path",
        ),
        Flag(
            "start-empty",
            "Deploy without the data that the Compose project of the same name has on one of the cluster's hosts.",
        ),
        Flag(
            "copy-volumes",
            "Copy in the data of the stopped Compose project of the same name: its Docker volumes on this machine, or with a "
            "management token, its volumes and mounted directories on one of the cluster's hosts. The original is not changed.",
        ),
        text(
            "copy-from",
            "Like -copy-volumes, but copy from this host, or from `local`. Add the project if it has another name there.",
            "host[:project]",
        ),
        Flag(
            "restore",
            "Bring back the stack's deleted volumes before any service starts. This undoes the last `down -v`, "
            "and otherwise uses their newest backups.",
        ),
        text("restore-from", "Like -restore, but undo the `down -v` of this time.", "time"),
        VERBOSE,
    ),
    operands=(0, None),
    examples=("nomadpy up", "nomadpy up -f compose.yaml -f compose.prod.yaml"),
)
@with_stack_screen
def up(call: Call) -> int:
    """Build and deploy the application in the current directory."""
    options, branch = call.options, call.options.text("preview")
    if options.on("wait"):
        options.given.pop("detach", None)
    mode = requested_watch(call)
    paths = application_files(options.many("f"))
    sources = sources_of(call, paths, options.text("name"), call.operands)
    show_preparation(call, sources.build_host)
    restores = options.on("restore") or "restore-from" in options.given
    if options.on("start-empty") and sources.copy_volumes:
        raise UsageError("-start-empty cannot be combined with -copy-volumes or -copy-from")
    if options.many("allow-outside") and "preview" not in options.given:
        raise UsageError("-allow-outside requires -preview")
    sources = dataclasses.replace(
        sources,
        is_read_only=options.on("dry-run") and not options.on("build"),
        # A dry run prepares a move, so it names the data to copy.
        start_empty=options.on("start-empty") or options.on("dry-run") or restores,
    )
    if options.on("dry-run"):
        if restores or options.given.keys() & {"preview", "ttl"}:
            raise UsageError("-dry-run cannot be combined with -restore or -preview")
        return show_dry_run(call, plan_project(call.client, sources))
    sources = dataclasses.replace(sources, repeat_findings=options.on("verbose"))
    if "preview" in options.given:
        if restores:
            raise UsageError("A preview's volumes cannot be restored")
        sandbox = previews.allow_outside(Sandbox(), options.many("allow-outside"))
        sources = dataclasses.replace(sources, sandbox=sandbox)
        return _deploy_preview(
            call, sources, branch, duration_or_none(options.text("ttl", "72h")) or 0, mode
        )
    if "ttl" in options.given:
        raise UsageError("-ttl requires -preview")
    with deploy_lock(call) as lock:
        if restores:
            from nomadpy.restore.deleted_volumes import restore_deleted

            restore_deleted(call.client, sources, lock, options.text("restore-from"))
        return deploy(call, plan_project(call.client, sources, lock=lock), mode)


@command(
    "stack redeploy [options] [<stack>] [<service>...]",
    "Create a release from the running one, with the stack's stored variables. This needs no checkout and no Docker, and ignores local files.",
    flags=(
        PULL,
        Flag("clear-missing", "Deploy without the variables that were unset."),
        Flag("dry-run", "Print the plan and exit."),
        DETACH,
        MONITOR,
        IGNORE_REQUESTS,
        ALLOW_DATA_LOSS,
        *LOCKING,
        VERBOSE,
    ),
    operands=(0, None),
    examples=("nomadpy stack redeploy shop", "nomadpy stack redeploy -pull shop redis"),
)
@with_stack_screen
def redeploy(call: Call) -> int:
    """Deploy a stack's saved project again."""
    mode = requested_watch(call)
    show_preparation(call)
    is_dry_run = call.options.on("dry-run")
    with deploy_lock(call) as lock:
        for plan in plan_redeploy(
            call.client,
            named_stack(call),
            call.operands[1:],
            pull=call.options.on("pull"),
            clear_missing=call.options.on("clear-missing"),
            lock=None if is_dry_run else lock,
        ):
            if status := show_dry_run(call, plan) if is_dry_run else deploy(call, plan, mode):
                return status
    return 0


def deploy_preview(call: Call, sources: Sources, branch: str, ttl_ns: int) -> int:
    """Deploy a branch's preview, show its progress, and return the exit code."""
    with showing_deployment(call):
        show_preparation(call, sources.build_host)
        return _deploy_preview(call, sources, branch, ttl_ns, "none")


def _deploy_preview(call: Call, sources: Sources, branch: str, ttl_ns: int, mode: WatchMode) -> int:
    single_namespace(call)
    name = previews.preview_stack(sources, branch)
    previews.require_compose(sources.paths)
    with previews.expiring(call.client, name, branch, ttl_ns), deploy_lock(call) as lock:
        return deploy(call, plan_project(call.client, sources, name, lock), mode)


def requested_watch(call: Call) -> WatchMode:
    """Translate -monitor. Raises UsageError."""
    options = call.options
    if options.on("monitor") and options.on("detach"):
        raise UsageError("-monitor cannot be combined with -detach")
    monitor = options.on("monitor") if "monitor" in options.given else None
    return watch_mode(monitor, is_interactive=is_terminal(sys.stdout))


def deploy(
    call: Call,
    plan: StackPlan,
    mode: WatchMode,
    *,
    allow_data_loss: bool = False,
    on_success: Callable[[int], object] = lambda _number: None,
) -> int:
    """Show a plan, apply it, follow its release, and return the exit code. on_success: gets the release's number."""
    scope = plan.scope._replace(ignore_requests=call.options.on("ignore-requests"))
    plan = dataclasses.replace(plan, scope=scope)
    stack, deployer = plan.checked.stack, Deployer(call.client, plan)
    show_plan(call, plan)
    show_step(call, "Submitting the release")
    applied = deployer.submit(allow_data_loss=allow_data_loss or call.options.on("allow-data-loss"))
    if call.options.on("monitor") and deployer.release is None:
        call.client.warn(
            "-monitor has no effect, because the servers cannot take this release. Finalize their upgrade."
        )
    # A job also looks unchanged if the servers ignored the edit, and only their warning says so.
    applied.report_warnings(call.client.warn)
    status = (
        0 if call.options.on("detach") else follow_stack(call, applied.registered, watch_mode=mode)
    )
    hint = format_command(
        call.client.settings, "stack services", [stack.name], namespace=plan.state.namespace
    )
    if status := conclude(call, deployer, status):
        advice = f"To list its services, run: {hint}"
        if deployer.release and deployer.release.failure and status == 1:
            logs = format_command(
                call.client.settings, "stack logs", [stack.name], namespace=plan.state.namespace
            )
            advice = f"To read its logs, run: {logs}"
        label = f" release {deployer.number}" if deployer.number else ""
        is_watched = deployer.release is not None and bool(deployer.release.watch_until)
        outcome = f"deployed{label}, which then failed" if is_watched else f"did not deploy{label}"
        call.client.warn(f'\nStack "{stack.name}" {outcome}. {advice}')
        return status
    on_success(deployer.number)
    is_watched = deployer.release is not None and deployer.release.phase == "watch"
    show_success(call, plan, is_watched=is_watched)
    return 0


@command(
    "down [options]",
    "Remove the application in the current directory from the cluster. Its volumes are kept unless you add -v.",
    flags=(
        *SELECTION_FLAGS,
        Flag(
            "v",
            "Also delete the Compose project's named and anonymous volumes. External volumes and the "
            "data of mounted directories are kept. Each volume gets a last backup, or is set aside for a day, "
            "so `up -restore` undoes this.",
        ),
        Flag("volumes", "An alias for -v."),
        Flag(
            "erase", "With -v, take no last backup and set nothing aside. Earlier backups remain."
        ),
        CONFIRMED,
        *LOCKING,
    ),
    examples=("nomadpy down",),
)
def down(call: Call) -> int:
    """Remove the application in the current directory."""
    from nomadpy.restore.deleted_volumes import last_backups

    if "preview" in call.options.given:
        previews.check_branch(call.options.text("preview"))
    client, name, files = call.client, call.options.text("name"), call.options.many("f")
    sources = sources_of(call, application_files(files) if files or not name else [], name)
    if "preview" in call.options.given:
        single_namespace(call)
        name = previews.preview_stack(sources, call.options.text("preview"))
        with deploy_lock(call) as lock:
            lock.acquire(client.settings.namespace, name)
            was_running = previews.remove_preview(client, name, call.options.text("preview"))
        if was_running:
            say(f'Preview "{name}" is down. The servers will now delete its volumes and variables.')
        else:
            say(f'Preview "{name}" is not running in this namespace.')
        return 0
    with_volumes = call.options.on("v") or call.options.on("volumes")
    if (erases := call.options.on("erase")) and not with_volumes:
        raise UsageError("-erase requires -v")
    verb = "Permanently erase" if erases else "Delete"
    name, namespaces, active = identify(client, sources, with_volumes=with_volumes)
    with deploy_lock(call) as lock:
        if (first := min(namespaces) or client.settings.namespace) != "*":
            lock.acquire(first, name)
        jobs = [
            job for namespace in sorted(namespaces) for job in stack_jobs(client, name, namespace)
        ]
        if not jobs and not with_volumes:
            say(f'Stack "{name}" is not running in this namespace.')
            return 0
        namespaces = {job.namespace for job in jobs} or {single_namespace(call) or "default"}
        kept = take_down(
            client,
            name,
            jobs,
            active,
            volumes=with_volumes,
            confirm=lambda names: call.confirm_on_terminal(
                f'{verb} the data of stack "{name}" ({", ".join(names)})?'
            ),
            back_up=None if erases else last_backups,
        )
    say(f'Stack "{name}" is down.')
    if kept:
        hint = format_command(
            call.client.settings, "volume delete", ["NAME"], namespace=min(namespaces)
        )
        say(f"Volumes are kept: {', '.join(kept)}. To delete one, run: {hint}")
    return 0
