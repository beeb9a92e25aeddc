"""Turn a Compose project or job files into a plan, building their images on the way."""

import contextlib
import dataclasses
import functools
import os
import shlex
from collections.abc import Callable

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import view
from nomadpy.importers.compose.project import Project, project_name
from nomadpy.importers.compose.storage import named_volumes
from nomadpy.importers.inputs import Inputs
from nomadpy.importers.jobs.stack import Stack
from nomadpy.importers.model import slug
from nomadpy.importers.registry import convert
from nomadpy.importers.report import NOT_TAKEN
from nomadpy.importers.saved_project import NEEDS_CHECKOUT, SavedProject
from nomadpy.importers.service_inputs import Fallbacks
from nomadpy.importers.stack_storage import StackStorage
from nomadpy.importers.target import ImageSource
from nomadpy.local.application import is_compose
from nomadpy.local.builds import ImageBuilder
from nomadpy.local.docker_cli import LocalImage
from nomadpy.local.job_file import read_job
from nomadpy.models.image_pins import pin_of, pins_of
from nomadpy.models.images import architecture_constraints
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.stacks.variables import variables_path
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.printable import one_line
from nomadpy.scheduler.operators import holds
from nomadpy.stacks.apply import check_secrets
from nomadpy.stacks.building import known_images
from nomadpy.stacks.building.conversion import ComposeConversion
from nomadpy.stacks.building.identity import check_identity, origin_of
from nomadpy.stacks.building.known_images import image_of
from nomadpy.stacks.building.missing_inputs import RunningInputs
from nomadpy.stacks.building.pins import deployed_pins
from nomadpy.stacks.building.private_images import PrivateImages, running_uploads
from nomadpy.stacks.building.recreation import mark_recreated
from nomadpy.stacks.building.sources import Sources, report_findings, require_accepted
from nomadpy.stacks.cluster import check_nodes, describe
from nomadpy.stacks.deployed import StackState, read_stack
from nomadpy.stacks.job_files import stack_job
from nomadpy.stacks.jobs import job_tasks
from nomadpy.stacks.lock import DeployLock
from nomadpy.stacks.operations.removal import ActiveServices
from nomadpy.stacks.operations.scaling import keep_counts
from nomadpy.stacks.plan import Scope, StackPlan, plan_stack
from nomadpy.stacks.requests import create_namespace
from nomadpy.stacks.secrets import reject_references
from nomadpy.stacks.selection import only, selected_jobs
from nomadpy.stacks.stored_inputs import read_variables

_Provide = Callable[[ImageSource], str]
_Built = tuple[Stack, Scope, StackState]


def plan_project(
    client: Client, sources: Sources, preview: str = "", lock: DeployLock | None = None
) -> StackPlan:
    """Build and upload the images and files, and return the plan. No job or volume changes. Raises CliError.

    With `Sources.is_read_only`, nothing is built or uploaded, and a token with the planner role is enough.
    lock: acquired before the build, so that a slow build cannot overwrite a later deployment.
    """
    if sources.saved or is_compose(sources.paths):
        stack, scope, earlier = _build_compose(client, sources, preview, lock)
    else:
        stack, scope, earlier = _build_jobs(client, sources, lock)
    state = read_stack(client, stack.jobs[0].namespace, stack.name, earlier)
    scaled = keep_counts(client, state, stack, sources.saved, scope.saved, reset=sources.reconcile)
    reruns = not sources.is_redeployment
    scope = scope._replace(
        prune=sources.prunes,
        reruns=reruns,
        lock=lock,
        scaled=scaled,
        is_read_only=sources.is_read_only,
    )
    try:
        return plan_stack(client, state, stack, scope)
    except CliError as error:
        cause = error.__cause__
        is_conflict = isinstance(cause, CliError) and cause.has_code("claim-conflict")
        if state.jobs or preview or not is_conflict:
            raise
        raise CliError(
            f'{error}\n"{stack.name}" would be a new stack. To deploy to one that runs under another name, '
            "set `name:` in the Compose file, or add -name STACK."
        ) from error


