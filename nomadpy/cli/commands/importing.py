"""The `import` command, which converts another orchestrator's files to jobs and prints, writes, or runs them."""

import contextlib
import functools
import json
import os
import shlex
from collections.abc import Sequence

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import view
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.connection import settings_from
from nomadpy.cli.core.flags import Flag, many, text
from nomadpy.cli.core.output import say, warn
from nomadpy.cli.files.variable_flags import variables
from nomadpy.cli.progress.stacks import (
    conclude,
    follow_stack,
    job_follower,
    show_stack_protection,
    showing_health,
    working_urls,
)
from nomadpy.hcl.durations import duration_or_none
from nomadpy.importers.jobs.stack import JobText, Stack
from nomadpy.importers.model import slug
from nomadpy.importers.registry import ALIASES, FORMATS, convert
from nomadpy.importers.report import Finding
from nomadpy.importers.target import Cluster
from nomadpy.models.jobs.job import Job
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.printable import each_line, one_line
from nomadpy.stacks.addresses import addresses_of
from nomadpy.stacks.apply import Applied, apply_stack, deployment_after, supply_command
from nomadpy.stacks.building.conversion import ComposeConversion
from nomadpy.stacks.building.directory import current_stack
from nomadpy.stacks.building.kubernetes import (
    changed_credentials,
    keep_unchanged_pods,
    read_destination,
    with_versioned_secrets,
)
from nomadpy.stacks.building.networking import use_host_ports, uses_network
from nomadpy.stacks.building.sources import Sources, report_findings, require_accepted
from nomadpy.stacks.cluster import describe, has_network
from nomadpy.stacks.deployed import read_stack
from nomadpy.stacks.lock import DeployLock
from nomadpy.stacks.plan import Scope, plan_stack
from nomadpy.stacks.release import Deployer
from nomadpy.stacks.reporting.images import image_notes
from nomadpy.stacks.requests import Row
from nomadpy.stacks.rollout import check_earlier_failure
from nomadpy.stacks.selection import dependencies

STRICT = Flag(
    "strict",
    "Exit with code 1 and make no changes if the report has a blocker or a field that cannot be converted. A deployment always does.",
)
CLUSTER_NETWORK = Flag(
    "cluster-network",
    "Move an existing Kubernetes or Swarm stack to the cluster network, which replaces its "
    "allocations, or generate job files for that network. New stacks use it if it is enabled.",
)
ALLOW_DATA_LOSS = Flag(
    "allow-data-loss",
    "Proceed even if the plan detaches or deletes data that you did not ask it to.",
)
IGNORE_REQUESTS = Flag(
    "ignore-requests",
    "Keep the release even if its pages return errors, as a maintenance page does, or it crashes later.",
)
PULL = Flag(
    "pull",
    "Deploy the image that each tag names now. Without this, an unchanged tag keeps its image.",
)
LOCKING = (
    text(
        "lock-timeout",
        "How long to wait for another deployment of the stack. Defaults to 1h.",
        "duration",
    ),
    Flag("ignore-lock", "Do not wait for another deployment of the stack, or for its migrations."),
)
APPLYING = (
    Flag("detach", "Exit after registering the jobs instead of monitoring them."),
    Flag("prune", "Remove jobs in the stack that are no longer defined in the files."),
    Flag(
        "map-host-dirs",
        "Replace the absolute host data directories in a Compose file with volumes. Sockets, devices, "
        "single files and system directories stay host paths.",
    ),
    Flag(
        "keep-missing",
        "Use the deployed value of each Compose variable or file that this checkout lacks.",
    ),
    Flag(
        "clear-missing", "Deploy without the Compose variables and files that this checkout lacks."
    ),
    many(
        "accept",
        "Deploy although this field is a blocker or cannot be converted. The name is the field's path in the "
        "report, or its last key. Can be repeated. A Compose file can list such names in x-nomadpy-accept.",
        "name",
    ),
    Flag("ignore-mount-options", "Like -accept, for every unsupported option of a mount."),
    IGNORE_REQUESTS,
    ALLOW_DATA_LOSS,
    STRICT,
    *LOCKING,
)


