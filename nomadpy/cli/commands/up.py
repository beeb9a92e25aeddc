"""The `up` and `down` commands, which deploy and remove the application in the current directory."""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable

from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.importing import (
    APPLYING,
    import_inputs,
    show_report,
    single_namespace,
    warn_about,
)
from nomadpy.cli.core.command import VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, UsageError, many, text
from nomadpy.cli.core.hints import proposed
from nomadpy.cli.core.output import each_line, now_ns, say, table, warn
from nomadpy.cli.files import job_file
from nomadpy.cli.files.application import application_files, is_compose
from nomadpy.cli.files.hcl_job import VARIABLES, variables
from nomadpy.cli.local_images import LocalImages
from nomadpy.cli.progress.stack_rollout import follow_stack, stop_jobs
from nomadpy.cli.stacks import _preview
from nomadpy.cli.stacks.conversion import Conversion
from nomadpy.cli.stacks.plan import Plan
from nomadpy.cli.stacks.release import StackRelease, rerun_exited
from nomadpy.cli.stacks.removal import ActiveServices, close_record, delete_volumes
from nomadpy.importers.compose.project import Project
from nomadpy.importers.compose.storage import named_volumes
from nomadpy.importers.jobs.stack import Stack
from nomadpy.importers.model import slug
from nomadpy.importers.target import ImageSource
from nomadpy.runtime.errors import NomadError
from nomadpy.stacks.addresses import addresses_of
from nomadpy.stacks.apply import listed_jobs, remove, stack_name
from nomadpy.stacks.cluster import check_nodes, describe
from nomadpy.stacks.data_changes import discarded
from nomadpy.stacks.deployed import read_stack
from nomadpy.stacks.job_files import stack_job
from nomadpy.stacks.requests import tasks_of
from nomadpy.stacks.selection import only, selected_jobs

_Provide = Callable[[ImageSource], str]
_COMPOSE_FLAGS = ("env-file", "profile", "reseed", "copy-volumes", "map-host-dirs")
_SELECTION_FLAGS = (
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
        *_SELECTION_FLAGS,
        *APPLYING,
        text("ttl", "How long a preview lasts after this deployment. Defaults to 72h.", "duration"),
        Flag("no-deps", "Do not deploy the dependencies of the named services."),
        many(
            "reseed",
            "Start a mounted directory over from the local files, or a volume over from the image. "
            "The previous volume is detached and kept. Can be repeated.",
            "path or volume",
        ),
        Flag(
            "copy-volumes",
            "Copy in the Docker volumes of this machine's Compose project of the same name.",
        ),
        VERBOSE,
    ),
    operands=(0, None),
    examples=("nomadpy up", "nomadpy up -f compose.yaml -f compose.prod.yaml"),
)
def up(call: Call) -> int:
    """Build and deploy the application in the current directory."""
    if call.operands and (call.options.many("reseed") or call.options.on("copy-volumes")):
        raise UsageError(
            "-reseed and -copy-volumes take no service names, because services can share a volume."
        )
    paths = application_files(call.options.many("f"))
    if preview := _preview.stack_of_preview(call):
        _preview.require_compose(paths)
        with _preview.expiring(call, preview):
            return _deploy(call, *_build_compose(call, paths, preview))
    if "ttl" in call.options.given:
        raise UsageError("-ttl requires -preview")
    return _deploy(call, *(_build_compose if is_compose(paths) else _build_jobs)(call, paths))


def _deploy(call: Call, stack: Stack, defined: set[str]) -> int:
    namespace = stack.jobs[0].namespace

    def review(plan: Plan) -> None:
        plan.show()
        plan.check()
        rerun_exited(call.client, plan)

    release = StackRelease(call, read_stack(call.client, namespace, stack.name), stack, defined)
    applied = release.apply(review)
    warn_about(applied)
    status = 0 if call.options.on("detach") else follow_stack(call, applied.registered)
    status = release.conclude(status)
    hint = proposed(call.client.settings, "stack ps", [stack.name], namespace=namespace)
    if status:
        release_label = f" release {release.number}" if release.number else ""
        warn(
            f'\nStack "{stack.name}" did not deploy{release_label}. To list its allocations, run: {hint}'
        )
        return status
    say(f'\nStack "{stack.name}" is {"submitted" if call.options.on("detach") else "up"}.')
    if addresses := addresses_of(call.client, stack):
        say(table("Job|URL", addresses))
    say(f"To list its allocations, run: {hint}")
    return 0


