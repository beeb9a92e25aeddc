"""Container images that are stored in the cluster: their metadata, references and limits.

An image is a list of blobs: its configuration, followed by its uncompressed layers. The configuration's digest identifies
the image, and the configuration lists the digests of the layers.
"""

import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import msgspec

from nomadpy.models.base import Wire
from nomadpy.models.jobs.constraint import Constraint
from nomadpy.models.jobs.job import Job, TaskGroup

ARCHITECTURE_TARGET = "${attr.cpu.arch}"
PLATFORM_PATTERN = "^(?P<image>"
"""Starts the regular expression of the constraint that servers derive from an image, and tells it apart from a user's."""
DATA_DIRECTORY = "/data"
"""The directory of an image that `image_mount` mounts."""

PREFIX = "nomadpy.internal/"
"""The prefix of every reference. The `.internal` domain is reserved, so no public registry has this name."""

CHUNK_BYTES = 1 << 20
"""The maximum upload chunk size, small enough not to delay heartbeats on the same connection."""
MAX_CONFIG_BYTES = 4 << 20
MAX_IMAGE_BYTES = 10 << 30
MAX_LAYERS = 128
"""The limit of Docker's storage drivers."""
MAX_NAME_LENGTH = 128
MAX_IMAGES = 500
"""Per namespace."""
MAX_UPLOADS = 8
"""Unfinished uploads per namespace."""
BACKUP_RENEWAL_NS = 7 * 86400 * 10**9

NAME = re.compile(r"[a-z0-9]+(?:(?:\.|__?|-+)[a-z0-9]+)*")
"""One path component of a Docker repository name."""
DIGEST = re.compile(r"sha256:[0-9a-f]{64}")

_COMPATIBLE = {
    "386": ("386", "amd64"),
    "arm": ("arm", "arm64"),
    "x86_64": ("amd64",),
    "aarch64": ("arm64",),
}

ImageKey = tuple[str, str, str]
"""Namespace, name and digest."""


class Blob(Wire, frozen=True, kw_only=True):
    digest: str = ""
    size: int = 0


class Image(Wire, frozen=True, kw_only=True):
    """A row of the images table.

    nodes: those with a verified copy. upload_node: the one that is receiving an upload, or "". complete: an upload has
    finished. unused_since: Unix nanoseconds, or 0 while a job version refers to the image. backup_time: Unix nanoseconds;
    it is unset until the first backup, which keeps the encoding of earlier log formats. platform: `OS/ARCHITECTURE`
    from the configuration, if the first upload recorded it. origin: `REPOSITORY@DIGEST` if this is the cluster's copy of a
    registry image. The platform of a copy is that of the node that pulled it.
    """

    namespace: str
    name: str
    blobs: tuple[Blob, ...]
    nodes: tuple[str, ...] = ()
    upload_node: str = ""
    complete: bool = False
    push_time: int = 0
    unused_since: int = 0
    create_index: int = 0
    modify_index: int = 0
    backup_time: int | msgspec.UnsetType = msgspec.UNSET
    platform: str | msgspec.UnsetType = msgspec.UNSET
    origin: str | msgspec.UnsetType = msgspec.UNSET

    @property
    def size(self) -> int:
        """The bytes that it takes in the store."""
        return sum(blob.size for blob in set(self.blobs))

    @property
    def digest(self) -> str:
        """The digest of the configuration."""
        return self.blobs[0].digest

    @property
    def key(self) -> ImageKey:
        """The table key."""
        return self.namespace, self.name, self.digest

    @property
    def reference(self) -> str:
        """The value of a task's `image`."""
        return f"{PREFIX}{self.name}@{self.digest}"


class ImageStub(Wire, frozen=True, kw_only=True):
    """An image as the API lists it. nodes: the ready nodes with a copy. expiry_time: 0 while jobs refer to it."""

    namespace: str
    name: str
    digest: str
    reference: str
    size: int
    layers: int
    status: str
    nodes: list[str]
    jobs: list[str]
    push_time: int
    expiry_time: int
    backup_time: int = 0
    platform: str = ""
    origin: str = ""


