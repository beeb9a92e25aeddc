"""Prepare a one-off command of a Compose service that is not deployed, such as one in a profile. It creates no release."""

import contextlib
import dataclasses
from collections.abc import Iterator

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.routes.jobs import job_document
from nomadpy.api_client.views import view, views
from nomadpy.importers.jobs.stack import JobText
from nomadpy.importers.model import slug
from nomadpy.jobspec.canonical.canonicalize import canonicalize
from nomadpy.jobspec.data_mounts import data_mounts
from nomadpy.jobspec.parsing.decode import decode
from nomadpy.jobspec.validation.hazards import is_database_path
from nomadpy.local.application import application_files
from nomadpy.models.jobs.job import Job, JobListStub
from nomadpy.models.jobs.shared_mounts import SINGLE_WRITER_KEY, lists_path
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.apply import CheckedStack, remove, write_stack
from nomadpy.stacks.building.directory import current_project
from nomadpy.stacks.building.project import plan_project
from nomadpy.stacks.building.sources import Sources
from nomadpy.stacks.deployed import volume_sources
from nomadpy.stacks.jobs import job_tasks, listed_jobs
from nomadpy.stacks.one_off import Service
from nomadpy.stacks.plan import StackPlan
from nomadpy.stacks.requests import Row, tasks_of
from nomadpy.stacks.selection import dependencies

_PLACEHOLDER_KEY = "nomadpy_placeholder"


def local_sources(client: Client, stack: str, name: str) -> Sources | None:
    """Return the current directory's project if it is that stack and has that service. Raises CliError."""
    try:
        project, services = current_project()
    except UsageError:
        return None
    if project != slug(stack) or name not in services:
        return None
    return Sources(paths=application_files([]), namespace=client.settings.namespace)


@contextlib.contextmanager
def undeployed_service(
    client: Client, sources: Sources, name: str, *, check_writers: bool
) -> Iterator[Service]:
    """Build a service's image, store its secrets for the duration of the block, and create its named volumes. Raises CliError.

    A one-off command gets its identity from its parent job, so a stopped placeholder stands in for that.
    """
    selected = dataclasses.replace(
        sources, services=[name], with_dependencies=False, repeat_findings=False
    )
    plan = plan_project(client, selected)
    # Any others are its `pre_start` steps, on which it depends.
    *_, text = plan.checked.stack.jobs
    service = _service(text, name)
    job = view(Job, service.job)
    existing = job_document(client, job.id, job.namespace, optional=True)
    if existing and _PLACEHOLDER_KEY not in (existing["Meta"] or {}):
        raise _not_run(
            f'"{name}" belongs in the job "{job.id}", which exists without it.', f"up {name}"
        )
    _check_peers(plan, job)
    if check_writers:
        _check_writers(plan, job)
    needs = _needs(plan, job, name)
    try:
        write_stack(client, needs, lambda _: None, None)
        yield service
    finally:
        _clean_up(client, job)


def _not_run(reason: str, command: str) -> CliError:
    return CliError(one_line(f"The command did not run: {reason} First run `nomadpy {command}`."))


def _service(text: JobText, name: str) -> Service:
    """Return the service as the servers would store it. As with Compose's `--rm`, it keeps no anonymous volumes."""
    job: Row = msgspec.json.decode(msgspec.json.encode(canonicalize(decode(text.job, Job))))
    group, task = next((g, t) for g, t in tasks_of(job) if t["Name"] == slug(name))
    volumes = {key: row for key, row in (group["Volumes"] or {}).items() if not row["PerAlloc"]}
    group["Volumes"] = volumes
    task["VolumeMounts"] = [row for row in task["VolumeMounts"] or () if row["Volume"] in volumes]
    kept = {mount["Destination"] for mount in task["VolumeMounts"]}
    config = task["Config"]
    config["seed_volumes"] = [path for path in config.get("seed_volumes", ()) if path in kept]
    return Service(job | {"Status": "dead"}, group, task)


