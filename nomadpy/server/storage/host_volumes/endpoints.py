"""HostVolume.* and TaskGroupHostVolumeClaim.*: dynamic host volumes and sticky volume claims.

A volume is recorded before its node is called, so no directory is ever created untracked; the
node's response completes the record. Deletion works in reverse, after first making the volume
unschedulable.
"""

import hashlib
import uuid
from collections.abc import Awaitable, Callable
from functools import partial

import msgspec

from nomadpy.feature_state.volume_operations.volume_replicas import with_default_replication
from nomadpy.fsm import commands
from nomadpy.models import calls
from nomadpy.models.calls.volume_backups import VolumeCopyRequest
from nomadpy.models.envelope import Answer
from nomadpy.models.nodes.host_volume import (
    PENDING,
    READY,
    UNAVAILABLE,
    HostVolume,
    HostVolumeStub,
    HostVolumeWritten,
    TaskGroupHostVolumeClaim,
    size_of,
)
from nomadpy.models.nodes.volume_replica import FAILOVER_COST
from nomadpy.models.nodes.volume_usage import enforcement, used_bytes
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.rpc.authorization import require
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import client, host_volumes
from nomadpy.rpc.methods.host_volumes import CHANGE_REPLICATION
from nomadpy.runtime import logs
from nomadpy.runtime.errors import (
    ConflictError,
    IndefiniteError,
    InvalidRequestError,
    NomadError,
    NotFoundError,
)
from nomadpy.server.kernel.endpoint_base import Services, written
from nomadpy.server.kernel.forward import Router
from nomadpy.server.kernel.reads.listing import Listing
from nomadpy.server.kernel.reads.query import Found, truth
from nomadpy.server.kernel.reads.response_cache import encode
from nomadpy.server.kernel.reads.stubs import alloc_stub
from nomadpy.server.kernel.reads.visibility import visible_to
from nomadpy.server.storage.backup_policy import interval_for
from nomadpy.server.storage.host_volumes.rules import (
    check,
    check_backup_policy,
    check_change,
    check_idle,
    check_replication,
    place,
)
from nomadpy.server.storage.host_volumes.sets import lone_schedule_warning, policy_change
from nomadpy.server.workloads.allocations.unreplaced import abandon_unreplaced
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.tables.host_volumes import check_quota, in_use, users_of, uses

log = logs.get(__name__)

NODE_TIMEOUT_S = 75.0
"""A plugin gets a minute to create a file system. Wait longer so that its own timeout error arrives
first.
"""

_NOT_WANTED = (
    "cluster_backup_interval",
    "create_index",
    "modify_index",
    "create_time",
    "modify_time",
    "last_backup_time",
    "last_scheduled_time",
    "excess_bytes",
    "used_bytes",
    "epoch",
)