class ImageQuery(Wire, frozen=True, kw_only=True):
    """digests: the blobs of an image that is about to be pushed."""

    digests: list[str] = msgspec.field(default_factory=list)


class ImageTarget(Wire, frozen=True, kw_only=True):
    """What a builder needs to know about a namespace.

    blobs: the requested ones that it has. architectures: the CPUs of each node pool, most common first; "" is its default
    pool. registries: those for which it has a login.
    """

    blobs: list[Blob] = msgspec.field(default_factory=list)
    architectures: dict[str, list[str]] = msgspec.field(default_factory=dict)
    registries: list[str] = msgspec.field(default_factory=list)


class ImageManifest(Wire, frozen=True, kw_only=True):
    """The request that starts, resumes or finishes an upload."""

    name: str = ""
    config: Blob = Blob()
    layers: list[Blob] = msgspec.field(default_factory=list)


class PushStatus(Wire, frozen=True, kw_only=True):
    """missing: digests to upload. busy: nodes are still copying blobs. copies, wanted_copies: on ready nodes."""

    reference: str
    missing: list[str]
    busy: bool
    copies: int
    wanted_copies: int


class BlobProgress(Wire, frozen=True, kw_only=True):
    """offset: where the next chunk must start; the blob's size once it is complete."""

    offset: int = 0


class LoadPlan(NamedTuple):
    """present: the layers of each image that the daemon has. for_containerd: whether it uses that image store."""

    present: Sequence[Sequence[str]] = ()
    for_containerd: bool = False


class Reference(NamedTuple):
    name: str
    digest: str


def runs_on(architecture: str) -> tuple[str, ...]:
    """Return the CPUs that can run an image's programs, or none if the image does not say."""
    if architecture in ("", "unknown"):
        return ()
    return _COMPATIBLE.get(architecture, (architecture,))


def architecture_constraints(job: Job, group: TaskGroup) -> list[Constraint]:
    """Return the constraints on a group's CPU. One with `is_set` turns off the check of its images' platforms."""
    lists = (job.constraints, group.constraints, *(task.constraints for task in group.tasks or ()))
    return [rule for rules in lists for rule in rules or () if rule.l_target == ARCHITECTURE_TARGET]


def is_name(text: str) -> bool:
    """Whether an image can have this name."""
    return len(text) <= MAX_NAME_LENGTH and NAME.fullmatch(text) is not None


def parse_reference(text: str) -> Reference | None:
    """Parse `nomadpy.internal/NAME@DIGEST`. Returns None for anything else."""
    name, _, digest = text.removeprefix(PREFIX).partition("@")
    valid = text.startswith(PREFIX) and is_name(name) and DIGEST.fullmatch(digest)
    return Reference(name, digest) if valid else None


def images_of(job: Job) -> Iterator[str]:
    """Yield the `image` values of a job's tasks that point into the cluster, including malformed ones."""
    for group in job.task_groups or ():
        yield from images_of_group(group)


def images_of_group(group: TaskGroup) -> Iterator[str]:
    """Like `images_of`, for one group."""
    for task in group.tasks or ():
        image = (task.config or {}).get("image")
        if isinstance(image, str) and (bare := image.removeprefix("docker://")).startswith(PREFIX):
            yield bare
    yield from mounted_images(group)


def mounted_images(group: TaskGroup) -> Iterator[str]:
    """Yield the images in the `image_mount` blocks of a group's Docker tasks."""
    for task in group.tasks or ():
        blocks = (task.config or {}).get("image_mount") if task.driver == "docker" else None
        for block in blocks if isinstance(blocks, list) else [blocks]:
            if isinstance(block, dict) and isinstance(block.get("image"), str):
                yield block["image"]
