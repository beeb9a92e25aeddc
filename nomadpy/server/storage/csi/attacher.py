"""The leader loop that carries out the steps from decide.py."""

import asyncio
from collections.abc import Callable

import msgspec
from msgspec.structs import replace

from nomadpy.feature_state.csi import CSIAttachmentSet
from nomadpy.models import calls
from nomadpy.models.csi.attachment import Attachment, AttachmentKey
from nomadpy.models.csi.capability import Message
from nomadpy.models.csi.plugin import plugin_blocks, plugin_health
from nomadpy.models.csi.volume import StoredVolume
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.rpc.methods import csi
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import doubled
from nomadpy.runtime.errors import ConflictError, NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.storage.csi import decide
from nomadpy.server.storage.csi.claims import grant_for
from nomadpy.server.storage.csi.controller import CALL_TIMEOUT_S, Controllers
from nomadpy.server.storage.csi.secrets import VolumeSecrets
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import CSI_ATTACHMENTS, CSI_VOLUMES, LEASES

log = logs.get(__name__)

FIRST_RETRY_S = 0.5
MAX_RETRY_S = 15.0
MAX_ERROR_LENGTH = 500

Update = Callable[[Attachment], Attachment]


class _Published(msgspec.Struct, frozen=True):
    publish_context: dict[str, str] = {}


