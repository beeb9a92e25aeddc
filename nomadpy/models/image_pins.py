"""Pins, which tie a task's registry image to the digest that its tag had when it was deployed.

A pin is JSON in the task's metadata. The `image` setting keeps the user's tag, so a running task can be pinned in place, and
Nomad's tools preserve the pin. If the nodes cannot pull the image, `image` is the user's upload of it instead.
"""

import functools
import hashlib
import json
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from typing import Annotated, Literal

import msgspec

from nomadpy.models.base import Wire
from nomadpy.models.images import DIGEST, PREFIX
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.task import Task

PIN_KEY = "nomadpy_image"
MAX_PIN_LENGTH = 8192
MAX_LOOKUPS = 16
"""The number of tags in one request."""

_UnixSeconds = Annotated[int, msgspec.Meta(ge=0, lt=1 << 37)]
CopyState = Literal["stored", "pending", "failed", "off"]


class ImagePin(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """An image's tag, as the user wrote it, and the digest of its manifest or multi-platform index.

    created, resolved: when the image was built and pinned, in Unix seconds, or 0. volumes: its VOLUME paths, if they are
    known. adopted: the task was already running this image. no_copy: the cluster must not store a copy.
    upload: the cluster image that the task runs in its place, if only the user could pull it.
    """

    tag: str
    digest: str
    created: _UnixSeconds = 0
    resolved: _UnixSeconds = 0
    volumes: tuple[str, ...] | None = None
    adopted: bool = False
    no_copy: bool = False
    upload: str = ""

    @property
    def reference(self) -> str:
        """What nodes load or pull."""
        return self.upload or self.origin

    @property
    def has_registry_digest(self) -> bool:
        """False if an upload was pinned afterward, when only its own digest was known."""
        return not self.upload.endswith(self.digest)

    @property
    def origin(self) -> str:
        """`REPOSITORY@DIGEST`, the image's name in its registry."""
        prefix, slash, name = self.tag.rpartition("://")[2].partition("@")[0].rpartition("/")
        return f"{prefix}{slash}{name.partition(':')[0]}@{self.digest}"

    @property
    def label(self) -> str:
        """The short digest and the date."""
        short = self.digest.removeprefix("sha256:")[:12]
        if not self.created:
            return short
        return f"{short} (built {datetime.fromtimestamp(self.created, UTC):%Y-%m-%d})"

    @property
    def key(self) -> str:
        """A short identifier of the tag and the digest."""
        return hashlib.sha256(f"{self.tag}@{self.digest}".encode()).hexdigest()[:12]

    def with_volumes(self, paths: Iterable[str]) -> ImagePin:
        """Add the image's VOLUME paths, if they fit."""
        detailed = msgspec.structs.replace(self, volumes=tuple(sorted(paths)))
        return detailed if len(detailed.encode()) <= MAX_PIN_LENGTH // 2 else self

    def encode(self) -> str:
        """Return the value for PIN_KEY. An image chooses its volume paths, so nothing in it can be interpolated."""
        return json.dumps(msgspec.to_builtins(self), separators=(",", ":")).replace("$", r"\u0024")


class TagQuery(Wire, frozen=True, kw_only=True):
    """A tag to resolve for a task.

    running: report what the task's allocations run, if they have started. refresh: query the registry even if the node has a
    locally built image of this name. known: a digest whose details the caller already has.
    """

    tag: str = ""
    job_id: str = ""
    task: str = ""
    running: bool = False
    refresh: bool = False
    known: str = ""


class TagQueries(Wire, frozen=True, kw_only=True):
    """The tags to resolve."""

    tags: list[TagQuery] = msgspec.field(default_factory=list)


class TagResult(Wire, frozen=True, kw_only=True):
    """pins: one for each distinct image, newest first, or none because of `problem`. is_local: no registry has provided the image.

    volumes: the VOLUME paths of such an image, if they are known.
    """

    pins: list[ImagePin] = msgspec.field(default_factory=list)
    problem: str = ""
    is_local: bool = False
    volumes: tuple[str, ...] | None = None


class ServiceImage(Wire, frozen=True, kw_only=True):
    """The registry image of a stack's task.

    copy, copy_problem: whether the cluster stores it, and why not. latest, check_problem: the digest that its tag has now, or
    why that is unknown. Both are empty unless a check was requested.
    """

    namespace: str
    job_id: str
    task: str
    tag: str
    pin: ImagePin | None = None
    copy: CopyState = "off"
    copy_problem: str = ""
    latest: str = ""
    check_problem: str = ""

    @property
    def is_outdated(self) -> bool:
        """Whether its tag names another image."""
        return self.pin is not None and self.latest not in ("", self.pin.digest)


def registry_tag(task: Task) -> str:
    """Return a task's `image` if it can be pinned, and otherwise ""."""
    config = task.config or {}
    image = config.get("image")
    if task.driver != "docker" or not isinstance(image, str) or config.get("load"):
        return ""
    return "" if PREFIX in image or "${" in image else image


def pin_of(task: Task) -> ImagePin | None:
    """Return a task's pin. One that was made for another `image` does not apply."""
    if not task.meta or PIN_KEY not in task.meta:
        return None
    pin = decode_pin(task.meta[PIN_KEY])
    if pin and pin.upload:
        return pin if pin.upload == (task.config or {}).get("image") else None
    return pin if pin and pin.tag == registry_tag(task) else None


def pulled_pin(task: Task) -> ImagePin | None:
    """Return a task's pin if its node has to apply it. An upload's reference is already exact."""
    pin = pin_of(task)
    return None if pin is None or pin.upload else pin


def pins_of(job: Job) -> Iterator[tuple[Task, ImagePin]]:
    """Yield a job's pinned tasks."""
    for group in job.task_groups or ():
        for task in group.tasks or ():
            if pin := pin_of(task):
                yield task, pin


def decode_pin(text: str) -> ImagePin | None:
    """Return the pin in a value of PIN_KEY, or None if it is invalid."""
    return _decode(text) if len(text) <= MAX_PIN_LENGTH else None


def changes_image(old: ImagePin | None, new: ImagePin | None) -> bool:
    """Whether a task whose `image` stays the same must be replaced when its pin changes."""
    if new is None or new.upload:
        return False
    return not new.adopted if old is None else old.digest != new.digest


@functools.lru_cache(1024)
def _decode(text: str) -> ImagePin | None:
    try:
        pin = msgspec.json.decode(text, type=ImagePin)
    except ValueError, RecursionError:
        return None
    if pin.upload and not pin.upload.startswith(PREFIX):
        return None
    # A pin must not override a digest in the image's name, which a job policy may have approved.
    is_consistent = pin.tag.partition("@")[2] in ("", pin.digest)
    return pin if pin.tag and is_consistent and DIGEST.fullmatch(pin.digest) else None
