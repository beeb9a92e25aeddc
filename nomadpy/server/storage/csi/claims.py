"""Nodes claim volumes and check whether their plugins may act, and operators detach volumes."""

import asyncio
import contextlib
from collections.abc import Callable

from msgspec.structs import replace

from nomadpy.feature_state.csi import CSIAttachmentSet, is_finished
from nomadpy.models import calls
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import client_terminal
from nomadpy.models.csi.attachment import Attachment, AttachmentKey, Claim
from nomadpy.models.csi.capability import volume_capability
from nomadpy.models.csi.plugin import plugin_blocks
from nomadpy.models.csi.volume import Credentials, StoredVolume, unsupported_mode
from nomadpy.models.envelope import Answer
from nomadpy.models.jobs.job import CSIMountOptions, VolumeRequest, find_group
from nomadpy.models.nodes.host_volume import index_of, source_of
from nomadpy.rpc.authorization import require
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import csi
from nomadpy.runtime import logs
from nomadpy.runtime.errors import (
    ConflictError,
    InvalidRequestError,
    NotFoundError,
)
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.kernel.endpoint_base import Services, appears
from nomadpy.server.storage.csi import decide
from nomadpy.server.storage.csi.controller import fs_type_of
from nomadpy.server.storage.csi.secrets import VolumeSecrets
from nomadpy.server.storage.csi.views import attachment_status, existing_volume
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import CSI_ATTACHMENTS
from nomadpy.state.tables.unchecked_plugins import is_unchecked

log = logs.get(__name__)

FIRST_WAIT_S = 2.0
"""Most claims are granted within this time, so the task does not need an event about the wait."""
CLAIM_WAIT_S = 5.0
DETACH_WAIT_S = 30.0


class Claims:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        self._secrets = VolumeSecrets(services.core, services.keyring)
        services.router.register(csi.CLAIM, self.claim)
        services.router.register(csi.CHECK_STEP, self.check_step)
        services.router.register(csi.CHECK_PLUGIN, self._check_plugin)
        services.router.register(csi.UNPUBLISH, self.detach)

    async def claim(self, _: CallContext, request: calls.CSIClaimRequest) -> calls.CSIClaimReply:
        """Record the claim if it is new, and return its grant or what it is waiting for."""
        await self._queries.consistent()
        volume, claim = _requested(self._core.snapshot(), request)
        key = (*volume.key, request.node_id)
        row = self._core.snapshot().csi_attachment(key) or Attachment(
            namespace=volume.namespace, volume_id=volume.id, node_id=request.node_id
        )
        if stale := await self._stale_mount(row, request):
            return stale
        if all(existing.key != claim.key for existing in row.claims):
            claimed = replace(row, claims=(*row.claims, claim))
            await self._core.propose(CSIAttachmentSet(attachment=claimed, cas=row.modify_index))
        await self._until(
            lambda snapshot: _granted(snapshot, key, claim),
            CLAIM_WAIT_S if request.known_reason else FIRST_WAIT_S,
        )
        # A deposed leader must not hand out a grant that its successor has revoked.
        await self._queries.consistent()
        return self._reply(key, claim)

    async def _stale_mount(
        self, row: Attachment, request: calls.CSIClaimRequest
    ) -> calls.CSIClaimReply | None:
        """Attaching the volume again would let a mount that lost its claim write to it, so that must be removed first."""
        stale = sorted(set(request.mounted_by) - {claim.alloc_id for claim in row.granted})
        if not stale:
            return None
        if request.alloc_id in stale:
            raise ConflictError("the allocation's claim was revoked", revoked=True)
        await asyncio.sleep(FIRST_WAIT_S)
        return calls.CSIClaimReply(
            reason=f"allocation {stale[0][:8]}, which lost its claim, to unmount the volume"
        )

    def _reply(self, key: AttachmentKey, claim: Claim) -> calls.CSIClaimReply:
        snapshot = self._core.snapshot()
        volume, row = existing_volume(snapshot, *key[:2]), snapshot.csi_attachment(key)
        if row is None:
            return calls.CSIClaimReply(reason="the claim to be recorded")
        if _granted(snapshot, key, claim):
            grant = grant_for(snapshot, volume, row, claim, self._secrets.read(volume))
            return calls.CSIClaimReply(payload=grant)
        return calls.CSIClaimReply(reason=attachment_status(snapshot, row).waiting_for)

    async def check_step(self, _: CallContext, request: calls.CSIStep) -> calls.Empty:
        """Raise ConflictError if a controller operation was delayed until after the attachment moved on."""
        await self._queries.consistent()
        row = self._core.snapshot().csi_attachment(request.key)
        if row is None or (row.state, row.generation) != (request.state, request.generation):
            raise ConflictError("the operation is no longer current")
        return calls.Empty()

    async def _check_plugin(self, _: CallContext, request: calls.CSIPluginCheck) -> calls.Empty:
        """Raise ConflictError, with the text of a task event, if the allocation must not act as a plugin."""
        await self._queries.consistent()
        snapshot = self._core.snapshot()
        known_node(snapshot, request.node_id, request.secret_id)
        alloc = snapshot.alloc(request.alloc_id)
        if alloc is None or alloc.job is None or alloc.node_id != request.node_id:
            raise NotFoundError(f"allocation {request.alloc_id[:8]} is not on this node")
        # A plan from before the finalization can place a copy of the job that lacks the mark.
        job = snapshot.job_version(alloc.namespace, alloc.job_id, alloc.job.version) or alloc.job
        is_marked = not any(plugin_blocks(job))
        if is_marked or is_unchecked(snapshot, job):
            first = "" if is_marked else "run `nomadpy cluster finalize`, then "
            raise ConflictError(
                "The csi_plugin block is ignored, because the job may predate the csi-register-plugin "
                f"capability. To activate it, {first}submit the job again with that capability"
            )
        return calls.Empty()

    async def detach(self, context: CallContext, request: calls.Write) -> Answer:
        """Wait until the volume is detached from a node; flags: node, and force, which confirms that the node is off."""
        namespace, node_id = request.options.namespace, request.flags.get("node", "")
        force = request.flags.get("force") == "true"
        if force:
            require(("namespace:csi-write-volume",), context.principal.rights, namespace)
        if not node_id:
            raise InvalidRequestError("detach requires node ID")
        await self._queries.consistent()
        snapshot = self._core.snapshot()
        key = (*existing_volume(snapshot, namespace, request.id).key, node_id)
        row = snapshot.csi_attachment(key)
        if row is None:
            return Answer(index=snapshot.index)
        _check_unused(snapshot, row, force=force)
        if force:
            log.warning("operator forced a volume detach", volume=request.id, node_id=node_id)
            command = CSIAttachmentSet(
                attachment=decide.confirmed(snapshot, row), cas=row.modify_index
            )
            await self._core.propose(command, request_id=request.options.request_id)

        def settled(now: Snapshot) -> bool:
            row = now.csi_attachment(key)
            return row is None or row.state == "waiting" or decide.decide(now, row).action == "wait"

        await self._until(settled, DETACH_WAIT_S)
        snapshot = self._core.snapshot()
        row = snapshot.csi_attachment(key)
        if row is None or row.state == "waiting":
            return Answer(index=snapshot.index)
        status = attachment_status(snapshot, row)
        # An indefinite error would be retried, which an operator's confirmation must not be.
        raise ConflictError(
            f"the volume is still waiting for {status.waiting_for}. {status.resolution}"
        )

    async def _until(self, condition: Callable[[Snapshot], bool], timeout_s: float) -> None:
        with contextlib.suppress(TimeoutError):
            await appears(self._core, CSI_ATTACHMENTS.name, condition, timeout_s=timeout_s)


