"""Turn a Compose project or job files into a plan, building their images on the way."""

import contextlib
import dataclasses
import os
import shlex

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.importers.compose.project import Project, project_name
from nomadpy.importers.compose.storage import named_volumes
from nomadpy.importers.inputs import Inputs
from nomadpy.importers.jobs.stack import Stack
from nomadpy.importers.model import slug
from nomadpy.importers.registry import convert
from nomadpy.importers.report import NOT_TAKEN
from nomadpy.importers.service_inputs import Fallbacks
from nomadpy.importers.stack_storage import StackStorage
from nomadpy.local.application import is_compose
from nomadpy.local.job_file import read_job
from nomadpy.models.stacks.variables import variables_path
from nomadpy.runtime.errors import NomadError
from nomadpy.stacks.apply import check_secrets
from nomadpy.stacks.building.conversion import ComposeConversion
from nomadpy.stacks.building.identity import check_identity, origin_of
from nomadpy.stacks.building.image_sources import ImageSources, Provide
from nomadpy.stacks.building.missing_inputs import RunningInputs
from nomadpy.stacks.building.recreation import mark_recreated
from nomadpy.stacks.building.sources import Sources, report_findings, require_accepted
from nomadpy.stacks.cluster import describe
from nomadpy.stacks.deployed import StackState, read_stack
from nomadpy.stacks.job_files import stack_job
from nomadpy.stacks.lock import DeployLock
from nomadpy.stacks.operations.removal import ActiveServices
from nomadpy.stacks.operations.scaling import keep_counts
from nomadpy.stacks.plan import Scope, StackPlan, plan_stack
from nomadpy.stacks.selection import only, selected_jobs
from nomadpy.stacks.stored_inputs import read_variables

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
    scaled = keep_counts(
        client,
        state,
        stack,
        sources.saved,
        scope.saved,
        reset=sources.reconcile or sources.resets_counts,
    )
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
    conversion, images = ComposeConversion(client, sources, inputs, lock), ImageSources()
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
    images = ImageSources()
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


def _job_stack(client: Client, sources: Sources, provide: Provide) -> Stack:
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