class HostVolumes:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        self._router = services.router
        register = services.router.register
        register(host_volumes.LIST, self.list)
        register(host_volumes.GET, self.get)
        register(host_volumes.CREATE, self.create)
        register(host_volumes.REGISTER, self.register)
        register(host_volumes.DELETE, self.delete)
        register(host_volumes.LIST_CLAIMS, self.claims)
        register(host_volumes.DELETE_CLAIM, self.delete_claim)

    # -- reads ----------------------------------------------------------------------------------------

    async def list(self, context: CallContext, request: calls.Read) -> Answer:
        """List volumes by namespace and ID. Flags: node_id, node_pool. `prefix` matches IDs."""
        options, flags = request.options, request.flags
        visible = visible_to(context, options)

        def read(snapshot: Snapshot) -> Listing[HostVolume]:
            volumes = visible.select(
                lambda namespace: snapshot.host_volumes(namespace, options.prefix)
            )
            return Listing(
                volumes.where(
                    lambda v: (
                        flags.get("node_id") in (None, "", v.node_id)
                        and flags.get("node_pool") in (None, "", v.node_pool)
                    )
                ),
                options,
                token=lambda v: (v.namespace, v.id),
                row=lambda v: encode(volume_stub(v)),
            )

        return await self._queries.page(
            context, host_volumes.LIST, request, ("host_volumes",), read
        )

    async def get(self, _: CallContext, request: calls.Read) -> Answer:
        """One volume, with the allocations that use it."""
        key = (request.options.namespace, request.id)

        def read(snapshot: Snapshot) -> Found:
            volume = snapshot.host_volume(*key)
            if volume is None:
                return Found(index=snapshot.table_index("host_volumes"), missing="volume not found")
            users = [
                alloc_stub(alloc)
                for alloc in snapshot.allocs_by_node(volume.node_id)
                if alloc.namespace == volume.namespace
                and alloc.client_status not in CLIENT_TERMINAL
                and uses(alloc, volume)
            ]
            node = snapshot.node(volume.node_id)
            result = msgspec.structs.replace(
                volume,
                allocations=users or None,
                used_bytes=used_bytes(node, volume.id),
                size_enforcement=enforcement(node, volume.id),
                cluster_backup_interval=interval_for(snapshot, volume),
            )
            return Found(index=volume.modify_index, value=result)

        return await self._queries.answer(request.options, [("table", "host_volumes", key)], read)

    async def claims(self, context: CallContext, request: calls.Read) -> Answer:
        """Claims by ID; flags: job_id, task_group, volume_name."""
        options, flags = request.options, request.flags
        visible = visible_to(context, options)
        job_id, group, name = (
            flags.get(word, "") for word in ("job_id", "task_group", "volume_name")
        )

        def read(snapshot: Snapshot) -> Listing[TaskGroupHostVolumeClaim]:
            claims = visible.filter(snapshot.volume_claims()).where(
                lambda c: (
                    c.id.startswith(options.prefix)
                    and job_id in ("", c.job_id)
                    and group in ("", c.task_group_name)
                    and name in ("", c.volume_name)
                )
            )
            return Listing(claims, options, token=lambda c: c.id, row=encode)

        return await self._queries.page(
            context, host_volumes.LIST_CLAIMS, request, ("task_group_host_volume_claims",), read
        )

    # -- writes ---------------------------------------------------------------------------------------

    async def create(self, context: CallContext, request: calls.HostVolumeWrite) -> Answer:
        """Create a volume on a suitable node. Given an existing volume's ID, have its plugin update
        it.
        """
        return await self._provision(
            context,
            request,
            partial(create_on_node, self._router),
            registering=False,
        )

    async def register(self, context: CallContext, request: calls.HostVolumeWrite) -> Answer:
        """Register a volume that an operator created on its node."""
        return await self._provision(context, request, self._register_on_node, registering=True)

    async def delete(self, _: CallContext, request: calls.Write) -> Answer:
        """Delete a volume from its node, then deregister it. The `force` flag deregisters it even
        if the node is unreachable. With `set_aside`, the node keeps a `mkdir` volume's data for a day.
        """
        core, namespace = self._core, request.options.namespace
        volume = core.snapshot().host_volume(namespace, request.id)
        if volume is None:
            raise NotFoundError("volume not found")
        if truth(request.flags, "force"):
            await abandon_unreplaced(core, users_of(core.snapshot(), volume))
        else:
            check_idle(volume)
        users = users_of(core.snapshot(), volume)
        if users:
            raise in_use(volume, users)
        # No plan can use the volume from here on. One applied in the meantime shows up as a user.
        await self._write(msgspec.structs.replace(volume, state=UNAVAILABLE, deleting=True))
        users = users_of(core.snapshot(), volume)
        if users:
            await self._write(volume)
            raise in_use(volume, users)
        keeps_data = truth(request.flags, "set_aside") and volume.plugin_id == "mkdir"
        try:
            await (self._set_aside(volume) if keeps_data else delete_on_node(self._router, volume))
        except NomadError as error:
            if not truth(request.flags, "force"):
                if not isinstance(error, IndefiniteError):
                    await self._write(msgspec.structs.replace(volume, deleting=False))
                raise _reword_error(
                    error,
                    f"failed to delete volume {volume.id} on node {volume.node_id}: "
                    f"{error.message}. If the node is permanently gone, force the deletion",
                ) from error
            log.warning(
                "volume deregistered; its data may remain on the node",
                volume_id=volume.id,
                node_id=volume.node_id,
                error=error.message,
            )
        try:
            applied = await core.propose(
                commands.HostVolumeDelete(namespace=namespace, ids=[volume.id])
            )
        except NomadError as error:
            raise IndefiniteError(
                f"volume {volume.id} was deleted from its node, but the servers failed to "
                f"deregister it: {error.message}. Delete it again",
                status=error.status,
            ) from error
        extra = {"SetAside": True} if keeps_data else {}
        return written({"Index": applied.index, **extra}, applied.index)

    async def _set_aside(self, volume: HostVolume) -> None:
        now_ns = self._core.clock.now_ns()
        request = VolumeCopyRequest(
            node_id=volume.node_id, id=volume.id, action="set-aside", reason="deleted", time=now_ns
        )
        await self._router.call(client.VOLUME_COPY, request, timeout_s=NODE_TIMEOUT_S)

    async def delete_claim(self, _: CallContext, request: calls.Write) -> Answer:
        """Delete a claim."""
        applied = await self._core.propose(
            commands.VolumeClaimDelete(claim_id=request.id), request_id=request.options.request_id
        )
        return written({"Index": applied.index}, applied.index)

    # -- helpers --

    async def _provision(
        self,
        context: CallContext,
        request: calls.HostVolumeWrite,
        call_node: Callable[[HostVolume], Awaitable[HostVolume]],
        *,
        registering: bool,
    ) -> Answer:
        """Record the volume, call its node, then record the result."""
        volume, tried = _requested_volume(request), False
        check(volume, registering=registering)
        before = self._known(volume)
        if before and "backup" in request.keep:
            volume = msgspec.structs.replace(volume, backup=before.backup)
        check_backup_policy(self._core.snapshot(), volume, before)
        warning = "" if before or registering else _duplicate_warning(self._core.snapshot(), volume)
        if not (before or registering or volume.replication):
            volume = with_default_replication(self._core.snapshot(), volume)
        policy = volume.replication
        if policy is None or (before and before.replication == policy):
            policy = None
        else:
            check_replication(volume, policy)
            if policy.failover_max_age:
                warning = f"{warning}\n{FAILOVER_COST}".strip()
        if before is None:
            if not registering:
                # The node reports the actual capacity.
                volume = msgspec.structs.replace(volume, capacity_bytes=0)
            volume, tried = await self._begin(volume, request, needs_plugin=not registering)
            if volume.state != PENDING:
                # An earlier attempt of this request already did it.
                return self._response(volume, volume.modify_index)
        else:
            check_change(before, volume)
            check_idle(before)
            volume = _changed(before, volume, registering=registering)
            _check_unused(self._core.snapshot(), before, volume)
            _check_growth(self._core.snapshot(), before, volume, registering=registering)
            if policy:
                require((CHANGE_REPLICATION,), context.principal.rights, volume.namespace)
            if volume.backup != before.backup:
                advice = lone_schedule_warning(self._core.snapshot(), volume)
                warning = f"{warning}\n{advice}".strip()
        try:
            provisioned = await call_node(volume)
        except NomadError as error:
            raise await self._roll_back(volume, error, new=before is None, tried=tried) from error
        if before and policy:
            await self._core.propose(policy_change(self._core.snapshot(), before, policy))
        return await self._complete(provisioned, warning)

    async def _register_on_node(self, volume: HostVolume) -> HostVolume:
        await self._router.call(
            client.REGISTER_VOLUME,
            calls.ClientHostVolumeRegisterRequest(
                id=volume.id,
                name=volume.name,
                may_share_name=True,
                node_id=volume.node_id,
                host_path=volume.host_path,
                namespace=volume.namespace,
                capacity_bytes=volume.capacity_bytes,
                parameters=volume.parameters or {},
            ),
            timeout_s=NODE_TIMEOUT_S,
        )
        return volume

    def _known(self, volume: HostVolume) -> HostVolume | None:
        """Return the volume with the requested ID. Raises InvalidRequestError if it is missing,
        because servers assign IDs.
        """
        if not volume.id:
            return None
        before = self._core.snapshot().host_volume(volume.namespace, volume.id)
        if before is None:
            raise InvalidRequestError(
                f'volume {volume.id} not found in namespace "{volume.namespace}"; omit the ID to '
                "create a new volume"
            )
        return before

    async def _begin(
        self, volume: HostVolume, request: calls.HostVolumeWrite, *, needs_plugin: bool
    ) -> tuple[HostVolume, bool]:
        """Select a node for a new volume and record it. A retried request gets the original volume
        and True.
        """
        core, request_id = self._core, request.options.request_id
        volume_id = _id_of(request_id) if request_id else core.entropy.uuid()
        known = core.snapshot().host_volume(volume.namespace, volume_id)
        if known is not None:
            return known, True
        node = place(core.snapshot(), volume, needs_plugin=needs_plugin)
        volume = msgspec.structs.replace(
            volume, id=volume_id, node_id=node.id, node_pool=node.node_pool, state=PENDING
        )
        applied = await core.propose(
            commands.HostVolumeUpsert(volumes=[volume]), request_id=request_id
        )
        await core.raft.wait_applied(applied.index, timeout_s=5)
        known = core.snapshot().host_volume(volume.namespace, volume_id)
        if known is None:
            raise InvalidRequestError(
                "the volume from an earlier attempt of this request was rolled back; send a new "
                "request"
            )
        return known, False

    async def _roll_back(
        self, volume: HostVolume, error: NomadError, *, new: bool, tried: bool
    ) -> NomadError:
        """Roll back the record of a volume that the node failed to create, and return the error to
        report.

        `tried` means that the node was called before, so the volume may exist regardless of
        this response.
        """
        text = f'failed to create volume "{volume.name}" on node {volume.node_id}: {error.message}'
        if not new:
            return _reword_error(error, f"{text}. The volume is unchanged")
        if tried or isinstance(error, IndefiniteError):
            # If it were deregistered now but created after all, it would be orphaned on the node.
            return IndefiniteError(
                f'cannot confirm that volume "{volume.name}" was created on node '
                f"{volume.node_id}: {error.message}. It will become ready once the node has it; "
                f"if it stays pending, delete volume {volume.id}",
                status=error.status,
            )
        try:
            await self._core.propose(
                commands.HostVolumeDelete(namespace=volume.namespace, ids=[volume.id])
            )
        except NomadError as left:
            text += f". It is still registered ({left.message}); delete volume {volume.id}"
        return _reword_error(error, text)

    async def _complete(self, volume: HostVolume, warning: str) -> Answer:
        try:
            applied = await self._core.propose(
                commands.HostVolumeUpsert(
                    volumes=[msgspec.structs.replace(volume, state=READY, deleting=False)]
                )
            )
        except NomadError as error:
            # The failed write is definite, but the volume exists regardless.
            raise IndefiniteError(
                f'volume "{volume.name}" was created on node {volume.node_id}, but the servers '
                f"failed to record it: {error.message}. It will become ready once the node "
                f"reports it; check volume {volume.id}",
                status=error.status,
            ) from error
        await self._core.raft.wait_applied(applied.index, timeout_s=5)
        stored = self._core.snapshot().host_volume(volume.namespace, volume.id)
        return self._response(stored or volume, applied.index, warning)

    async def _write(self, volume: HostVolume) -> None:
        applied = await self._core.propose(commands.HostVolumeUpsert(volumes=[volume]))
        await self._core.raft.wait_applied(applied.index, timeout_s=5)

    def _response(self, volume: HostVolume, index: int, warning: str = "") -> Answer:
        return written(HostVolumeWritten(volume=volume, warnings=warning, index=index), index)


