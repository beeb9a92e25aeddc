"""Reconcile the volumes that nodes report with the servers' records, and list the copies that were set aside."""

import asyncio
from collections.abc import Iterator

from nomadpy.models import calls
from nomadpy.models.calls.volume_backups import VolumeCopyRequest
from nomadpy.models.envelope import Answer
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.node import Node
from nomadpy.models.nodes.volume_backup import copies_on, held_volume_ids
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import client, host_volumes
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import doubled
from nomadpy.runtime.errors import InvalidRequestError, NomadError, NotFoundError
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.endpoint_base import Services, written
from nomadpy.server.kernel.forward import Router
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.storage.host_volumes.endpoints import NODE_TIMEOUT_S
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import HOST_VOLUMES, NODES

log = logs.get(__name__)

_FIRST_RETRY_S, _MAX_RETRY_S = 1.0, 60.0


def corrections(snapshot: Snapshot, node: Node, now_ns: int) -> Iterator[VolumeCopyRequest]:
    """Yield the requests that make a node's volumes match the servers' records. Pure."""
    assigned = {volume.id for volume in snapshot.host_volumes_by_node(node.id)}
    for volume_id in sorted(held_volume_ids(node) - assigned):
        volume = next((other for other in snapshot.host_volumes() if other.id == volume_id), None)
        if volume and volume.operation and volume.is_busy and volume.operation.node_id == node.id:
            continue
        yield VolumeCopyRequest(
            node_id=node.id,
            id=volume_id,
            action="set-aside",
            reason="replaced" if volume else "unregistered",
            time=now_ns,
        )
    for copy in copies_on(node):
        # A restored snapshot has brought the record back. A replaced copy is outdated regardless.
        volume = snapshot.host_volume(copy.namespace, copy.volume_id)
        is_undeleted = copy.reason == "deleted" and volume and not volume.deleting
        if (copy.reason == "unregistered" or is_undeleted) and copy.volume_id in assigned:
            yield VolumeCopyRequest(
                node_id=node.id,
                id=copy.id,
                action="reinstate",
                may_share_name=True,
            )


def check_restorable(snapshot: Snapshot, volume: HostVolume, prefix: str) -> None:
    """Raise an error if an ID prefix matches several copies of a volume, or only copies on other nodes.

    The volume's node has the last word, because it may not have reported a new copy yet.
    """
    copies = [
        copy
        for node in snapshot.nodes()
        for copy in copies_on(node)
        if (copy.namespace, copy.name) == (volume.namespace, volume.name)
        and copy.id.startswith(prefix)
    ]
    if prefix and len(copies) > 1:
        raise InvalidRequestError(f'several copies match "{prefix}"; give more of the ID')
    newest = max(copies, key=lambda copy: copy.time, default=None)
    if newest is not None and newest.node_id != volume.node_id:
        raise InvalidRequestError(
            f"copy {newest.id[:8]} is on node {newest.node_name}. First run "
            f"`nomadpy volume move -namespace {volume.namespace} -node {newest.node_id[:8]} {volume.id[:8]}`"
        )


class VolumeReconciler(Duty):
    """Runs one task for each node whose volumes differ from the records."""

    name = "volume-reconciler"
    tables = (HOST_VOLUMES.name, NODES.name)

    def __init__(self, core: Core, router: Router) -> None:
        self._core = core
        self._router = router
        self._pending: set[str] = set()
        self._queue: asyncio.Queue[str] = asyncio.Queue()

    def restore(self, snapshot: Snapshot) -> None:
        """Check every node."""
        self._pending, self._queue = set(), asyncio.Queue()
        for node in snapshot.nodes():
            self._check(node.id)

    def changed(self, changes: ChangeSet) -> None:
        """Check the nodes that changed, and those that a volume has left."""
        for change in changes.changes:
            if change.table == NODES.name and change.after is not None:
                self._check(change.after.id)
            elif change.table == HOST_VOLUMES.name and change.before is not None:
                self._check(change.before.node_id)
                if change.before.operation is not None:
                    self._check(change.before.operation.node_id)

    async def run(self) -> None:
        """Work until canceled."""
        async with asyncio.TaskGroup() as group:
            while True:
                node_id = await self._queue.get()
                if self._corrections(node_id):
                    group.create_task(self._reconcile(node_id), name=f"volumes of {node_id}")
                else:
                    self._pending.discard(node_id)

    def _check(self, node_id: str) -> None:
        if node_id not in self._pending:
            self._pending.add(node_id)
            self._queue.put_nowait(node_id)

    def _corrections(self, node_id: str) -> list[VolumeCopyRequest]:
        snapshot = self._core.snapshot()
        node = snapshot.node(node_id)
        if node is None or node.status != "ready":
            return []
        return list(corrections(snapshot, node, self._core.clock.now_ns()))

    async def _reconcile(self, node_id: str) -> None:
        delay_s = _FIRST_RETRY_S
        while requests := self._corrections(node_id):
            for request in requests:
                await self._send(request, is_overdue=delay_s == _MAX_RETRY_S)
            await asyncio.sleep(delay_s)
            delay_s = doubled(delay_s, _MAX_RETRY_S)
        self._pending.discard(node_id)

    @counted
    async def _send(self, request: VolumeCopyRequest, *, is_overdue: bool) -> None:
        try:
            await self._router.call(client.VOLUME_COPY, request, timeout_s=NODE_TIMEOUT_S)
        except NomadError as error:
            # The first attempts fail while a returning node stops its lost allocations.
            report = log.warning if is_overdue else log.debug
            report(
                "failed to reconcile host volume",
                node_id=request.node_id,
                id=request.id,
                error=error.message,
            )


class VolumeCopyEndpoints:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._router = services.router
        services.router.register(host_volumes.LIST_COPIES, self.list_copies)
        services.router.register(host_volumes.DELETE_COPY, self.delete_copy)

    async def list_copies(self, context: CallContext, _request: calls.Read) -> Answer:
        """List the visible copies on all nodes, as each last reported them."""
        snapshot = self._core.snapshot()
        copies = [copy for node in snapshot.nodes() for copy in copies_on(node)]
        sees = context.principal.rights.sees_namespace
        return written([copy for copy in copies if sees(copy.namespace)], snapshot.index)

    async def delete_copy(self, _: CallContext, request: calls.Write) -> Answer:
        """Delete a copy from its node."""
        for node in self._core.snapshot().nodes():
            if any(copy.id == request.id for copy in copies_on(node)):
                deletion = VolumeCopyRequest(node_id=node.id, id=request.id, action="delete")
                await self._router.call(client.VOLUME_COPY, deletion, timeout_s=NODE_TIMEOUT_S)
                return Answer()
        raise NotFoundError("volume copy not found")
