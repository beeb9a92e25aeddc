"""Client.*: bring a Docker Compose project's data into volumes, and export volumes.

Copies need a management token. A host's own data belongs to no namespace, and an export pauses tasks and bypasses `host_volume` rules.
"""

from nomadpy.models.envelope import Answer
from nomadpy.models.nodes.volume_contents import DIGEST_TIMEOUT_S, DigestRequest
from nomadpy.models.nodes.volume_transfer import (
    ComposeCopyRequest,
    ComposeProjectRequest,
    VolumeExportRequest,
)
from nomadpy.rpc.method import Method, on_node, stream_on_node

COMPOSE_PROJECT = on_node("Client.ComposeProject", ComposeProjectRequest, "management")
COPY_COMPOSE_DATA = stream_on_node("Client.CopyComposeData", ComposeCopyRequest, "management")
EXPORT_VOLUMES = stream_on_node("Client.ExportVolumes", VolumeExportRequest, "management")
DIGEST_VOLUME = Method(
    name="Client.DigestVolume",
    request=DigestRequest,
    reply=Answer,
    where="node",
    needs=("namespace:read-fs",),
    node_wait_s=DIGEST_TIMEOUT_S + 10,
)