@command(
    "down [options]",
    "Remove the application in the current directory from the cluster. Its volumes are kept unless you add -v.",
    flags=(
        *_SELECTION_FLAGS,
        Flag(
            "v",
            "Also delete the Compose project's named and anonymous volumes. External volumes and the "
            "data of mounted directories are kept.",
        ),
        Flag("volumes", "An alias for -v."),
    ),
    examples=("nomadpy down",),
)
def down(call: Call) -> int:
    """Remove the application in the current directory."""
    if preview := _preview.stack_of_preview(call):
        return _remove_preview(call, preview)
    with_volumes = call.options.on("v") or call.options.on("volumes")
    name, namespaces, active = _identify(call, with_volumes=with_volumes)
    listed = (
        job for namespace in sorted(namespaces) for job in listed_jobs(call.client, namespace)
    )
    jobs = [job for job in listed if stack_name(job) == name]
    if not jobs and not with_volumes:
        say(f'Stack "{name}" is not running in this namespace.')
        return 0
    namespaces = {job["Namespace"] for job in jobs} or {single_namespace(call) or "default"}
    states = [read_stack(call.client, namespace, name) for namespace in sorted(namespaces)]
    for state in states:
        for job in state.jobs.values():
            for loss in discarded(call.client, state, job, None):
                warn(each_line([f"{loss.job}: {loss}"]))
    # A new instance must not start on a volume that an old one still writes to.
    stop_jobs(call, jobs)
    remove(call.client, jobs, say)
    kept = []
    for state in states:
        try:
            if with_volumes:
                delete_volumes(call.client, state, active)
        finally:
            kept += close_record(call.client, state)
    say(f'Stack "{name}" is down.')
    if kept:
        hint = proposed(call.client.settings, "volume delete", ["NAME"], namespace=min(namespaces))
        say(f"Volumes are kept: {', '.join(kept)}. To delete one, run: {hint}")
    return 0


def _remove_preview(call: Call, name: str) -> int:
    jobs = [
        job for job in listed_jobs(call.client, single_namespace(call)) if stack_name(job) == name
    ]
    stop_jobs(call, jobs)
    remove(call.client, jobs, say)
    _preview.set_expiry(call, name, now_ns())
    if jobs:
        say(f'Preview "{name}" is down. The servers will now delete its volumes and variables.')
    else:
        say(f'Preview "{name}" is not running in this namespace.')
    return 0


def _identify(call: Call, *, with_volumes: bool) -> tuple[str, set[str], ActiveServices | None]:
    """Return the stack's name, its namespaces, and the services whose volumes -v deletes."""
    name = call.options.text("name")
    if name and not call.options.many("f"):
        return slug(name), {""}, None
    paths = application_files(call.options.many("f"))
    if not is_compose(paths):
        stack = _job_stack(call, paths, lambda source: source.tag)
        return stack.name, {job.namespace for job in stack.jobs}, ActiveServices(set(), set())
    try:
        project = Project(import_inputs(call, paths, name))
        volumes = named_volumes(project) if with_volumes else set()
        active = ActiveServices(set(map(slug, project.services)), volumes)
        return slug(project.inputs.name), {""}, active
    except NomadError as error:
        raise CliError(f"{error.message}\nTo skip the files, use -name STACK.") from error