class Attacher(Duty):
    """Runs one task for each attachment that has work to do, so that a slow plugin delays no other volume."""

    name = "csi-attacher"
    is_external = True
    tables = (CSI_ATTACHMENTS.name, CSI_VOLUMES.name, LEASES.name, "allocs", "jobs", "nodes")

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._router = services.router
        self._controllers = Controllers(services.core, services.router)
        self._secrets = VolumeSecrets(services.core, services.keyring)
        self._dirty: set[AttachmentKey] = set()
        self._waiting: set[AttachmentKey] = set()
        self._busy: dict[AttachmentKey, asyncio.Event] = {}
        """The event ends the task's backoff."""
        self._wake = asyncio.Event()
        self._writing = asyncio.Lock()

    def restore(self, snapshot: Snapshot) -> None:
        """Resume every attachment."""
        self._dirty = set(snapshot.rows(CSI_ATTACHMENTS).keys())
        self._wake.set()

    def changed(self, changes: ChangeSet) -> None:
        """Mark the attachments that an entry may have unblocked."""
        snapshot = self._core.snapshot()
        if not len(snapshot.rows(CSI_ATTACHMENTS)):
            return
        nodes: set[str] = set()
        for change in changes.changes:
            before, after = change.before, change.after
            if change.table == CSI_ATTACHMENTS.name:
                self._dirty |= {change.key, *self._waiting}
            elif change.table == CSI_VOLUMES.name:
                self._dirty.update(row.key for row in snapshot.csi_attachments(*change.key))
            elif change.table == "allocs":
                if after is None or after.client_status in CLIENT_TERMINAL:
                    nodes.add((after or before).node_id)
            elif change.table == LEASES.name:
                nodes.add((after or before).node_id)
            elif change.table == "jobs" and any(plugin_blocks(before)):
                self._dirty |= self._waiting
            elif change.table == "nodes":
                nodes.add(change.key)
                if plugin_health(before) != plugin_health(after):
                    self._dirty |= self._waiting
                    for retry in self._busy.values():
                        retry.set()
        for node_id in sorted(nodes):
            self._dirty.update(row.key for row in snapshot.csi_attachments_by_node(node_id))
        if self._dirty:
            self._wake.set()

    async def run(self) -> None:
        """Start a task for each marked attachment that has none."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                await self._wake.wait()
                self._wake.clear()
                dirty, self._dirty = self._dirty, set()
                for key in sorted(dirty - self._busy.keys()):
                    self._busy[key] = asyncio.Event()
                    tasks.create_task(self._advance(key), name=f"csi {key[1]} {key[2]}")

    def stop(self) -> None:
        """See Duty."""
        self._dirty, self._waiting, self._busy = set(), set(), {}

    async def _advance(self, key: AttachmentKey) -> None:
        """Take steps until the attachment is idle or waits for a change in the state."""
        failures = 0
        retry = self._busy[key]
        while True:
            row, step = self._next(key)
            if row is None or step.action in ("wait", "none"):
                (self._waiting.add if step.action == "wait" else self._waiting.discard)(key)
                del self._busy[key]
                return
            retry.clear()
            try:
                await self._run_step(row, step, failures)
                failures = 0
            except NomadError as error:
                log.warning(
                    "CSI volume step failed",
                    namespace=row.namespace,
                    volume=row.volume_id,
                    node_id=row.node_id,
                    step=step.action,
                    error=error.message,
                )
                await wait_at_most(retry, doubled(FIRST_RETRY_S, MAX_RETRY_S, failures))
                failures += 1

    def _next(self, key: AttachmentKey) -> tuple[Attachment | None, decide.Step]:
        snapshot = self._core.snapshot()
        row = snapshot.csi_attachment(key)
        return row, decide.Step(action="none") if row is None else decide.decide(snapshot, row)

    @counted
    async def _run_step(self, row: Attachment, step: decide.Step, failures: int) -> None:
        if step.action == "write":
            await self._write(row.key)
            return
        try:
            update = await self._call(row, step, failures)
        except NomadError as error:
            message = error.message[:MAX_ERROR_LENGTH]
            await self._record(row, lambda now: replace(now, error=message))
            raise
        await self._record(row, update)

    async def _write(self, key: AttachmentKey) -> None:
        # Decide again under the lock, so that two volumes cannot both take a node's last slot.
        async with self._writing:
            row, step = self._next(key)
            if row is not None and step.row is not None:
                await self._core.propose(
                    CSIAttachmentSet(attachment=step.row, cas=row.modify_index)
                )

    async def _call(self, row: Attachment, step: decide.Step, failures: int) -> Update:
        """Call the plugin, and return how its success changes the attachment."""
        volume = self._core.snapshot().csi_volume(row.namespace, row.volume_id)
        claim = step.claim or row.usage
        assert volume is not None
        assert claim is not None
        grant = grant_for(self._core.snapshot(), volume, row, claim, self._secrets.read(volume))
        if step.action in ("attach", "detach"):
            return await self._call_controller(volume, row, grant, failures)
        call = calls.CSINodeCall(
            node_id=row.node_id,
            namespace=row.namespace,
            volume_id=row.volume_id,
            claim=claim,
            payload=grant,
        )
        if step.action == "expand":
            await self._router.call(csi.EXPAND, call, timeout_s=CALL_TIMEOUT_S)
            return lambda now: replace(now, capacity=volume.capacity, error="")
        await self._router.call(csi.UNMOUNT, call, timeout_s=csi.TWO_CALLS_S)
        return lambda now: decide.unmounted(now, claim)

    async def _call_controller(
        self, volume: StoredVolume, row: Attachment, grant: calls.CSIGrant, failures: int
    ) -> Update:
        request: Message = {
            "volume_id": volume.external_id,
            "node_id": row.external_node_id,
            "secrets": grant.secrets,
        }
        method = "ControllerUnpublishVolume"
        if row.state == "attaching":
            method = "ControllerPublishVolume"
            request |= {"volume_capability": grant.capability, "volume_context": grant.context}
        reply = await self._controllers.call(
            decide.plugin_of(volume),
            method,
            request,
            _Published,
            step=calls.CSIStep(key=row.key, state=row.state, generation=row.generation),
            attempt=failures // 2,
        )
        if row.state == "attaching":
            return lambda now: decide.attached(now, reply.publish_context)
        return decide.detached

    async def _record(self, row: Attachment, update: Update) -> None:
        """Record the result of a call, unless the attachment has moved on to another operation."""
        while True:
            now = self._core.snapshot().csi_attachment(row.key)
            if now is None or (now.state, now.generation) != (row.state, row.generation):
                return
            if (after := update(now)) == now:
                return
            try:
                await self._core.propose(CSIAttachmentSet(attachment=after, cas=now.modify_index))
            except ConflictError:
                if self._core.snapshot().csi_attachment(row.key) == now:
                    raise
            else:
                return
