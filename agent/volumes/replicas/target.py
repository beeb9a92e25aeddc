"""Serve the requests about the replicas that a node stores. Workers do everything that touches their files."""

import asyncio
import contextlib
import hmac
import uuid
from collections.abc import Callable

import msgspec
from msgspec.structs import replace

from nomadpy.agent.volumes.capture.errors import CopyError
from nomadpy.agent.volumes.capture.node import Captures, checked_path
from nomadpy.agent.volumes.capture.process import start_worker
from nomadpy.agent.volumes.host_volume_plugins import MKDIR
from nomadpy.agent.volumes.host_volumes import HostVolumes, VolumeInUseError
from nomadpy.agent.volumes.replicas import actions, receiver
from nomadpy.agent.volumes.replicas.index import Generation, Index, Replica, Volume
from nomadpy.agent.volumes.replicas.link import Link, ReplicaError, cancel
from nomadpy.models.calls.volume_replicas import (
    ReplicaReply,
    ReplicaRequest,
    ReplicaStream,
    ReplicaTransfer,
)
from nomadpy.models.nodes.volume_backup import VolumeCopy
from nomadpy.models.nodes.volume_replica import HELD_ATTRIBUTE, USED_MB_ATTRIBUTE, ReplicaGeneration
from nomadpy.rpc.caller import Stream
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError

log = logs.get(__name__)

REPLY_WAIT_S = 15.0


class _Reception(msgspec.Struct, frozen=True):
    """A receiving worker. It goes on to clean up after `outcome` is set."""

    transfer: ReplicaTransfer
    task: asyncio.Task[None]
    outcome: asyncio.Future[CopyError | None]