def _check_peers(plan: StackPlan, job: Job) -> None:
    """Raise CliError if the command could not reach the services that it may need."""
    for job_id in dependencies(job):
        if job_id not in plan.state.jobs:
            name = job_id.removeprefix(f"{plan.state.name}-")
            raise _not_run(f'it depends on "{name}", which is not deployed.', f"up {name}")
    for peer in plan.state.specs:
        if f"{peer.namespace}/{peer.id}" in _callers(job) and not _admits(peer, job):
            raise _not_run(f'"{peer.id}" does not accept its connections yet.', "up")


def _callers(job: Job) -> list[str]:
    return (job.network_policy.allow_from if job.network_policy else None) or []


def _admits(peer: Job, job: Job) -> bool:
    entries = {f"{job.namespace}/{job.id}", f"{job.namespace}/*"}
    return peer.network_policy is None or not entries.isdisjoint(_callers(peer))


def _check_writers(plan: StackPlan, job: Job) -> None:
    """The file gives it these volumes, so only those that are known to allow one writer are protected."""
    written = [mount for mount in data_mounts(job) if not mount.read_only]
    for other in plan.state.specs:
        if other.status == "dead":
            continue
        tasks = {task.name: task for _, task in job_tasks(other)}
        for mount in data_mounts(other):
            task = tasks[mount.task]
            is_database = is_database_path(str((task.config or {}).get("image")), mount.target)
            is_exclusive = is_database or lists_path(task.meta, SINGLE_WRITER_KEY, mount.target)
            if is_exclusive and not mount.read_only and any(map(mount.overlaps, written)):
                raise CliError(
                    one_line(
                        f'The command did not run: service "{task.name}" is the only writer of {mount.label}. '
                        f"Add -read-only or -share-volumes, or first run `nomadpy scale {task.name}=0`."
                    )
                )


def _needs(plan: StackPlan, job: Job, name: str) -> CheckedStack:
    """Return the placeholder, variables and volumes to create."""
    stack = plan.checked.stack
    deployed = plan.state.deployed().volumes
    missing = volume_sources(job) - deployed
    if stack.storage and (seeded := missing & stack.storage.seeds.keys()):
        raise CliError(
            one_line(
                f'The command did not run: "{name}" writes to {stack.storage.seeds[min(seeded)].path}, which is not in the cluster yet. '
                f"Mount it with `:ro`, or deploy and run the service once with `nomadpy up {name}`."
            )
        )
    volumes = [
        # Existing volumes decide the node of the new ones.
        group._replace(names=group.names & (deployed | missing))
        for group in stack.volumes
        if group.names & missing
    ]
    return CheckedStack(stack._replace(jobs=[_placeholder(job)], volumes=volumes), [])


def _placeholder(job: Job) -> JobText:
    task = {"Name": "placeholder", "Driver": "docker", "Config": {"image": "placeholder"}}
    document = {
        "ID": job.id,
        "Namespace": job.namespace,
        "Type": job.type,
        "Stop": True,
        "Meta": {_PLACEHOLDER_KEY: "true"},
        "TaskGroups": [{"Name": group.name, "Tasks": [task]} for group in job.task_groups or ()],
    }
    return JobText(job.id, job.namespace, "", document)


def _clean_up(client: Client, job: Job) -> None:
    """The last of several concurrent commands removes what they all stored. A failure never hides the exit code."""
    try:
        stubs = views(JobListStub, listed_jobs(client, job.namespace))
        if not any(stub.parent_id == job.id and stub.status != "dead" for stub in stubs):
            own = [
                stub
                for stub in stubs
                if stub.id == job.id and _PLACEHOLDER_KEY in (stub.meta or {})
            ]
            remove(client, own, lambda _: None)
    except CliError as error:
        client.warn(f'{error}\nThe next command of this service removes the job "{job.id}".')