async def create_on_node(router: Router, volume: HostVolume, arrival_time: int = 0) -> HostVolume:
    """Create or update a volume on its node, and return it with its path and size."""
    reply: calls.ClientHostVolumeCreateReply = await router.call(
        client.CREATE_VOLUME,
        calls.ClientHostVolumeCreateRequest(
            id=volume.id,
            name=volume.name,
            may_share_name=True,
            node_id=volume.node_id,
            plugin_id=volume.plugin_id,
            namespace=volume.namespace,
            requested_capacity_min_bytes=volume.requested_capacity_min_bytes,
            requested_capacity_max_bytes=volume.requested_capacity_max_bytes,
            parameters=volume.parameters or {},
            arrival_time=arrival_time,
        ),
        timeout_s=NODE_TIMEOUT_S,
    )
    return msgspec.structs.replace(
        volume, host_path=reply.host_path, capacity_bytes=reply.capacity_bytes
    )


async def delete_on_node(router: Router, volume: HostVolume, arrival_time: int = 0) -> None:
    """Delete a volume and its data from its node."""
    await router.call(
        client.DELETE_VOLUME,
        calls.ClientHostVolumeDeleteRequest(
            id=volume.id,
            name=volume.name,
            node_id=volume.node_id,
            plugin_id=volume.plugin_id,
            namespace=volume.namespace,
            host_path=volume.host_path,
            parameters=volume.parameters or {},
            arrival_time=arrival_time,
        ),
        timeout_s=NODE_TIMEOUT_S,
    )


