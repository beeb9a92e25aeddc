"""Requests to copy data into a volume or out of it, and the events that a node reports during the copy."""

from typing import Literal

from nomadpy.models.base import Wire
from nomadpy.models.calls.base import Call

KEEP_ALIVE_S = 5.0
ARCHIVE_ROOT = "data"
"""The name of the volume's own directory in an archive."""
MAX_CHUNK_BYTES = 256 << 10
MAX_EXPORTED_VOLUMES = 100
"""For one request."""


class ComposeProjectRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Describe a Compose project on a node. change_times: also scan its data for the latest modifications."""

    node_id: str = ""
    project: str = ""
    change_times: bool = False
    token: str = ""


class ComposeCopyRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Fill an empty volume from a project's data on the same node. file_name: the name that a single file gets."""

    node_id: str = ""
    project: str = ""
    source: str = ""
    volume_id: str = ""
    file_name: str = ""
    token: str = ""


class VolumeExportRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Capture some of a node's volumes at one moment, and send each as a compressed tar archive."""

    node_id: str = ""
    volume_ids: tuple[str, ...] = ()
    token: str = ""


class TransferEvent(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """One line of JSON in a transfer's stream.

    `working` only keeps the connection alive. `captured` has the time of the copy. `data` is followed by `size` bytes of an
    archive. `done` ends one volume, with the number of its entries, the size of its files, and its archive's SHA-256.
    `skipped` counts the sockets and devices that the archive lacks.
    """

    kind: Literal["working", "captured", "data", "done"] = "working"
    volume_id: str = ""
    time: int = 0
    size: int = 0
    entries: int = 0
    skipped: int = 0
    sha256: str = ""