class Target:
    """At most one transfer or action per volume. publish: called with the node's attributes."""

    def __init__(
        self,
        group: asyncio.TaskGroup,
        volumes: HostVolumes,
        captures: Captures,
        index: Index,
        publish: Callable[[dict[str, str]], None],
    ) -> None:
        self._group = group
        self._volumes = volumes
        self._captures = captures
        self._index = index
        self._publish = publish
        self._expected: dict[str, ReplicaTransfer] = {}
        self._receptions: list[_Reception] = []
        self._actions: dict[str, tuple[ReplicaRequest, asyncio.Task[str]]] = {}
        self._starting = asyncio.Lock()
        self._reporting = asyncio.Lock()
        self._reported_mb = 0
        volumes.on_release.append(self._cancel_action)

    async def report(self) -> None:
        """Publish what is stored. Each report is a Raft write, so size changes below 5% are skipped."""
        try:
            async with self._reporting:
                held = await asyncio.to_thread(self._index.held)
        except (CopyError, OSError) as error:
            log.error("failed to list volume replicas", error=str(error))
            return
        used_mb = sum(held.values()) >> 20
        if abs(used_mb - self._reported_mb) > self._reported_mb / 20:
            self._reported_mb = used_mb
        attributes = {HELD_ATTRIBUTE: " ".join(held), USED_MB_ATTRIBUTE: str(self._reported_mb)}
        self._publish(attributes if held else {})

    # -- transfers ---------------------------------------------------------------------------------

    async def expect(self, request: ReplicaTransfer) -> None:
        """ClientHostVolume.ExpectReplica. Raises ReplicaError."""
        ids = {volume.id for volume in request.volumes}
        async with self._starting:
            if request.cancel:
                await self._end_transfers(lambda other: other.id == request.id, cleanups=False)
                return
            try:
                await asyncio.to_thread(self._index.fence, _volumes_of(request))
            except (CopyError, OSError) as error:
                raise ReplicaError(str(error)) from error
            await self._end_transfers(
                lambda other: other.id != request.id and any(v.id in ids for v in other.volumes),
                cleanups=request.urgent,
            )
            self._expected[request.id] = request

    async def receive(self, request: ReplicaStream, stream: Stream) -> None:
        """ClientHostVolume.ReceiveReplica. Any agent can call it, so only the leader's secret grants access."""
        with contextlib.closing(Link()) as link:
            async with self._starting:
                transfer = self._expected.get(request.id)
                secret = transfer.secret.encode() if transfer else b""
                if not (
                    transfer and secret and hmac.compare_digest(secret, request.secret.encode())
                ):
                    raise ReplicaError(
                        "the replica's node does not expect this transfer", status=403
                    )
                await cancel(*(r.task for r in self._receptions if r.transfer.id == request.id))
                outcome = asyncio.get_running_loop().create_future()
                task = self._group.create_task(
                    self._run_receiver(transfer, link, outcome), name=f"receive {request.id}"
                )
                self._receptions.append(reception := _Reception(transfer, task, outcome))
                task.add_done_callback(lambda _: self._receptions.remove(reception))
            async with link.connected(self._group, stream) as upload:
                await asyncio.wait([task, outcome], return_when=asyncio.FIRST_COMPLETED)
                error = (
                    outcome.result() if outcome.done() else CopyError("the transfer was canceled")
                )
                if error is not None:
                    raise ReplicaError(f"on the replica's node: {error}", problem=error.problem)
                await asyncio.wait([upload])

    async def _run_receiver(
        self, transfer: ReplicaTransfer, link: Link, outcome: asyncio.Future[CopyError | None]
    ) -> None:
        try:
            with link.far.dup() as connection:
                job = receiver.Job(
                    id=transfer.id,
                    store=str(self._index.directory),
                    volumes=_volumes_of(transfer),
                    fd=connection.fileno(),
                    warm_up=transfer.warm_up,
                    is_final=transfer.unused,
                )
                async with start_worker(receiver.__name__, job, [job.fd]) as worker:
                    await worker.result(bool)
                    self._expected.pop(transfer.id, None)
                    outcome.set_result(None)
                    await self.report()
                    await worker.result(bool)
        except (CopyError, OSError) as error:
            log.warning("failed to store volume replica", transfer=transfer.id, error=str(error))
            if not outcome.done():
                outcome.set_result(CopyError.of(error))
        finally:
            await self.report()

    async def _end_transfers(
        self, matches: Callable[[ReplicaTransfer], bool], *, cleanups: bool = True
    ) -> None:
        self._expected = {key: each for key, each in self._expected.items() if not matches(each)}
        receptions = [each for each in self._receptions if matches(each.transfer)]
        await cancel(*(each.task for each in receptions if cleanups or not each.outcome.done()))

    # -- actions -----------------------------------------------------------------------------------

    async def act(self, request: ReplicaRequest) -> ReplicaReply:
        """ClientHostVolume.Replica. Raises VolumeUnavailableError and VolumeInUseError."""
        volume_id, error = request.volume.id, ""
        try:
            async with self._starting:
                earlier, work = self._actions.get(volume_id, (None, None))
                if earlier != request:
                    work = await self._start(request)
            if work is not None:
                await asyncio.wait([work], timeout=REPLY_WAIT_S)
                if not work.done():
                    return ReplicaReply()
                if self._actions.get(volume_id) == (request, work):
                    del self._actions[volume_id]
                error = "another request took over" if work.cancelled() else work.result()
            replica = await asyncio.to_thread(self._index.get, volume_id)
        except (CopyError, OSError) as cause:
            return ReplicaReply(done=True, error=str(cause))
        generations = msgspec.convert(
            replica.generations(), list[ReplicaGeneration], from_attributes=True
        )
        return ReplicaReply(
            done=True, error=error, generations=generations, epoch=replica.volume.epoch
        )

    async def _start(self, request: ReplicaRequest) -> asyncio.Task[str] | None:
        action = request.action
        volume = msgspec.convert(request.volume, Volume, from_attributes=True)
        if action in ("promote", "demote") and request.generation is None:
            raise CopyError(f"the request to {action} names no generation")
        if action in ("fence", "promote", "demote"):
            await asyncio.to_thread(self._index.fence, [volume])
            await self._end_transfers(
                lambda other: any(
                    v.id == volume.id and v.epoch < volume.epoch for v in other.volumes
                )
            )
        replica = await asyncio.to_thread(self._index.get, volume.id)
        is_stale = volume.epoch < replica.volume.epoch
        if action in ("list", "fence") or (action == "delete" and is_stale):
            return None
        if not (action == "withdraw" and is_stale):
            await self._cancel_action(volume.id)
            replica = await asyncio.to_thread(self._index.get, volume.id)
        is_gone = action in ("withdraw", "demote") and not self._volumes.has(volume.id)
        if is_gone or _is_done(request, replica):
            return None
        await self._end_transfers(lambda other: any(v.id == volume.id for v in other.volumes))
        if action not in ("delete", "set-aside") and (
            users := self._captures.users(self._volumes.available(volume.id))
        ):
            raise VolumeInUseError(f"allocation {users[0].alloc.id} is using the volume")
        job = actions.Job(
            action=action,
            store=str(self._index.directory),
            volume=volume,
            generation=msgspec.convert(request.generation, Generation | None, from_attributes=True),
        )
        work = self._group.create_task(
            self._work(job, request.node_id), name=f"{action} {volume.id}"
        )
        self._actions[volume.id] = (request, work)
        return work

    async def _cancel_action(self, volume_id: str) -> None:
        if (entry := self._actions.get(volume_id)) is not None:
            await cancel(entry[1])
            if self._actions.get(volume_id) is entry:
                del self._actions[volume_id]

    async def _work(self, job: actions.Job, node_id: str) -> str:
        try:
            if job.action == "set-aside":
                await self._set_aside(job, node_id)
            elif job.action == "delete":
                await _perform(job)
            else:
                await self._exchange(job)
        except (CopyError, NomadError, OSError) as error:
            log.error(
                "replica action failed", action=job.action, id=job.volume.id, error=str(error)
            )
            return str(error)
        finally:
            await self.report()
        log.info("replica action finished", action=job.action, id=job.volume.id)
        return ""

    async def _exchange(self, job: actions.Job) -> None:
        record = self._volumes.available(job.volume.id)
        job = replace(
            job,
            path=str(await asyncio.to_thread(checked_path, record.path)),
            may_link=record.plugin_id == MKDIR,
            arrival_time=record.arrival_time,
        )
        async with self._volumes.without_size_limit(record):
            await _perform(job)

    async def _set_aside(self, job: actions.Job, node_id: str) -> None:
        replica = await asyncio.to_thread(self._index.get, job.volume.id)
        # The servers send no name for a volume that they do not know.
        reason = "replaced" if job.volume.name else "unregistered"
        volume = replica.volume
        job = replace(job, volume=volume, may_link=True)
        if generations := replica.generations():
            newest = generations[-1]
            copy_id = str(uuid.uuid5(uuid.NAMESPACE_OID, f"{node_id}/{volume.id}/{newest.id}"))
            path = str(self._index.directory.with_name(copy_id))
            copy = VolumeCopy(
                id=copy_id,
                volume_id=volume.id,
                name=volume.name,
                namespace=volume.namespace,
                plugin_id=MKDIR,
                reason=reason,
                time=newest.time,
                host_path=path,
            )
            export = replace(job, action="export", generation=newest, path=path)
            await self._volumes.add_copy(copy, lambda: _perform(export))
        await _perform(replace(job, action="delete"))


def _is_done(request: ReplicaRequest, replica: Replica) -> bool:
    """Whether a withdrawal or demotion has nothing left to do."""
    if request.action == "withdraw":
        return replica.promotion is None or replica.promotion.epoch != request.volume.epoch
    if request.action == "demote" and request.generation and replica.newest:
        return replica.newest.id == request.generation.id or (
            replica.newest.epoch >= request.volume.epoch > request.generation.epoch
        )
    return False


def _volumes_of(transfer: ReplicaTransfer) -> list[Volume]:
    return msgspec.convert(transfer.volumes, list[Volume], from_attributes=True)


async def _perform(job: actions.Job) -> None:
    async with start_worker(actions.__name__, job) as worker:
        await worker.result(bool)