def volume_stub(volume: HostVolume) -> HostVolumeStub:
    """A row of /v1/volumes?type=host."""
    return HostVolumeStub(
        namespace=volume.namespace,
        id=volume.id,
        name=volume.name,
        plugin_id=volume.plugin_id,
        node_pool=volume.node_pool,
        node_id=volume.node_id,
        capacity_bytes=volume.capacity_bytes,
        state=volume.state,
        create_index=volume.create_index,
        create_time=volume.create_time,
        modify_index=volume.modify_index,
        modify_time=volume.modify_time,
    )


def _requested_volume(request: calls.HostVolumeWrite) -> HostVolume:
    """Return the requested volume without server-assigned fields."""
    return msgspec.structs.replace(
        request.volume,
        namespace=request.options.namespace,
        state="",
        allocations=None,
        deleting=False,
        operation=None,
        last_failover=None,
        backup_warning="",
        restored_backup_id="",
        restore_incomplete=False,
        size_enforcement="",
        **dict.fromkeys(_NOT_WANTED, 0),
    )


def _changed(before: HostVolume, requested: HostVolume, *, registering: bool) -> HostVolume:
    """Return an existing volume with the requested changes to its mutable fields."""
    path, capacity = (requested.host_path, requested.capacity_bytes) if registering else ("", 0)
    return msgspec.structs.replace(
        before,
        constraints=requested.constraints,
        requested_capacity_min_bytes=requested.requested_capacity_min_bytes,
        requested_capacity_max_bytes=requested.requested_capacity_max_bytes,
        requested_capabilities=requested.requested_capabilities,
        parameters=requested.parameters,
        backup=requested.backup,
        host_path=path or before.host_path,
        capacity_bytes=capacity or before.capacity_bytes,
    )