def identify(
    client: Client, sources: Sources, *, with_volumes: bool
) -> tuple[str, set[str], ActiveServices | None]:
    """Return the stack's name, its namespaces, and the services whose volumes `down -v` deletes."""
    if not sources.paths:
        return slug(sources.name), {""}, None
    if not is_compose(sources.paths):
        stack = _job_stack(client, sources, lambda source: source.tag)
        check_identity(
            client, sources, read_stack(client, stack.jobs[0].namespace, stack.name), stack
        )
        return stack.name, {job.namespace for job in stack.jobs}, ActiveServices(set(), set())
    try:
        project = Project(_deployed_inputs(client, sources))
        volumes = named_volumes(project) if with_volumes else set()
        active = ActiveServices(set(map(slug, project.services)), volumes)
        return slug(project.inputs.name), {""}, active
    except NomadError as error:
        raise CliError(f"{error.message}\nTo skip the files, use -name STACK.") from error


def _deployed_inputs(client: Client, sources: Sources) -> Inputs:
    """Return the files with the running release's values for what they lack. Raises CliError for another project's."""
    inputs = sources.inputs()
    inputs.name = project_name(inputs)
    state = read_stack(client, sources.namespace or "default", slug(inputs.name))
    inputs.fallbacks = Fallbacks(
        read_variables(client, state.namespace, variables_path(state.name))
    )
    inputs, storage = RunningInputs(client, state).supply(inputs), StackStorage()
    draft = dataclasses.replace(
        inputs,
        compose_semantics=True,
        provide_image=lambda source: source.tag,
        storage=lambda _: storage,
        services=list(state.deployed().mounts),
    )
    # Files that cannot be deployed can still remove their stack.
    with contextlib.suppress(NomadError):
        check_identity(
            client, sources, state, convert("compose", draft)[0]._replace(storage=storage)
        )
    return inputs


def _build_compose(
    client: Client, sources: Sources, preview: str, lock: DeployLock | None
) -> _Built:
    """Return the jobs to deploy, the part of the scope that the files decide, and the stack before the build."""
    if sources.variables and (sources.variables.flags or sources.variables.files):
        raise UsageError("-var and -var-file are for job files. Compose files use the environment.")
    inputs = sources.inputs()
    if preview:
        inputs.name = preview
        inputs.environment = {**inputs.environment, "NOMADPY_PREVIEW": preview}
    inputs.compose_semantics, inputs.services = True, sources.services
    inputs.cluster = describe(client, inputs.namespace or "default", client.warn)
    conversion, images = ComposeConversion(client, sources, inputs, lock), _ImageSources()
    full_stack, report = conversion.draft(images.collect)
    draft = _selected(sources, full_stack)
    if not sources.prunes and conversion.state.jobs.keys() - {job.id for job in full_stack.jobs}:
        # Running services of other profiles are left alone, but must stay in their peers' network policies.
        inputs.services = [*sources.services, *conversion.state.deployed().mounts]
        try:
            full_stack, _ = conversion.draft(images.collect)
        except CliError as error:
            raise CliError(
                f"{error}\nNo changes were made, because the running services of other profiles would be cut off from the rest. "
                "Fix that error, or remove them with -prune."
            ) from error
    known = set(conversion.state.record.findings)
    if sources.is_redeployment:
        report = [
            finding for finding in report if finding.key not in known and finding.kind == NOT_TAKEN
        ]
    else:
        report = require_accepted(report, sources, is_compose=True)
    report_findings(
        report,
        client.warn,
        strict=sources.strict,
        known=() if sources.repeat_findings else known,
        difference="note",
    )
    conversion.check(draft, full_stack)
    check_secrets(client, draft)
    identity = conversion.identity
    provide = images.build(client, sources, draft, conversion.state)
    stack = conversion.finish(draft, provide, images.inspected, images.uploaded, images.private)
    defined = {job.id for job in full_stack.jobs}
    saved = conversion.saved_project(stack)
    saved.images = images.references(provide)
    if storage := stack.storage:
        # An older CLI ignores these pins, and would redeploy a tag that the nodes cannot pull.
        for task, pin in storage.pins.items():
            if pin.upload:
                saved.images.setdefault(slug(stack.name, task), {})[pin.tag] = pin.upload
                if pin.volumes is not None:
                    saved.image_volumes[pin.tag] = list(pin.volumes)
        storage.findings = {finding.key for finding in report}
        if sources.is_redeployment:
            storage.findings |= known
            defined |= conversion.state.jobs.keys()
    scope = Scope(
        keep=defined,
        project=identity,
        origin=origin_of(sources),
        saved=saved,
        builds=images.builds,
        unbuilt=images.unbuilt | conversion.unresolved,
        uninspected=conversion.uninspected_tasks,
        image_volumes=conversion.image_volumes,
        variable_indexes=conversion.variable_indexes,
        is_stored=conversion.is_stored,
    )
    return stack, scope, conversion.state


