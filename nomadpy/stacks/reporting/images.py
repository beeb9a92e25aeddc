"""Describe a stack's registry images: how a release changes them, whether they are out of date, and which ones the cluster stores."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.views import views
from nomadpy.models.base import Wire
from nomadpy.models.image_pins import ImagePin, ServiceImage, changes_image, pin_of
from nomadpy.models.jobs.job import Job
from nomadpy.runtime.printable import in_sentence
from nomadpy.stacks.deployed import mounts_of
from nomadpy.stacks.jobs import job_tasks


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
        if (pin := pin_of(task)) is None:
            continue
        previous = pin_of(deployed[task.name]) if task.name in deployed else None
        same_tag = (
            task.name in deployed and (deployed[task.name].config or {}).get("image") == pin.tag
        )
        if previous is None and same_tag and not changes_image(None, pin):
            yield f"image {describe_change(None, pin)}: pinned to what already runs"
            continue
        if change := describe_change(previous, pin):
            yield f"image {change}"
        if previous and previous.no_copy != pin.no_copy:
            yield f"the cluster {'stops' if pin.no_copy else 'starts'} keeping a copy of {pin.tag}"
        data = [
            target
            for target, backing in mounts.get(task.name, {}).items()
            if backing.kind in ("volume", "host") and not backing.read_only
            if not backing.source.endswith((".sock", "/localtime"))
        ]
        if data and previous and pin.created and pin.created < previous.created:
            yield f"OLDER IMAGE ON EXISTING DATA at {in_sentence(data)}: it may not read what the newer one wrote"
        elif data and (previous is None or previous.digest != pin.digest):
            yield (
                f"NEW IMAGE ON EXISTING DATA at {in_sentence(data)}: if it migrates the data, "
                "a rollback does not undo that"
            )


def read_images(
    client: Client, namespace: str, stack: str, *, check: bool = False
) -> list[ServiceImage]:
    """Return a deployed stack's registry images. check: also look up what their tags name now. Raises CliError."""
    path, query = (
        f"/v1/images/stack/{escaped(stack)}",
        {"namespace": namespace, "check": check or None},
    )
    try:
        return views(ServiceImage, client.get(path, query, doing="reading the stack's images"))
    except ApiError as error:
        if error.code not in (404, 501):
            raise
        if check:
            raise CliError(
                "The servers are too old to check images. Run `nomadpy cluster upgrade`."
            ) from error
        return []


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
