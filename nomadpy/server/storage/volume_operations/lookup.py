"""Find the volume of a request, and its backups."""

from nomadpy.models import calls
from nomadpy.models.calls.volume_backups import VolumeBackupsRequest
from nomadpy.models.calls.volume_replicas import ReplicationWrite
from nomadpy.models.nodes.host_volume import PENDING, HostVolume
from nomadpy.models.nodes.node import is_disposable
from nomadpy.models.nodes.volume_backup import VolumeBackup
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import client
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NotFoundError
from nomadpy.server.cluster.cluster_settings.store import SettingsStore
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.storage.backup_policy import are_keys_withheld
from nomadpy.server.storage.backup_tickets import issue_ticket
from nomadpy.server.storage.host_volumes.endpoints import NODE_TIMEOUT_S
from nomadpy.server.storage.host_volumes.rules import (
    MAX_NAME,
    backup_problem,
    replica_problem,
)
from nomadpy.state.tables import restore_mode


class VolumeLookup:
    """Methods raise NotFoundError, ConflictError and InvalidRequestError."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._router = services.router
        self._queries = services.queries
        self._settings = SettingsStore(services.core, services.keyring)

    async def catch_up(self, request: calls.Read) -> None:
        """Any server answers a read, so it must first have the caller's earlier writes. Raises NoLeaderError."""
        if not request.options.allow_stale:
            await self._queries.consistent()

    def find(self, request: calls.Read | calls.Write | ReplicationWrite) -> HostVolume:
        """Return the requested volume."""
        volume = self._core.snapshot().host_volume(request.options.namespace, request.id)
        if volume is None:
            raise NotFoundError("volume not found")
        return volume

    def by_name(self, request: calls.Read | calls.Write) -> HostVolume | None:
        """Return a stand-in for the deleted volumes in the `name` flag, on a node that can read their backups."""
        if not (name := request.flags.get("name", "")[:MAX_NAME]):
            return None
        snapshot, namespace = self._core.snapshot(), request.options.namespace
        # The namespace becomes part of the repository's path.
        if snapshot.namespace(namespace) is None:
            raise NotFoundError("namespace not found")
        # The node gets access to those backups, so one that is easier to steal comes last.
        for node in sorted(snapshot.nodes(), key=is_disposable):
            if node.status == "ready" and not backup_problem(node):
                return HostVolume(namespace=namespace, id="deleted", name=name, node_id=node.id)
        raise NotFoundError("backups are not enabled, or every node that can read them is down")

    def reachable(self, request: calls.Read | calls.Write) -> HostVolume:
        """Return it if its node is up."""
        volume = self.find(request)
        if volume.deleting or volume.state == PENDING:
            raise ConflictError("the volume is being created or deleted")
        node = self._core.snapshot().node(volume.node_id)
        if node is None or node.status != "ready":
            raise ConflictError(
                "the volume's node is down. If it will not return, `nomadpy cluster replace` or `nomadpy volume recover` "
                "restores a replica or backup on another node"
            )
        return volume

    def with_repository(self, request: calls.Read | calls.Write) -> HostVolume:
        """Return it if its node can use backups."""
        volume = self.reachable(request)
        node = self._core.snapshot().node(volume.node_id)
        if node is not None and (problem := backup_problem(node)):
            raise InvalidRequestError(f"cannot use backups on node {node.name}: {problem}")
        return volume

    def to_back_up(self, request: calls.Read | calls.Write) -> HostVolume:
        """Return it if it can be backed up."""
        restore_mode.check_backups_writable(self._core.snapshot())
        volume = self.with_repository(request)
        _check_complete(volume)
        return volume

    def to_move(self, request: calls.Read | calls.Write) -> HostVolume:
        """Return it if it can leave its node."""
        snapshot, volume = self._core.snapshot(), self.reachable(request)
        node = snapshot.node(volume.node_id)
        assert node is not None
        if (problem := replica_problem(node)) and backup_problem(node):
            raise InvalidRequestError(
                f"node {node.name} cannot send the volume: {problem}. To use backups instead, {backup_problem(node)}"
            )
        _check_complete(volume)
        if not volume.plugin_id:
            raise InvalidRequestError(
                "a registered volume cannot move; back it up, and restore it into a new volume"
            )
        return volume

    async def require_backup(
        self, context: CallContext, volume: HostVolume, backup_id: str
    ) -> VolumeBackup:
        """Return a backup. Raises NotFoundError unless the caller can see it."""
        for backup in await self.visible_backups(context, volume):
            if backup.id == backup_id:
                return backup
        message = f'no volume named "{volume.name}" has a backup "{backup_id}"; list them with `nomadpy volume backup list`'
        if self.history_start(context, volume):
            message += (
                ". For backups from before the namespace was created, ask an operator to run"
                f" `nomadpy namespace apply -adopt-history {volume.namespace}`"
            )
        raise NotFoundError(message)

    async def visible_backups(self, context: CallContext, volume: HostVolume) -> list[VolumeBackup]:
        """Leave out the backups of an earlier namespace with the same name."""
        start_ns = self.history_start(context, volume)
        return [
            backup
            for backup in await self.backups(volume)
            if backup.time >= start_ns or backup.volume_id == volume.id
        ]

    def history_start(self, context: CallContext, volume: HostVolume) -> int:
        """Return the time before which backups are hidden from the caller."""
        namespace = self._core.snapshot().namespace(volume.namespace)
        if namespace is None or context.principal.rights.management:
            return 0
        return namespace.history_start or 0

    async def backups(self, volume: HostVolume, delete: str = "") -> list[VolumeBackup]:
        """List the backups through the volume's node, after deleting one if requested."""
        ticket = None
        if are_keys_withheld(self._core.snapshot()):
            now_ns = self._core.clock.now_ns()
            ticket = issue_ticket(self._settings, volume, now_ns, may_delete=bool(delete))
        request = VolumeBackupsRequest(
            ticket=ticket,
            node_id=volume.node_id,
            volume_id=volume.id,
            delete=delete,
            namespace=volume.namespace,
            name=volume.name,
        )
        reply = await self._router.call(client.VOLUME_BACKUPS, request, timeout_s=NODE_TIMEOUT_S)
        return reply.backups


def _check_complete(volume: HostVolume) -> None:
    if volume.restore_incomplete:
        raise ConflictError("a restore of the volume did not finish; restore it again")