def _check_unused(snapshot: Snapshot, before: HostVolume, changed: HostVolume) -> None:
    """Raise ConflictError if anything but the capacity or backup policy of a volume in use changes."""
    fields = [
        name.removeprefix("requested_")
        for name in ("requested_capabilities", "constraints", "parameters", "host_path")
        if (getattr(before, name) or None) != (getattr(changed, name) or None)
    ]
    if fields and (users := users_of(snapshot, before)):
        raise ConflictError(
            f"volume {before.id} is in use by allocations: {', '.join(sorted(users))}. "
            f"To change its {' and '.join(fields)}, stop their job first. To keep them, copy them "
            "from `nomadpy volume status` into the specification",
            status=400,
        )


def _duplicate_warning(snapshot: Snapshot, volume: HostVolume) -> str:
    """A second volume with the name is often meant as an update of the first."""
    for other in snapshot.host_volumes(volume.namespace):
        if other.name == volume.name and users_of(snapshot, other):
            return (
                f'a job already uses another volume named "{volume.name}", and this one is '
                "separate. If you meant to update that volume, delete this one "
                f"and specify the ID {other.id}"
            )
    return ""


def _check_growth(
    snapshot: Snapshot, before: HostVolume, changed: HostVolume, *, registering: bool
) -> None:
    """Raise InvalidRequestError if the volume's possible growth would exceed the quota."""
    # Until its node responds, a volume being updated may grow to the requested size.
    desired = changed if registering else msgspec.structs.replace(changed, capacity_bytes=0)
    if size_of(desired) > size_of(before):
        check_quota(snapshot, desired, present=size_of(before))


def _id_of(request_id: str) -> str:
    """Derive a volume ID that is the same for every retry of a request."""
    digest = hashlib.blake2b(f"host volume {request_id}".encode(), digest_size=16).digest()
    return str(uuid.UUID(bytes=digest))


def _reword_error(error: NomadError, text: str) -> NomadError:
    """Reword a node's error, preserving whether it is definite or indefinite."""
    if isinstance(error, IndefiniteError):
        return IndefiniteError(text, status=error.status)
    return InvalidRequestError(text, status=error.status if error.status >= 500 else 400)