def _build_jobs(client: Client, sources: Sources, lock: DeployLock | None) -> _Built:
    """Like `_build_compose`, for job files."""
    options = {
        "accept": sources.accept,
        "env-file": sources.env_files,
        "profile": sources.profiles,
        "pull": sources.pull,
        "reseed": sources.reseed,
        "copy-volumes": sources.copy_volumes,
        "keep-missing": sources.keep_missing,
        "clear-missing": sources.clear_missing,
        "ignore-mount-options": sources.ignore_mount_options,
        "map-host-dirs": sources.map_host_dirs,
    }
    if present := [name for name, value in options.items() if value]:
        raise UsageError(f"-{present[0]} applies only to Compose files.")
    images = _ImageSources()
    full_stack = _job_stack(client, sources, images.collect)
    if lock:
        lock.acquire(full_stack.jobs[0].namespace, full_stack.name)
    state = read_stack(client, full_stack.jobs[0].namespace, full_stack.name)
    identity = check_identity(client, sources, state, full_stack)
    provide = images.build(client, sources, _selected(sources, full_stack), state)
    stack = _selected(sources, _job_stack(client, sources, provide))
    mark_recreated(stack, state, sources)
    scope = Scope(
        keep={job.id for job in full_stack.jobs},
        project=identity,
        origin=origin_of(sources),
        builds=images.builds,
        unbuilt=images.unbuilt,
    )
    return stack, scope, state


def _selected(sources: Sources, stack: Stack) -> Stack:
    if not sources.services:
        return stack
    names, follow = list(sources.services), sources.with_dependencies
    return only(stack, selected_jobs(stack, names, with_dependencies=follow))