def _build_compose(call: Call, paths: list[str], preview: str = "") -> tuple[Stack, set[str]]:
    """Return the jobs to deploy, and the IDs of all jobs that the files define."""
    if call.options.many("var") or call.options.many("var-file"):
        raise UsageError("-var and -var-file are for job files. Compose files use the environment.")
    inputs = import_inputs(call, paths, preview or call.options.text("name"))
    if preview:
        inputs.environment = {**inputs.environment, "NOMADPY_PREVIEW": preview}
    inputs.compose_semantics, inputs.services = True, call.operands
    inputs.cluster = describe(call.client, inputs.namespace or "default", warn)
    conversion, sources = Conversion(call, inputs), _ImageSources()
    full_stack, report = conversion.draft(sources.collect)
    draft = _selected(call, full_stack)
    if not call.options.on("prune") and conversion.state.jobs.keys() - {
        job.id for job in full_stack.jobs
    }:
        # Running services of other profiles are left alone, but must stay in their peers' network policies.
        inputs.services = [*call.operands, *conversion.state.deployed().mounts]
        try:
            full_stack, _ = conversion.draft(sources.collect)
        except CliError as error:
            inputs.services = call.operands
            warn(f"{error}\nRunning services of other profiles may be cut off from the rest.")
    show_report(call, report)
    return conversion.finish(draft, sources.build(call, draft)), {job.id for job in full_stack.jobs}


def _build_jobs(call: Call, paths: list[str]) -> tuple[Stack, set[str]]:
    """Like `_build_compose`, for job files."""
    if present := [name for name in _COMPOSE_FLAGS if call.options.given.get(name)]:
        raise UsageError(f"-{present[0]} applies only to Compose files.")
    sources = _ImageSources()
    full_stack = _job_stack(call, paths, sources.collect)
    provide = sources.build(call, _selected(call, full_stack))
    return _selected(call, _job_stack(call, paths, provide)), {job.id for job in full_stack.jobs}


def _selected(call: Call, stack: Stack) -> Stack:
    if not call.operands:
        return stack
    with_dependencies = not call.options.on("no-deps")
    return only(stack, selected_jobs(stack, call.operands, with_dependencies=with_dependencies))


class _ImageSources:
    """Defers builds, so that every problem in the files is found before minutes are spent on one."""

    def __init__(self) -> None:
        self._sources: list[ImageSource] = []

    def collect(self, source: ImageSource) -> str:
        self._sources.append(source)
        return source.tag

    def build(self, call: Call, draft: Stack) -> _Provide:
        """Check the draft, and build the images that its jobs use."""
        check_nodes(call.client, draft, lambda _: None)
        namespaces = sorted({job.namespace for job in draft.jobs})
        if len(namespaces) > 1:
            raise CliError(
                f"The jobs are in several namespaces ({', '.join(namespaces)}). Deploy each one with -f."
            )
        _check_types(call, draft)
        tasks = (task for job in draft.jobs for _, task in tasks_of(job.job))
        tags = {str((task.get("Config") or {}).get("image")) for task in tasks}
        images = LocalImages(call, namespaces[0])
        images.build_all(source for source in self._sources if source.tag in tags)
        return lambda source: images.provide(source) if source.tag in tags else source.tag


def _job_stack(call: Call, paths: list[str], provide: _Provide) -> Stack:
    directory = os.path.dirname(os.path.abspath(paths[0]))
    stack = Stack(slug(call.options.text("name") or os.path.basename(directory)), [], [], [])
    for path in paths:
        file = job_file.read(path, variables(call.options))
        job = stack_job(
            file.job,
            file.submission,
            stack=stack.name,
            namespace=call.client.settings.namespace,
            folder=os.path.dirname(path),
            provide=provide,
        )
        if any((other.namespace, other.id) == (job.namespace, job.id) for other in stack.jobs):
            raise CliError(
                f'Two files define the job "{job.id}". Choose one with -f {shlex.quote(path)}.'
            )
        stack.jobs.append(job)
    return stack


def _check_types(call: Call, stack: Stack) -> None:
    """In a Compose file, a small edit such as adding `restart` can change a job's type."""
    present = {job["ID"]: job for job in listed_jobs(call.client, stack.jobs[0].namespace)}
    for job in stack.jobs:
        old, new = present.get(job.id), job.job.get("Type") or "service"
        if old and stack_name(old) == stack.name and old["Type"] != new:
            hint = proposed(
                call.client.settings, "job stop", ["-purge", job.id], namespace=job.namespace
            )
            raise CliError(
                f'No changes were made: job "{job.id}" would change from {old["Type"]} to {new}, '
                f"which a rolling update cannot do. Remove it first (its volumes are kept): {hint}"
            )
