"""Apply commands for CSI volumes."""

from nomadpy.fsm import commands
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables import csi


def apply_csi_volume_set(tx: Transaction, c: commands.CSIVolumeSet) -> None:
    csi.set_volume(tx, c.volume, c.cas)


def apply_csi_volume_delete(tx: Transaction, c: commands.CSIVolumeDelete) -> None:
    csi.delete_volume(tx, c.namespace, c.volume_id, force=c.force)


def apply_csi_attachment_set(tx: Transaction, c: commands.CSIAttachmentSet) -> None:
    csi.set_attachment(tx, c.attachment, c.cas)
