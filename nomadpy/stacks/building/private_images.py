"""Pin the registry images that reach the cluster through the user's Docker, because only the user has a login."""

import contextlib
from collections.abc import Collection, Mapping
from functools import cached_property

from msgspec.structs import replace

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.views import views
from nomadpy.local.builds import ImageBuilder
from nomadpy.local.images import nodes_can_pull
from nomadpy.models.image_pins import ImagePin, TagQuery, TagResult, pin_of
from nomadpy.models.images import PREFIX, ImageStub
from nomadpy.models.jobs.task import Task
from nomadpy.models.registries import parse_image
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.deployed import StackState
from nomadpy.stacks.jobs import job_tasks
from nomadpy.stacks.stored_inputs import read_projects
lazy from nomadpy.local import registries


def running_uploads(client: Client, state: StackState) -> dict[str, str]:
    """Return the tag of each unpinned upload that a stack runs, or "" if no saved project names it. Raises CliError."""
    tasks = (task for job in state.specs for _, task in job_tasks(job) if pin_of(task) is None)
    images = (str((task.config or {}).get("image")) for task in tasks)
    uploads = {image: "" for image in images if image.startswith(PREFIX)}
    for project in read_projects(client, state) if uploads and state.can_record else ():
        for tags in project.images.values():
            uploads |= {upload: tag for tag, upload in tags.items() if upload in uploads}
    return uploads


class PrivateImages:
    """Does for `Pinner` what the nodes do for other images. Methods raise CliError."""

    def __init__(self, client: Client, state: StackState, builder: ImageBuilder) -> None:
        self._client = client
        self._state = state
        self._builder = builder

    def includes(self, tag: str) -> bool:
        """Whether only the user can pull a tag."""
        return self._builder.needs_own_login(tag)

    def resolve(self, query: TagQuery, known: Collection[ImagePin]) -> TagResult | None:
        """Pull and upload the image that a tag names now. Returns None if the nodes should resolve the tag."""
        tag = query.tag
        if not self.includes(tag):
            return None
        uploaded = {pin.digest: pin for pin in known if pin.tag == tag and pin.upload}
        latest = registries.own_manifest(parse_image(tag)).digest
        if latest in uploaded:
            return TagResult(pins=[uploaded[latest]])
        try:
            image = self._builder.pull_private(tag, may_be_stale=not query.refresh)
        except CliError as error:
            if not uploaded:
                raise
            return TagResult(problem=str(error))
        if image is None:
            return None
        upload = self._builder.upload_private(tag, image)
        digests = image.digests_in(tag) or [upload.partition("@")[2]]
        digest = tag.partition("@")[2] or (latest if latest in digests else digests[0])
        pin = ImagePin(tag=tag, digest=digest, created=image.created_s, upload=upload)
        return TagResult(pins=[pin.with_volumes(image.volumes)])

    def adopt(self, tag: str, task: Task) -> ImagePin | None:
        """Return a pin for the upload that an unpinned task runs, if it was deployed from this private tag."""
        upload = str((task.config or {}).get("image"))
        if "@" in tag or not upload.startswith(PREFIX):
            return None
        pin = self._earlier_uploads.get((tag, upload))
        return pin if pin and self.includes(tag) else None

    def restored(self, pins: Mapping[str, ImagePin]) -> dict[str, ImagePin]:
        """Return new pins for the uploads that the cluster has lost. The same digest is uploaded, or else left to the nodes."""
        uploads: dict[str, str] = {}
        for pin in {pin.upload: pin for pin in pins.values() if self._is_lost(pin)}.values():
            try:
                image = self._builder.pull_pinned(pin)
                uploads[pin.upload] = self._builder.upload_private(pin.tag, image)
            except CliError as error:
                if nodes_can_pull(self._client, self._state.namespace, pin.origin):
                    uploads[pin.upload] = ""
                    continue
                self._client.warn(
                    one_line(
                        f"No ready node stores {pin.tag} {pin.label}, and {error}. "
                        "To deploy the tag's current image, add -pull."
                    )
                )
        return {
            task: replace(pin, upload=uploads[pin.upload])
            for task, pin in pins.items()
            if pin.upload in uploads
        }

    def report_unused_copies(self, pins: Collection[ImagePin]) -> None:
        """Explain why the image that the user has just built or pulled is not deployed."""
        for tag, pin in {pin.tag: pin for pin in pins if pin.upload}.items():
            image = self._builder.inspected.get(tag)
            if image and pin.digest not in image.digests_in(tag) and image.created_s >= pin.created:
                self._client.warn(
                    one_line(
                        f"{tag} is pinned to {pin.label}, so your copy is not used. To deploy the registry's "
                        "current image, add -pull. To always deploy your copy, set `pull_policy: never`."
                    )
                )

    def _is_lost(self, pin: ImagePin) -> bool:
        return bool(pin.upload) and self._stored is not None and pin.upload not in self._stored

    @cached_property
    def _stored(self) -> set[str] | None:
        """The references of the available images, or None if the token cannot list them."""
        with contextlib.suppress(ApiError):
            rows = self._client.get("/v1/images", {"namespace": self._state.namespace})
            return {image.reference for image in views(ImageStub, rows) if image.nodes}
        return None

    @cached_property
    def _earlier_uploads(self) -> dict[tuple[str, str], ImagePin]:
        """By tag and upload. Only a saved project shows which tag an unpinned upload came from."""
        pins = {}
        for project in read_projects(self._client, self._state):
            for tag, upload in (pair for tags in project.images.values() for pair in tags.items()):
                digest = upload.partition("@")[2]
                pin = ImagePin(tag=tag, digest=digest, upload=upload, adopted=True)
                volumes = project.image_volumes.get(tag)
                pins[tag, upload] = pin if volumes is None else pin.with_volumes(volumes)
        return pins