@command(
    "import [options] <format> <file>...",
    "Convert another orchestrator's files to job files and print them. Use - to read from stdin. "
    f"Supported formats: {', '.join(FORMATS)}.\n\n"
    "Fields that cannot be converted or that behave differently are reported on stderr.",
    flags=(
        Flag("apply", "Create the variables and volumes, and run the jobs."),
        text(
            "name",
            "The stack name. Defaults to the name of the Compose project or the first file.",
            "stack",
        ),
        text(
            "semantics",
            "How Compose files behave: swarm (the default), or compose as with `nomadpy up`.",
            "mode",
        ),
        text("out", "Write the job, variable, and volume files to this directory.", "dir"),
        CLUSTER_NETWORK,
        *APPLYING,
    ),
    operands=(2, None),
    examples=("nomadpy import compose compose.yaml",),
)
def import_(call: Call) -> int:
    """Convert another orchestrator's files to jobs."""
    options = call.options
    if not options.on("apply") and (options.on("prune") or options.on("detach")):
        raise UsageError("-prune and -detach require -apply")
    with deploy_lock(call) if options.on("apply") else contextlib.nullcontext() as lock:
        format_, *paths = call.operands
        stack = converted(call, format_, paths, options.text("name"), live=bool(lock), lock=lock)
        if options.text("out"):
            _write(stack, options.text("out"))
        if lock:
            return apply(call, stack, lock, awaits_dependencies=_canonical(format_) == "kubernetes")
    if not options.text("out"):
        say("\n".join(job.text for job in stack.jobs).rstrip("\n"))
        if (
            len(stack.jobs) > 1
            or stack.volumes
            or stack.csi_volumes
            or any(variable.imported for variable in stack.variables)
        ):
            warn(
                "A job file holds a single job and no secrets or volumes. "
                "Use -out DIR to write all the files, or -apply to run them."
            )
    for variable in stack.variables:
        if variable.supplied:
            warn(
                f"The files reference secrets without defining them. To store them, run: {supply_command(variable)}"
            )
    return 0


def converted(
    call: Call,
    format_: str,
    paths: list[str],
    name: str,
    *,
    live: bool = False,
    lock: DeployLock | None = None,
) -> Stack:
    """Convert the files and print the report. live: keep the deployed stack's mounts. Raises CliError."""
    sources = sources_of(call, paths, name)
    inputs = sources.inputs()
    semantics = call.options.text("semantics")
    if semantics and (semantics not in ("compose", "swarm") or format_.lower() != "compose"):
        raise UsageError(
            "-semantics must be compose or swarm, and applies only to the compose format"
        )
    is_kubernetes = _canonical(format_) == "kubernetes"
    inputs.compose_semantics = semantics == "compose"
    if inputs.compose_semantics and call.options.on("apply"):
        inputs.cluster = describe(call.client, inputs.namespace or "default", warn)
    elif is_kubernetes and call.options.on("apply"):
        inputs.destination = functools.cache(functools.partial(read_destination, call.client))
        if (network := has_network(call.client)) is None:
            warn(
                "Cannot read the cluster network's status, which needs node:read, "
                "so the jobs get no network_policy blocks unless their stack uses -cluster-network."
            )
        inputs.cluster = Cluster(bool(network))
    elif live:
        cluster = describe(call.client, inputs.namespace or "default", lambda _: None)
        inputs.cluster = Cluster(borrow_mb=cluster.borrow_mb)
    is_compose = _canonical(format_) == "compose"
    if call.options.on("map-host-dirs") and not is_compose:
        raise UsageError("-map-host-dirs applies only to the compose format")
    if call.options.on("cluster-network") and not (is_compose or is_kubernetes):
        raise UsageError("-cluster-network applies only to the compose and kubernetes formats")
    inputs.joins_network = functools.cache(functools.partial(joins_network, call, live=live))
    if live and is_compose:
        conversion = ComposeConversion(call.client, sources, inputs, lock)
        draft, report = conversion.draft()
        show_report(call, require_accepted(report, sources, is_compose=True))
        conversion.check(draft)
        private = conversion.own_logins() if call.options.on("with-registry-auth") else None
        return conversion.finish(draft, private=private)
    try:
        stack, report = convert(format_, inputs)
    except NomadError as error:
        raise CliError(f"Error importing: {error.message}") from error
    if live and is_kubernetes:
        credentials = list(changed_credentials(call.client, stack))
        stack, losses = keep_unchanged_pods(call.client, with_versioned_secrets(call.client, stack))
        report = [*credentials, *losses, *report]
    if live:
        report = require_accepted(report, sources, is_compose=False)
    show_report(call, sources.accepting(report))
    return stack


