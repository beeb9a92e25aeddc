"""Describe a stack's registry images: how a release changes them, whether they are out of date, and which ones the cluster stores."""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.views import views
from nomadpy.local.docker_logins import has_docker_login
from nomadpy.models.base import Wire
from nomadpy.models.image_pins import ImagePin, ServiceImage, changes_image, pin_of, pins_of
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.task import Task
from nomadpy.models.registries import parse_image
from nomadpy.runtime.printable import in_sentence
from nomadpy.stacks.deployed import mounts_of
from nomadpy.stacks.jobs import job_tasks
lazy from nomadpy.local import registries


class ReleaseImage(Wire, frozen=True):
    """A service's image in a release. previous: that of the release before. change: the difference in words, or ""."""

    service: str
    image: ImagePin
    previous: ImagePin | None
    change: str


def describe_change(old: ImagePin | None, new: ImagePin) -> str:
    """Return the tags, digests and dates of two images, or "" if they are the same."""
    if old is None:
        return f"{new.tag} {new.label}"
    if old.key == new.key:
        return ""
    target = new.label if old.tag == new.tag else f"{new.tag} {new.label}"
    return f"{old.tag} {old.label} -> {target}"


def image_notes(old: Job, new: Job) -> Iterator[str]:
    """Yield a plan's lines about a job's pinned images. Pure."""
    deployed, mounts = {task.name: task for _, task in job_tasks(old)}, mounts_of(old)
    for _, task in job_tasks(new):
        data = [
            target
            for target, backing in mounts.get(task.name, {}).items()
            if backing.kind in ("volume", "host") and not backing.read_only
            if not backing.source.endswith((".sock", "/localtime"))
        ]
        yield from _task_notes(deployed.get(task.name, Task()), task, data)


def _task_notes(old: Task, new: Task, data: list[str]) -> Iterator[str]:
    previous = pin_of(old)
    pin = pin_of(new)
    is_same_name = (old.config or {}).get("image") == (new.config or {}).get("image")
    is_replaced = not is_same_name or changes_image(previous, pin)
    if pin is None:
        if previous and is_replaced and data:
            yield _migration_note(data)
        return
    if previous is None and not is_replaced:
        yield f"image {describe_change(None, pin)}: pinned to what already runs"
        return
    if change := describe_change(previous, pin):
        yield f"image {change}"
    if previous and previous.no_copy != pin.no_copy and not pin.upload:
        yield f"the cluster {'stops' if pin.no_copy else 'starts'} keeping a copy of {pin.tag}"
    if not (data and is_replaced):
        return
    if previous and pin.created and pin.created < previous.created:
        yield f"OLDER IMAGE ON EXISTING DATA at {in_sentence(data)}: it may not read what the newer one wrote"
    elif previous is None or previous.digest != pin.digest:
        yield _migration_note(data)


def _migration_note(data: list[str]) -> str:
    return f"NEW IMAGE ON EXISTING DATA at {in_sentence(data)}: if it migrates the data, a rollback does not undo that"


def read_images(
    client: Client, namespace: str, stack: str, *, check: bool = False
) -> list[ServiceImage]:
    """Return a deployed stack's registry images. check: also look up what their tags name now. Raises CliError."""
    path, query = (
        f"/v1/images/stack/{escaped(stack)}",
        {"namespace": namespace, "check": check or None},
    )
    return views(ServiceImage, client.get(path, query, doing="reading the stack's images"))


def check_private_images(images: Sequence[ServiceImage], jobs: Sequence[Job]) -> list[ServiceImage]:
    """Complete the servers' check of a stack's images with the user's `docker login`."""
    rows = {(row.job_id, row.task): row for row in images}
    for job in jobs:
        for task, pin in pins_of(job):
            if not pin.upload:
                continue
            unlisted = ServiceImage(
                namespace=job.namespace,
                job_id=job.id,
                task=task.name,
                tag=pin.tag,
                pin=pin,
                check_problem="the servers run an earlier version",
            )
            key = job.id, task.name
            rows[key] = _checked_privately(rows.get(key, unlisted), pin)
    return list(rows.values())


def _checked_privately(row: ServiceImage, pin: ImagePin) -> ServiceImage:
    if not pin.has_registry_digest:
        problem = "the release did not record its digest, which `nomadpy up -pull` does"
        return replace(row, latest="", check_problem=problem)
    name = parse_image(pin.tag)
    if row.latest or not has_docker_login(name.registry):
        return row
    manifest = registries.own_manifest(name)
    problem = "" if manifest.digest else manifest.problem
    return replace(row, latest=manifest.digest, check_problem=problem)


def uncovered_sentences(images: Sequence[ServiceImage]) -> list[str]:
    """Name the images that a new host would have to pull. Pure."""
    by_problem: dict[str, dict[str, None]] = {}
    for image in images:
        if image.copy != "stored":
            by_problem.setdefault(image.copy_problem, {})[image.tag] = None
    return [
        f"The cluster has no copy of {in_sentence(tags)}: {problem}"
        if problem
        else f"The cluster's copy of {in_sentence(tags)} is pending"
        for problem, tags in by_problem.items()
    ]