def grant_for(
    snapshot: Snapshot,
    volume: StoredVolume,
    row: Attachment,
    claim: Claim,
    credentials: Credentials,
) -> calls.CSIGrant:
    """Return what plugins need to serve a claim. The job's mount options override the volume's."""
    request = _volume_request(snapshot.alloc(claim.alloc_id), claim.name)
    options = (request.mount_options if request else None) or CSIMountOptions()
    return calls.CSIGrant(
        plugin_namespace=volume.plugin_namespace,
        plugin_id=volume.plugin_id,
        external_id=volume.external_id,
        capability=volume_capability(
            claim.access_mode,
            claim.attachment_mode,
            options.fs_type or fs_type_of(volume),
            options.mount_flags or credentials.mount_flags,
        ),
        context=volume.context or {},
        publish_context=row.publish_context or {},
        secrets=credentials.secrets,
        expand_to=volume.capacity if volume.expand_on_node and claim.writes else 0,
    )


def _requested(snapshot: Snapshot, request: calls.CSIClaimRequest) -> tuple[StoredVolume, Claim]:
    """Derive the claim from the job, so that a node gets only the volumes and secrets of its own allocations."""
    known_node(snapshot, request.node_id, request.secret_id)
    alloc = snapshot.alloc(request.alloc_id)
    if alloc is None or alloc.node_id != request.node_id or client_terminal(alloc):
        raise NotFoundError(f"allocation {request.alloc_id[:8]} is not running on this node")
    requested = _volume_request(alloc, request.name)
    if requested is None or requested.type != "csi":
        raise InvalidRequestError(f'the group has no CSI volume "{request.name}"')
    volume = existing_volume(snapshot, alloc.namespace, source_of(requested, index_of(alloc.name)))
    if volume.deleting:
        raise InvalidRequestError(f'volume "{volume.id}" is being deleted')
    if problem := unsupported_mode(volume, requested.access_mode, requested.attachment_mode):
        raise InvalidRequestError(problem)
    return volume, Claim(
        alloc_id=alloc.id,
        name=request.name,
        access_mode=requested.access_mode,
        attachment_mode=requested.attachment_mode,
        writes=not requested.read_only,
    )


def _volume_request(alloc: Allocation | None, name: str) -> VolumeRequest | None:
    group = find_group(alloc.job, alloc.task_group) if alloc is not None else None
    return (group.volumes or {}).get(name) if group is not None else None


def _granted(snapshot: Snapshot, key: AttachmentKey, claim: Claim) -> bool:
    row = snapshot.csi_attachment(key)
    return row is not None and any(granted.key == claim.key for granted in row.granted)


def _check_unused(snapshot: Snapshot, row: Attachment, *, force: bool) -> None:
    node = snapshot.node(row.node_id)
    if force and (node is None or node.status != "ready"):
        return
    for claim in row.claims:
        if not is_finished(snapshot, claim):
            raise ConflictError(
                f'allocation {claim.alloc_id[:8]} is using volume "{row.volume_id}" on node '
                f"{decide.node_name(snapshot, row.node_id)}: stop it first"
            )
