"""Fetch new images onto the nodes where an old instance must stop before its replacement starts.

Otherwise the service would be down for the whole download, and a misspelled tag would leave it down. Like seeding, this
uses a short batch job, so the node applies the same credentials and policies as it does for the service.
"""

import contextlib
import hashlib
from collections.abc import Iterator
from typing import NamedTuple

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.routes.jobs import deregister, job_allocations
from nomadpy.api_client.views import view
from nomadpy.models.image_pins import PIN_KEY, changes_image, pin_of
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.task import Task
from nomadpy.stacks.jobs import job_tasks
from nomadpy.stacks.plan import StackPlan
from nomadpy.stacks.requests import Row
from nomadpy.stacks.seed_job import image_job, run_to_completion

_IMAGE_ERRORS = ("Failed to pull", "Failed to load")


class _Replacement(NamedTuple):
    job: Job
    group: TaskGroup
    task: Task


def prefetch_images(client: Client, plan: StackPlan) -> None:
    """Raises CliError if an image is unavailable. Any other problem only makes the update slower, and is a warning."""
    for replacement in _replacements(plan):
        job, group, task = replacement
        nodes = {
            alloc.node_id: alloc.node_name
            for alloc in job_allocations(client, job.id, job.namespace)
            if alloc.task_group == group.name and alloc.client_status == "running"
        }
        for node_id, name in nodes.items():
            client.report(f"Fetching the new image of {task.name} on {name}", "image", task.name)
            _prefetch(client, replacement, node_id)


def _replacements(plan: StackPlan) -> Iterator[_Replacement]:
    """Yield the containers that get a new image, stay with their volume, and do not overlap with their replacement."""
    for text in plan.checked.stack.jobs:
        if text.id not in plan.state.jobs:
            continue
        current = view(Job, plan.state.jobs[text.id])
        pins = {(task.config or {}).get("image"): pin_of(task) for _, task in job_tasks(current)}
        for group, task in job_tasks(text.job):
            has_volume = any(volume.type == "host" for volume in (group.volumes or {}).values())
            overlaps = group.update is not None and group.update.canary
            config = task.config or {}
            # A task's own registry credentials and variables are not available to another job.
            is_portable = not (
                config.get("auth") or config.get("load") or "${" in str(config.get("image"))
            )
            image = config.get("image")
            is_new = task.driver == "docker" and (
                image not in pins or changes_image(pins[image], pin_of(task))
            )
            if is_new and is_portable and has_volume and not overlaps:
                yield _Replacement(current, group, task)


def _prefetch(client: Client, replacement: _Replacement, node_id: str) -> None:
    job, name = _job(replacement, node_id), replacement.task.name
    operation = f"fetching the new image of {name}"
    try:
        problem = run_to_completion(client, job, operation)
    except ApiError as error:
        problem = str(error)
    finally:
        with contextlib.suppress(CliError):
            deregister(client, job["ID"], job["Namespace"], purge=True)
    if any(text in problem for text in _IMAGE_ERRORS):
        raise CliError(
            f"Error {operation}: {problem}\nNo service was changed. Check the image's name, and that the node can reach its registry."
        )
    if problem:
        client.warn(f"{name} may be down while its node fetches the new image: {problem}")


def _job(replacement: _Replacement, node_id: str) -> Row:
    job, image = replacement.job, str((replacement.task.config or {})["image"])
    digest = hashlib.sha256(f"{job.id}\n{image}\n{node_id}".encode()).hexdigest()
    document = image_job(f"fetch-image-{digest[:8]}", job.namespace, node_id, image, "fetch")
    if pin := pin_of(replacement.task):
        document["TaskGroups"][0]["Tasks"][0]["Meta"] = {PIN_KEY: pin.encode()}
    return document | {"NodePool": job.node_pool}
