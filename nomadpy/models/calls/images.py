"""Requests and replies for cluster images."""

from nomadpy.models.calls.base import Call
from nomadpy.models.envelope import WriteOptions
from nomadpy.models.image_pins import TagQuery
from nomadpy.models.images import Blob, Image, ImageManifest


class ImagePushRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    manifest: ImageManifest
    options: WriteOptions = WriteOptions()


class ImageLookupRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    digests: list[str] = []
    options: WriteOptions = WriteOptions()


class RegistryLogin(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Empty if the namespace has no login for the registry."""

    username: str = ""
    password: str = ""

    def __repr__(self) -> str:
        """Omit the password."""
        return f"RegistryLogin({self.username!r})"


class ImageChunk(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Part of a blob. image: `NAME@DIGEST`."""

    image: str
    digest: str
    offset: int = 0
    payload: bytes = b""
    options: WriteOptions = WriteOptions()


class BlobChunk(Call, frozen=True, kw_only=True):
    """At most CHUNK_BYTES of a blob."""

    payload: bytes


class NodeImagesRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A client's request. To locate an image, it also names the allocation that needs it."""

    node_id: str
    secret_id: str
    alloc_id: str = ""
    reference: str = ""


class RetainedBlobs(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The digests that a node must keep, by namespace."""

    digests: dict[str, list[str]] = {}


class ImageSources(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Tells the node `node_id` where to fetch an image. peers: by blob digest, the nodes to try in order.

    restore: use the backup if no peer has a blob.
    """

    node_id: str
    image: Image
    peers: dict[str, list[str]] = {}
    restore: bool = False


class ImageBackupRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """existing: the digests of the namespace's images, whose backups never expire. time: the leader's, in Unix nanoseconds."""

    node_id: str
    image: Image
    existing: list[str]
    time: int
    is_time_doubtful: bool = False
    """The leader's clock has jumped recently, so no backup expires."""


class SyncResult(Call, frozen=True, kw_only=True, omit_defaults=True):
    """missing: digests that no peer provided, for the reason in `problem`. busy: call again to continue."""

    missing: list[str] = []
    busy: bool = False
    problem: str = ""
    platform: str = ""


class BlobRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Reads a node's blob from `offset`, or writes `payload` there."""

    node_id: str
    namespace: str
    blob: Blob
    offset: int = 0
    payload: bytes = b""


class ImageResolveRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    tags: list[TagQuery] = []
    options: WriteOptions = WriteOptions()


class NodeTagRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Resolves a tag at its registry, or in the containers of `alloc_ids`. digest_only: download no manifest."""

    namespace: str
    query: TagQuery
    node_id: str = ""
    alloc_ids: list[str] = []
    login: RegistryLogin = RegistryLogin()
    digest_only: bool = False


class ImageFetchRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Loads an image into a node's Docker. store: also copy it into the node's blob store, up to `limit_bytes`."""

    node_id: str
    namespace: str
    reference: str
    login: RegistryLogin = RegistryLogin()
    sources: ImageSources | None = None
    store: bool = False
    limit_bytes: int = 0


class ImageFetchResult(Call, frozen=True, kw_only=True, omit_defaults=True):
    """blobs: those of the stored copy."""

    blobs: list[Blob] = []
    problem: str = ""


class NeededImages(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The namespace and reference of each image that a node's Docker must keep."""

    images: list[tuple[str, str]] = []
