"""Commands for CSI volumes. `cas` is the modify index of the row that the proposer saw, or 0 for none."""

from nomadpy.fsm.commands.base import Command
from nomadpy.models.csi.attachment import Attachment
from nomadpy.models.csi.volume import StoredVolume


class CSIVolumeSet(Command, frozen=True, kw_only=True, omit_defaults=True, tag=103):
    """Store a volume."""

    volume: StoredVolume
    cas: int = 0


class CSIVolumeDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=104):
    """Remove a volume. `force` also drops the attachments whose allocations have finished."""

    namespace: str
    volume_id: str
    force: bool = False


class CSIAttachmentSet(Command, frozen=True, kw_only=True, omit_defaults=True, tag=105):
    """Store an attachment's next state. One that is waiting and has no claims is removed."""

    attachment: Attachment
    cas: int = 0