def _canonical(format_: str) -> str:
    return ALIASES.get(format_.lower(), format_.lower())


def deploy_lock(call: Call) -> DeployLock:
    """Translate the flags in LOCKING. Raises UsageError."""
    timeout_ns = duration_or_none(call.options.text("lock-timeout", "1h"))
    if timeout_ns is None or timeout_ns < 0:
        raise UsageError("-lock-timeout must be a duration, such as 10m")
    return DeployLock(
        call.client, timeout_s=timeout_ns / 1e9, waits=not call.options.on("ignore-lock")
    )


def sources_of(call: Call, paths: list[str], name: str, services: Sequence[str] = ()) -> Sources:
    """Translate the flags. Raises CliError."""
    options = call.options
    return Sources(
        paths=paths,
        name=name,
        namespace=settings_from(options).namespace,
        services=services,
        with_dependencies=not options.on("no-deps"),
        env_files=options.many("env-file"),
        profiles=options.many("profile"),
        variables=variables(options),
        reseed=options.many("reseed"),
        copy_volumes=options.on("copy-volumes") or "copy-from" in options.given,
        copy_from=options.text("copy-from"),
        map_host_dirs=options.on("map-host-dirs"),
        strict=options.on("strict"),
        accept=options.many("accept"),
        prune=options.on("prune"),
        reconcile=options.on("reconcile"),
        keep_volumes=options.many("keep-volume"),
        attach_builds=True,
        build_host=options.text("build-host"),
        keep_missing=options.on("keep-missing"),
        clear_missing=options.on("clear-missing"),
        ignore_mount_options=options.on("ignore-mount-options"),
        pull=options.on("pull"),
        force_recreate=options.on("force-recreate"),
        resolve_image=options.text("resolve-image", "changed"),
    )


def joins_network(call: Call, name: str, namespaces: tuple[str, ...], *, live: bool) -> bool:
    """Return whether a Kubernetes or Swarm stack uses the cluster network. Raises CliError."""
    is_requested = call.options.on("cluster-network")
    if live:
        return uses_network(call.client, name, namespaces, is_requested=is_requested)
    return is_requested or use_host_ports(warn, "To avoid that, add -cluster-network.")


def show_report(call: Call, report: list[Finding]) -> None:
    """Print the report. With -strict, raise CliError for a blocker or a field that was not converted."""
    report_findings(report, warn, strict=call.options.on("strict"))


def single_namespace(call: Call) -> str:
    """Return the command's namespace, or "" if it has none. Raises UsageError."""
    namespace = settings_from(call.options).namespace
    if namespace == "*":
        raise UsageError("Specify a single namespace instead of *")
    return namespace


def _files(stack: Stack) -> dict[str, tuple[str, str]]:
    """Map each file name to the command that applies the file and the file's contents."""

    def name(namespace: str, own: str) -> str:
        return own if namespace == "default" else f"{slug(namespace)}.{own}"

    files = {}
    for variable in stack.variables:
        if variable.imported:
            spec = {
                "Namespace": variable.namespace,
                "Path": variable.imported_path,
                "Items": variable.imported,
            }
            files[name(variable.namespace, f"{variable.job}.nv.json")] = (
                "var put -out=none @",
                json.dumps(spec, indent=2) + "\n",
            )
    for volume_group in stack.volumes:
        for volume in sorted(volume_group.names):
            stem = volume.replace("[", ".").replace("]", "")
            files[name(volume_group.namespace, f"{stem}.volume.hcl")] = (
                "volume create ",
                volume_group.specification(volume),
            )
    for needed in stack.csi_volumes:
        stem = needed.id.replace("[", ".").replace("]", "")
        command = f"volume {needed.verb} "
        files[name(needed.namespace, f"{stem}.volume.hcl")] = command, needed.specification()
    for job in stack.jobs:
        files[name(job.namespace, f"{job.id}.nomad.hcl")] = "job run ", job.text
    return files


