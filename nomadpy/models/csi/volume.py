"""CSI volumes, as the API shows them and as the state stores them."""

from collections.abc import Iterator
from typing import Any

import msgspec

from nomadpy.models.access.variable import Sealed
from nomadpy.models.allocations.allocation import AllocationListStub
from nomadpy.models.base import ZERO_TIME, Time, Wire
from nomadpy.models.csi.attachment import AttachmentStatus
from nomadpy.models.jobs.job import CSIMountOptions, TaskGroup, VolumeRequest
from nomadpy.models.nodes.node import CSITopology
from nomadpy.models.replies import CSISnapshot

SINCE_FORMAT = 10

ACCESS_MODES = (
    "single-node-reader-only",
    "single-node-writer",
    "multi-node-reader-only",
    "multi-node-single-writer",
    "multi-node-multi-writer",
)
REDACTED = "[REDACTED]"


class CSIVolumeCapability(Wire, frozen=True, kw_only=True):
    access_mode: str = ""
    attachment_mode: str = ""


class CSITopologyRequest(Wire, frozen=True, kw_only=True):
    required: list[CSITopology] | None = None
    preferred: list[CSITopology] | None = None


class VolumeSpec(Wire, frozen=True, kw_only=True):
    """The fields that requests, responses and the state share. Capacities are in bytes, and times are Unix nanoseconds."""

    id: str = ""
    name: str = ""
    namespace: str = ""
    external_id: str = ""
    plugin_id: str = ""
    requested_topologies: CSITopologyRequest | None = None
    topologies: list[CSITopology] | None = None
    mount_options: CSIMountOptions | None = None
    parameters: dict[str, str] | None = None
    context: dict[str, str] | None = None
    capacity: int = 0
    requested_capacity_min: int = 0
    requested_capacity_max: int = 0
    requested_capabilities: list[CSIVolumeCapability] | None = None
    clone_id: str = ""
    snapshot_id: str = ""
    create_index: int = 0
    modify_index: int = 0
    create_time: int = 0
    modify_time: int = 0


class StoredVolume(VolumeSpec, frozen=True, kw_only=True):
    """A volume in the state.

    plugin_namespace: only plugin tasks in this namespace serve the volume and receive its secrets. sealed: the
    encrypted `Credentials`. expand_on_node: the controller expanded the volume, and nodes must grow its file system.
    deleting: the storage is being deleted, so the volume cannot be claimed. node_only: it was registered while the plugin
    had no controller job. Any other volume waits for a missing controller, which may have to attach it.
    """

    plugin_namespace: str = ""
    sealed: Sealed | None = None
    expand_on_node: bool = False
    deleting: bool = False
    node_only: bool = False

    @property
    def quota_bytes(self) -> int:
        """The size that counts against a quota. Plugins may leave the capacity unknown."""
        return max(0, self.capacity) or self.requested_capacity_min or self.requested_capacity_max

    @property
    def key(self) -> tuple[str, str]:
        """Namespace and ID."""
        return self.namespace, self.id


class Credentials(msgspec.Struct, frozen=True, kw_only=True):
    """The encrypted part of a volume. Mount flags are included because they often contain passwords."""

    secrets: dict[str, str] = {}
    mount_flags: list[str] = []

    def __repr__(self) -> str:
        return "Credentials(...)"


class CSIVolume(VolumeSpec, frozen=True, kw_only=True):
    """A volume in requests and responses. Responses never contain `secrets`. `attachments` is an extension."""

    secrets: dict[str, str] | None = None
    access_mode: str = ""
    attachment_mode: str = ""
    read_allocs: dict[str, Any] | None = None
    write_allocs: dict[str, Any] | None = None
    allocations: list[AllocationListStub] | None = None
    schedulable: bool = False
    provider: str = ""
    provider_version: str = ""
    controller_required: bool = False
    controllers_healthy: int = 0
    controllers_expected: int = 0
    nodes_healthy: int = 0
    nodes_expected: int = 0
    resource_exhausted: Time = ZERO_TIME
    attachments: list[AttachmentStatus] | None = None
    status_description: str = ""


class CSIVolumeListStub(Wire, frozen=True, kw_only=True):
    """A row of /v1/volumes?type=csi."""

    id: str = ""
    namespace: str = ""
    name: str = ""
    external_id: str = ""
    topologies: list[CSITopology] | None = None
    access_mode: str = ""
    attachment_mode: str = ""
    current_readers: int = 0
    current_writers: int = 0
    schedulable: bool = False
    plugin_id: str = ""
    provider: str = ""
    controller_required: bool = False
    controllers_healthy: int = 0
    controllers_expected: int = 0
    nodes_healthy: int = 0
    nodes_expected: int = 0
    resource_exhausted: Time = ZERO_TIME
    create_index: int = 0
    modify_index: int = 0
    create_time: int = 0
    modify_time: int = 0


class CSIVolumesBody(Wire, frozen=True, kw_only=True):
    """The body of a create or register request, and of its response."""

    volumes: list[CSIVolume] | None = None
    warnings: str = ""


class CSISnapshotRequest(CSISnapshot, frozen=True, kw_only=True):
    secrets: dict[str, str] | None = None


class CSISnapshotsBody(Wire, frozen=True, kw_only=True):
    """The body of a request to create snapshots."""

    snapshots: list[CSISnapshotRequest] | None = None


def spec_fields(volume: VolumeSpec) -> dict[str, Any]:
    """Return the fields of VolumeSpec, which include no secrets in either form."""
    return {name: getattr(volume, name) for name in VolumeSpec.__struct_fields__}


def csi_requests(group: TaskGroup | None) -> Iterator[VolumeRequest]:
    """Yield the group's requests for CSI volumes, ordered by name."""
    for _, request in sorted(((group.volumes if group is not None else None) or {}).items()):
        if request.type == "csi":
            yield request


def unsupported_mode(volume: VolumeSpec, access_mode: str, attachment_mode: str) -> str:
    """Return an error message if the volume has no such capability, or ""."""
    offered = [(c.access_mode, c.attachment_mode) for c in volume.requested_capabilities or ()]
    if (access_mode, attachment_mode) in offered:
        return ""
    return (
        f"CSI volume {volume.id} does not support {access_mode} {attachment_mode}; "
        f"it supports {', '.join(' '.join(pair) for pair in offered)}"
    )


def is_accessible(volume: VolumeSpec, topology: CSITopology | None) -> bool:
    """Whether a node with this topology has all segments of one of the volume's topologies."""
    segments = (topology.segments if topology else None) or {}
    return not volume.topologies or any(
        (topology.segments or {}).items() <= segments.items() for topology in volume.topologies
    )