class _ImageSources:
    """Defers builds, so that every problem in the files is found before minutes are spent on one."""

    def __init__(self) -> None:
        self._sources: list[ImageSource] = []
        self.inspected: dict[str, LocalImage] = {}
        self.uploaded: set[str] = set()
        self.private: PrivateImages | None = None
        self.builds: dict[str, str] = {}
        """See `Record.builds`."""
        self.unbuilt: set[str] = set()
        """See `Scope.unbuilt`."""

    def collect(self, source: ImageSource) -> str:
        self._sources.append(source)
        return source.tag

    def build(self, client: Client, sources: Sources, draft: Stack, state: StackState) -> _Provide:
        """Check the draft, and build the images that its jobs use."""
        check_nodes(client, draft, lambda _: None)
        namespaces = sorted({job.namespace for job in draft.jobs})
        if len(namespaces) > 1:
            raise CliError(
                f"The jobs are in several namespaces ({', '.join(namespaces)}). Deploy each one with -f."
            )
        _check_types(client, draft, state)
        if sources.images is not None:
            uploads = known_images.required_uploads(draft, self._sources, sources.images)
            return self._replace_tags(uploads)
        if sources.is_read_only and not sources.saved:
            running = known_images.images_of_jobs(state.specs)
            uploads, self.unbuilt = known_images.running_images(
                draft, self._sources, running, state.record.builds
            )
            return self._replace_tags(uploads)
        if sources.saved:
            provide = self._reuse(sources.saved, draft, state)
            if sources.pull:
                self._warn_of_unpulled(client)
            return provide
        [namespace] = namespaces

        def before_upload() -> None:
            if not state.jobs and create_namespace(client, namespace):
                client.report(f'Created namespace "{namespace}"', "namespace", namespace)

        images = ImageBuilder(
            client,
            namespace,
            attached=sources.attach_builds,
            build_host=sources.build_host,
            pulled={
                image_of(task)
                for job in state.specs
                for _, task in job_tasks(job)
                if job.stable or pin_of(task)
            },
            before_upload=before_upload,
            pull=sources.pull,
            pins=deployed_pins(state) if draft.storage else None,
            uploads=functools.cache(lambda: running_uploads(client, state)),
        )
        self.private = PrivateImages(client, state, images)
        tags = images.architectures
        for job in (view(Job, text.job) for text in draft.jobs if self._sources):
            for group, task in job_tasks(job):
                cpus = _architectures(job, group, images.pool_architectures(job.node_pool))
                tags[image_of(task)] = [
                    cpu for cpu in tags.get(image_of(task), ()) if cpu in cpus
                ] or cpus
        needed = [source for source in self._sources if source.tag in tags]
        for source in needed:
            texts = [*source.build, source.dockerfile, *dict(source.secrets).values()]
            reject_references(texts, f"the build of {source.name}")
        fingerprints = known_images.build_fingerprints(needed)
        images.provide_all(needed)
        self.builds = {
            images.provide(row): fingerprints.get(row.tag, "") for row in needed if row.build
        }
        self.inspected = images.inspected
        self.uploaded = {
            source.tag
            for source in self._sources
            if source.tag in tags and images.provide(source) != source.tag
        }
        return lambda source: images.provide(source) if source.tag in tags else source.tag

    def _replace_tags(self, uploads: dict[str, str]) -> _Provide:
        self.uploaded = set(uploads)
        return lambda source: uploads.get(source.tag, source.tag)

    def _reuse(self, saved: SavedProject, draft: Stack, state: StackState) -> _Provide:
        pinned = {(pin.tag, pin.upload) for job in state.specs for _, pin in pins_of(job)}

        def provide(source: ImageSource) -> str:
            image = saved.image(source)
            is_pinned = (source.tag, image) in pinned and not (source.build or source.local_only)
            return source.tag if is_pinned else image

        tags = {image_of(task) for job in draft.jobs for _, task in job_tasks(job.job)}
        for source in (source for source in self._sources if source.tag in tags):
            if provide(source) != source.tag:
                self.uploaded.add(source.tag)
            elif source.build or source.local_only:
                raise CliError(
                    f"No changes were made: {source.name} needs a build or a local image. {NEEDS_CHECKOUT}"
                )
        return provide

    def _warn_of_unpulled(self, client: Client) -> None:
        local = {source.tag for source in self._sources if source.build or source.local_only}
        if tags := ", ".join(sorted(self.uploaded - local)):
            client.warn(
                one_line(
                    f"Cannot check {tags} for a new image, because it was uploaded. {NEEDS_CHECKOUT}"
                )
            )

    def references(self, provide: _Provide) -> dict[str, dict[str, str]]:
        """See `SavedProject.images`."""
        references: dict[str, dict[str, str]] = {}
        for source in self._sources:
            references.setdefault(source.name, {})[source.tag] = provide(source)
        return references


def _architectures(job: Job, group: TaskGroup, present: list[str]) -> list[str]:
    """See `ImageBuilder.architectures`. present: those in the job's node pool."""
    rules = architecture_constraints(job, group)
    if any(rule.operand == "is_set" for rule in rules):
        return []
    allowed = [
        cpu
        for cpu in present
        if all(holds(rule.operand or "=", cpu, rule.r_target) for rule in rules)
    ]
    return allowed or present


def _job_stack(client: Client, sources: Sources, provide: _Provide) -> Stack:
    directory = os.path.dirname(os.path.abspath(sources.paths[0]))
    stack = Stack(slug(sources.name or os.path.basename(directory)), [], [], [])
    for path in sources.paths:
        job = stack_job(
            *read_job(path, sources.variables, client.warn),
            stack=stack.name,
            namespace=client.settings.namespace,
            folder=os.path.dirname(path),
            provide=provide,
        )
        if any((other.namespace, other.id) == (job.namespace, job.id) for other in stack.jobs):
            raise CliError(
                f'Two files define the job "{job.id}". Choose one with -f {shlex.quote(path)}.'
            )
        stack.jobs.append(job)
    return stack


def _check_types(client: Client, stack: Stack, state: StackState) -> None:
    """In a Compose file, a small edit such as adding `restart` can change a job's type."""
    present = {job.id: job for job in state.specs}
    for job in stack.jobs:
        old, new = present.get(job.id), view(Job, job.job).type or "service"
        if old and old.type != new:
            hint = format_command(
                client.settings, "job stop", ["-purge", job.id], namespace=job.namespace
            )
            raise CliError(
                f'No changes were made: job "{job.id}" would change from {old.type} to {new}, '
                f"which a rolling update cannot do. Remove it first (its volumes are kept): {hint}"
            )