def _write(stack: Stack, directory: str) -> None:
    files = {os.path.join(directory, name): entry for name, entry in _files(stack).items()}
    for path in filter(os.path.lexists, files):
        raise CliError(
            f"{path} already exists, so no files were written. Choose a different directory."
        )
    try:
        os.makedirs(directory, exist_ok=True)
        for path, (_, content) in files.items():
            mode = 0o600 if path.endswith(".nv.json") else 0o666
            with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
                file.write(content.encode())
    except OSError as cause:
        raise CliError(f"Cannot write {cause.filename or directory}: {cause.strerror}") from cause
    say("Wrote the files. To apply them, run:")
    namespaces = sorted({job.namespace for job in stack.jobs} - {"default"})
    lines = [f"namespace apply {shlex.quote(namespace)}" for namespace in namespaces]
    lines += [words + shlex.quote(path) for path, (words, _) in files.items()]
    say(each_line(f"  nomadpy {line}" for line in lines))


def apply(
    call: Call, stack: Stack, lock: DeployLock | None = None, *, awaits_dependencies: bool = False
) -> int:
    """Apply a stack and monitor its jobs. Returns the exit code of `job run`.

    awaits_dependencies: keep monitoring while jobs wait for others, as Helm does for its hooks.
    """
    namespaces, release = sorted({job.namespace for job in stack.jobs}), None
    if lock:
        lock.acquire(namespaces[0], stack.name)
    if len(namespaces) == 1:
        state = read_stack(call.client, namespaces[0], stack.name)
        scope = Scope(
            call.options.on("prune"), lock=lock, ignore_requests=call.options.on("ignore-requests")
        )
        plan = plan_stack(call.client, state, stack, scope)
        plan.verify(call.client.settings, allow_data_loss=call.options.on("allow-data-loss"))
        for job in stack.jobs:
            for note in image_notes(view(Job, state.jobs.get(job.id, {})), view(Job, job.job)):
                say(one_line(f"{job.id}: {note}"))
        for loss in plan.losses:
            say(one_line(f"{loss.job}: {loss}"))
        release = Deployer(call.client, plan)
        applied = release.submit(allow_data_loss=call.options.on("allow-data-loss"))
    else:
        applied = apply_stack(call.client, stack, prune=call.options.on("prune"), report=say)
    warn_about(applied)
    followed = [] if call.options.on("detach") else applied.registered
    is_waiting = awaits_dependencies and any(dependencies(job.job) for job in stack.jobs)
    with showing_health(call, followed):
        statuses = {
            _follow(call, job, response) for job, response in followed if response.get("EvalID")
        }
        status = 1 if 1 in statuses else max(statuses, default=0)
        has_more = release is not None and (is_waiting or _has_more_to_decide(release))
        if followed and not status and has_more:
            status = follow_stack(call, followed)
    if release is not None:
        status = conclude(call, release, status)
        if followed and not (status or release.plan.scope.ignore_requests):
            working_urls(call, release.plan, addresses_of(call.client, stack))
    for namespace in namespaces:
        hint = format_command(call.client.settings, "stack ps", [stack.name], namespace=namespace)
        say(f"To list the stack's instances, run: {hint}")
        if not status:
            show_stack_protection(call, namespace, stack)
    return status


def _has_more_to_decide(deployer: Deployer) -> bool:
    release = deployer.release
    if release is None or deployer.other_regions:
        return bool(deployer.other_regions)
    return bool(release.checked_urls) or any(step.state == "waiting" for step in release.services)


def warn_about(applied: Applied) -> None:
    """Print the servers' warnings, and the jobs that the files no longer define."""
    applied.report_warnings(warn)


def _follow(call: Call, job: JobText, response: Row) -> int:
    if deployment := deployment_after(call.client, job, response):
        return job_follower(call).deployment(deployment)
    follower = job_follower(call)
    status = follower.evaluation(response["EvalID"])
    if status or follower.saw_deployment:
        return status
    return check_earlier_failure(call.client, job, response)


def named_stack(call: Call) -> str:
    """Return the stack in the first operand, or without operands, that of the current directory."""
    return call.operand() if call.operands else current_stack()
