"""The state of CSI volumes and attachments. The core declares their tables, because its scheduler reads them.

The leader decides each transition (server/storage/csi/decide.py). Because it may have used an old snapshot, the rule that matters
most is checked again here: attachments on different nodes never conflict.
"""

from typing import Any

from msgspec.structs import replace

from nomadpy.fsm.commands.base import Command
from nomadpy.models.allocations.terminal_status import client_terminal
from nomadpy.models.csi.attachment import Attachment, Claim, conflict
from nomadpy.models.csi.plugin import (
    PluginRef,
    plugin_blocks,
)
from nomadpy.models.csi.volume import StoredVolume
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NotFoundError
from nomadpy.state.engine.modules import Hooks, StateModule
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import Table, values
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.schema import CSI_ATTACHMENTS, CSI_VOLUMES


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


def set_volume(tx: Transaction, volume: StoredVolume, cas: int) -> None:
    """Store a volume. Raises ConflictError or InvalidRequestError."""
    before = tx.csi_volume(*volume.key)
    if (before.modify_index if before else 0) != cas:
        raise ConflictError(f'volume "{volume.id}" was changed by another request; try again')
    if tx.namespace(volume.namespace) is None:
        raise InvalidRequestError(f'namespace "{volume.namespace}" does not exist')
    if volume.sealed and tx.root_key(volume.sealed.key_id) is None:
        raise ConflictError("the root key was removed during the request; try again")
    check_unique(tx, volume)
    if volume.deleting:
        _check_detached(tx, *volume.key)
    stored = replace(
        volume,
        create_index=before.create_index if before else tx.index,
        create_time=before.create_time if before else tx.now_ns,
        modify_index=tx.index,
        modify_time=tx.now_ns,
    )
    tx.put(CSI_VOLUMES, volume.key, stored)


def check_unique(reads: Reads, volume: StoredVolume) -> None:
    """Reject a second registration of the same storage, which would bypass both its claims and its namespace."""
    other = reads.csi_volume_by_external_id(volume.plugin_id, volume.external_id)
    if other is not None and other.key != volume.key:
        where = (
            f'as "{other.id}"' if other.namespace == volume.namespace else "in another namespace"
        )
        raise ConflictError(
            f'storage volume "{volume.external_id}" is already registered {where}: use a different '
            "name or external_id"
        )


def delete_volume(tx: Transaction, namespace: str, volume_id: str, *, force: bool) -> None:
    """Remove a volume. Raises NotFoundError or ConflictError."""
    if tx.csi_volume(namespace, volume_id) is None:
        raise NotFoundError(f"volume not found: {volume_id}")
    if force:
        for row in tx.csi_attachments(namespace, volume_id):
            if all(is_finished(tx, claim) for claim in row.claims):
                tx.delete(CSI_ATTACHMENTS, row.key)
    _check_detached(tx, namespace, volume_id)
    tx.delete(CSI_VOLUMES, (namespace, volume_id))


def set_attachment(tx: Transaction, row: Attachment, cas: int) -> None:
    """Store or remove an attachment. Raises ConflictError if the decision is out of date."""
    before = tx.csi_attachment(row.key)
    if (before.modify_index if before else 0) != cas:
        raise ConflictError(f'the attachment of volume "{row.volume_id}" has changed; try again')
    if row.state == "waiting" and not row.claims:
        tx.delete(CSI_ATTACHMENTS, row.key)
        return
    volume = tx.csi_volume(row.namespace, row.volume_id)
    if volume is None or volume.deleting:
        raise ConflictError(f'volume "{row.volume_id}" was deleted')
    for claim in row.uses:
        if (before is None or claim not in before.uses) and (other := blocker(tx, row, claim)):
            raise ConflictError(f'volume "{row.volume_id}" is in use on node {other.node_id}')
    tx.upsert(CSI_ATTACHMENTS, row.key, row)


def blocker(reads: Reads, row: Attachment, claim: Claim) -> Attachment | None:
    """Return an attachment on another node that prevents the claim from being granted."""
    for other in reads.csi_attachments(row.namespace, row.volume_id):
        if other.node_id != row.node_id and any(
            conflict(claim, use, same_node=False) for use in other.uses
        ):
            return other
    return None


def is_finished(reads: Reads, claim: Claim) -> bool:
    """Whether the claim's allocation has ended, is lost, or was garbage collected."""
    alloc = reads.alloc(claim.alloc_id)
    return alloc is None or client_terminal(alloc)


def restored_tables(before: Snapshot, found: Snapshot) -> dict[str, Table[Any, Any]]:
    """Return the attachments after a snapshot restore. A restore does not move storage, so current attachments win."""
    if not len(before.rows(CSI_VOLUMES)):
        return {}
    writer = found.tables[CSI_ATTACHMENTS.name].writer()
    for volume in values(found.rows(CSI_VOLUMES)):
        current = before.csi_volume_by_external_id(volume.plugin_id, volume.external_id)
        if current is None:
            continue
        for row in found.csi_attachments(*volume.key):
            writer.delete(row.key)
        for row in before.csi_attachments(*current.key):
            kept = replace(row, namespace=volume.namespace, volume_id=volume.id)
            writer.put(kept.key, kept)
    return {CSI_ATTACHMENTS.name: writer.commit()}


def _check_detached(reads: Reads, namespace: str, volume_id: str) -> None:
    if rows := reads.csi_attachments(namespace, volume_id):
        raise ConflictError(
            f'volume "{volume_id}" is in use on node {rows[0].node_id[:8]}: stop its jobs, and see '
            "`nomadpy volume status` for what it is waiting for"
        )


def plugin_refs(snapshot: Snapshot) -> list[PluginRef]:
    """Return the plugins that jobs declare, ordered by ID. A stopped job counts until its allocations exit."""
    refs = {
        PluginRef(job.namespace, block.id)
        for job in snapshot.csi_plugin_jobs()
        if job.status != "dead"
        for _, block in plugin_blocks(job)
    }
    return sorted(refs, key=lambda plugin: (plugin.id, plugin.namespace))


def apply_csi_volume_set(tx: Transaction, c: CSIVolumeSet) -> None:
    set_volume(tx, c.volume, c.cas)


def apply_csi_volume_delete(tx: Transaction, c: CSIVolumeDelete) -> None:
    delete_volume(tx, c.namespace, c.volume_id, force=c.force)


def apply_csi_attachment_set(tx: Transaction, c: CSIAttachmentSet) -> None:
    set_attachment(tx, c.attachment, c.cas)


STATE = StateModule(
    handlers=(
        apply_csi_volume_set,
        apply_csi_volume_delete,
        apply_csi_attachment_set,
    ),
    hooks=Hooks(kept_tables=(restored_tables,)),
)
