"""Requests and replies for CSI volumes. Fields named `payload` or `secrets` are never logged."""

from typing import Any

from nomadpy.models.calls.base import Call, Read, Write
from nomadpy.models.csi.attachment import Claim
from nomadpy.models.csi.volume import CSISnapshotRequest, CSIVolume


class CSIVolumeWrite(Write, frozen=True, kw_only=True, omit_defaults=True):
    """Create, register or update volumes."""

    payload: list[CSIVolume] = []


class CSISnapshotWrite(Write, frozen=True, kw_only=True, omit_defaults=True):
    """Create snapshots."""

    payload: list[CSISnapshotRequest] = []


class CSISecretWrite(Write, frozen=True, kw_only=True, omit_defaults=True):
    """A write with secrets for the plugin."""

    secrets: dict[str, str] = {}


class CSISecretRead(Read, frozen=True, kw_only=True, omit_defaults=True):
    """A read with secrets for the plugin."""

    secrets: dict[str, str] = {}


class CSIPluginCheck(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A node checks whether an allocation's `csi_plugin` blocks may become active."""

    node_id: str
    secret_id: str
    alloc_id: str


class CSIClaimRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A node claims the volume of an allocation's `volume` block, and waits briefly for the grant.

    mounted_by: the allocations that have the volume mounted on the node. known_reason: return as soon as the claim waits
    for anything else.
    """

    node_id: str
    secret_id: str
    alloc_id: str
    name: str
    mounted_by: list[str] = []
    known_reason: str = ""


class CSIGrant(Call, frozen=True, kw_only=True, omit_defaults=True):
    """What a node needs to mount a volume. expand_to: if not 0, grow the file system to this many bytes."""

    plugin_namespace: str
    plugin_id: str
    external_id: str
    capability: dict[str, Any]
    context: dict[str, str] = {}
    publish_context: dict[str, str] = {}
    secrets: dict[str, str] = {}
    expand_to: int = 0


class CSIClaimReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The grant, or what the claim is waiting for."""

    payload: CSIGrant | None = None
    reason: str = ""


class CSIStep(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Identifies one controller operation on an attachment."""

    key: tuple[str, str, str]
    state: str
    generation: int


class CSIControllerCall(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Call a method of a controller plugin. With `step`, the client first verifies that the operation is still current."""

    node_id: str
    plugin_namespace: str
    plugin_id: str
    method: str
    payload: dict[str, Any]
    step: CSIStep | None = None


class CSIControllerReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    payload: dict[str, Any] = {}


class CSINodeCall(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Unmount or expand the volume of a claim."""

    node_id: str
    namespace: str
    volume_id: str
    claim: Claim
    payload: CSIGrant
