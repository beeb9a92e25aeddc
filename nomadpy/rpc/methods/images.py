"""Image.* and ClientImage.*: container images that are stored in the cluster."""

from nomadpy.models import calls
from nomadpy.models.calls import images
from nomadpy.models.envelope import Answer
from nomadpy.models.image_pins import TagResult
from nomadpy.models.images import BlobProgress
from nomadpy.rpc.authorization import in_listed_namespaces
from nomadpy.rpc.method import AGENTS, SERVERS, Method, StreamMethod, read, write

LIST = read("Image.List", "namespace:read-job", authorize=in_listed_namespaces)
PUSH = write("Image.Push", images.ImagePushRequest, "namespace:submit-job", slow=True)
UPLOAD = Method(
    name="Image.Upload",
    request=images.ImageChunk,
    reply=Answer,
    where="any",
    needs=("namespace:submit-job",),
)
MANIFEST = read("Image.Manifest", "namespace:read-job")
DOWNLOAD = Method(
    name="Image.Download",
    request=images.ImageChunk,
    reply=images.BlobChunk,
    where="any",
    needs=("namespace:submit-job",),
)
"""Whoever can submit a job can also run the image, and so read its files."""
LOOKUP = Method(
    name="Image.Lookup",
    request=images.ImageLookupRequest,
    reply=Answer,
    where="any",
    needs=("namespace:submit-job",),
)
DELETE = write("Image.Delete", calls.Write, "namespace:submit-job")
RESOLVE = write("Image.Resolve", images.ImageResolveRequest, "namespace:submit-job", slow=True)
OF_STACK = Method(
    name="Image.OfStack",
    request=calls.Read,
    reply=Answer,
    where="leader",
    needs=("namespace:read-job",),
    slow=True,
)

# From clients.
NEEDED = Method(
    name="Image.Needed",
    request=images.NodeImagesRequest,
    reply=images.NeededImages,
    where="any",
    roles=AGENTS,
)
LOCATE = Method(
    name="Image.Locate",
    request=images.NodeImagesRequest,
    reply=images.ImageSources,
    where="any",
    roles=AGENTS,
)
LOGIN = Method(
    name="Image.Login",
    request=images.NodeImagesRequest,
    reply=images.RegistryLogin,
    where="any",
    roles=AGENTS,
)
RETAINED = Method(
    name="Image.Retained",
    request=images.NodeImagesRequest,
    reply=images.RetainedBlobs,
    where="any",
    roles=AGENTS,
)
READ_BLOB = StreamMethod(
    name="ClientImage.Read", request=images.BlobRequest, where="node", roles=AGENTS
)

# From servers.
WRITE_BLOB = Method(
    name="ClientImage.Write",
    request=images.BlobRequest,
    reply=BlobProgress,
    where="node",
    roles=SERVERS,
)
READ_CHUNK = Method(
    name="ClientImage.ReadChunk",
    request=images.BlobRequest,
    reply=images.BlobChunk,
    where="node",
    roles=SERVERS,
)
SYNC = Method(
    name="ClientImage.Sync",
    request=images.ImageSources,
    reply=images.SyncResult,
    where="node",
    roles=SERVERS,
)
BACK_UP = Method(
    name="ClientImage.Backup",
    request=images.ImageBackupRequest,
    reply=images.SyncResult,
    where="node",
    roles=SERVERS,
)
RESOLVE_ON_NODE = Method(
    name="ClientImage.Resolve",
    request=images.NodeTagRequest,
    reply=TagResult,
    where="node",
    roles=SERVERS,
    node_wait_s=25.0,
)
FETCH = Method(
    name="ClientImage.Fetch",
    request=images.ImageFetchRequest,
    reply=images.ImageFetchResult,
    where="node",
    roles=SERVERS,
    node_wait_s=3600.0,
)
