"""Run the transfers that the leader requests of a volume's node. After an agent restart, they resume from what the target has."""

import asyncio
import contextlib
from collections import defaultdict
from functools import partial

import msgspec

from nomadpy.agent.state.local_state import VolumeRecord
from nomadpy.agent.volumes.capture.errors import CopyError
from nomadpy.agent.volumes.capture.node import Captures, checked_path
from nomadpy.agent.volumes.capture.process import start_worker
from nomadpy.agent.volumes.conflicts.guard import VolumeGuard
from nomadpy.agent.volumes.host_volumes import HostVolumes, VolumeInUseError
from nomadpy.agent.volumes.replicas import sender
from nomadpy.agent.volumes.replicas.index import Index, Volume
from nomadpy.agent.volumes.replicas.link import Link, RateLimit, cancel
from nomadpy.models.calls.volume_replicas import (
    ReplicaStream,
    ReplicaTransfer,
    ReplicaTransferReply,
)
from nomadpy.models.nodes.volume_conflict import StoredCopy
from nomadpy.models.nodes.volume_replica import Problem, ReplicaGeneration
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import client
from nomadpy.runtime import logs
from nomadpy.runtime.errors import InvalidRequestError, NomadError
from nomadpy.runtime.fair_slots import FairSlots

log = logs.get(__name__)

REPLY_WAIT_S = 15.0
CONCURRENCY = 4
MAX_PAUSE_S = 60.0


class Source:
    """At most one transfer per volume. A new one cancels the previous one, which the leader has abandoned."""

    def __init__(
        self,
        group: asyncio.TaskGroup,
        caller: Caller,
        volumes: HostVolumes,
        captures: Captures,
        index: Index,
        bytes_per_s: int,
        guard: VolumeGuard | None = None,
    ) -> None:
        self._guard = guard
        self._group = group
        self._caller = caller
        self._volumes = volumes
        self._captures = captures
        self._index = index
        self._rate = RateLimit(bytes_per_s)
        self._slots = FairSlots(CONCURRENCY)
        # A first copy can take hours, so one namespace never gets every slot.
        self._shares: dict[str, asyncio.Semaphore] = defaultdict(
            lambda: asyncio.Semaphore(CONCURRENCY - 1)
        )
        self._transfers: dict[str, tuple[str, asyncio.Task[ReplicaTransferReply]]] = {}
        self._starting = asyncio.Lock()
        volumes.on_release.append(self._forget)

    async def send(self, request: ReplicaTransfer) -> ReplicaTransferReply:
        """ClientHostVolume.SendReplica. Raises VolumeUnavailableError and VolumeInUseError."""
        if not request.volumes:
            raise InvalidRequestError("a transfer needs at least one volume")
        async with self._starting:
            work = dict(self._transfers.values()).get(request.id)
            if request.cancel:
                await cancel(*([work] if work else []))
                return ReplicaTransferReply(done=True)
            try:
                work = work or await self._start(request)
            except (CopyError, OSError) as error:
                return ReplicaTransferReply(done=True, error=str(error), problem="other")
        await asyncio.wait([work], timeout=REPLY_WAIT_S)
        if work.cancelled():
            return ReplicaTransferReply(
                done=True, error="the transfer was canceled", problem="other"
            )
        return work.result() if work.done() else ReplicaTransferReply()

    async def _start(self, request: ReplicaTransfer) -> asyncio.Task[ReplicaTransferReply]:
        volumes = msgspec.convert(request.volumes, list[Volume], from_attributes=True)
        await asyncio.to_thread(self._index.fence, volumes)
        for volume in request.volumes:
            await self._forget(volume.id)
        records = [self._volumes.available(volume.id) for volume in request.volumes]
        self._check_unused(request, records)
        work = self._group.create_task(self._work(request, records), name=f"send {request.id}")
        self._transfers.update({record.id: (request.id, work) for record in records})
        return work

    async def _forget(self, volume_id: str) -> None:
        if (entry := self._transfers.get(volume_id)) is not None:
            await cancel(entry[1])
            if self._transfers.get(volume_id) is entry:
                del self._transfers[volume_id]

    def _check_unused(self, request: ReplicaTransfer, records: list[VolumeRecord]) -> None:
        for record in records if request.unused else ():
            if users := self._captures.users(record):
                raise VolumeInUseError(f"allocation {users[0].alloc.id} is still stopping")

    async def _work(
        self, request: ReplicaTransfer, records: list[VolumeRecord]
    ) -> ReplicaTransferReply:
        problem: Problem = "other"
        try:
            async with contextlib.AsyncExitStack() as stack:
                if not request.urgent:
                    await stack.enter_async_context(self._shares[records[0].namespace])
                    await stack.enter_async_context(self._slots.slot(records[0].namespace))
                with contextlib.closing(Link()) as link:
                    result = await self._guarded_transfer(request, records, link)
            self._check_unused(request, records)
        except (CopyError, NomadError, OSError) as error:
            # "space" is about the target, so a full disk here is another kind of problem.
            if isinstance(error, NomadError) and error.details.get("problem") == "space":
                problem = "space"
            elif isinstance(error, CopyError) and error.problem == "pause":
                problem = "pause"
            log.warning("failed to send volume replica", volume_id=records[0].id, error=str(error))
            return ReplicaTransferReply(done=True, error=str(error), problem=problem)
        if any(generation.id == request.id for generation in result.generations.values()):
            log.info(
                "volume replica sent",
                volume_id=records[0].id,
                sent_bytes=link.sent_bytes,
                pause_s=round(result.pause_s, 3),
            )
        generations = msgspec.convert(
            result.generations, dict[str, ReplicaGeneration], from_attributes=True
        )
        return ReplicaTransferReply(
            done=True, generations=generations, sent_bytes=link.sent_bytes, pause_s=result.pause_s
        )

    async def _guarded_transfer(
        self, request: ReplicaTransfer, records: list[VolumeRecord], link: Link
    ) -> sender.Result:
        """Never replace a replica that has writes which the volume lacks."""
        if self._guard is None:
            return await self._transfer(request, records, link)
        async with contextlib.AsyncExitStack() as stack:
            copies = {}
            for record in records:
                guarded = self._guard.copying(record, target_node_id=request.target_node_id)
                copies[record.id] = await stack.enter_async_context(guarded)
            result = await self._transfer(request, records, link)
            for volume_id, made in result.generations.items():
                copies[volume_id].append(StoredCopy(kind="replica", id=made.id, time=made.time))
        return result

    async def _transfer(
        self, request: ReplicaTransfer, records: list[VolumeRecord], link: Link
    ) -> sender.Result:
        paths = {each.id: str(await asyncio.to_thread(checked_path, each.path)) for each in records}
        start = ReplicaStream(node_id=request.target_node_id, id=request.id, secret=request.secret)
        throttle = None if request.urgent else partial(self._rate.take, records[0].namespace)
        async with self._captures.staging() as staging:
            job = sender.Job(
                node_id=request.source_node_id,
                paths=paths,
                staging=str(staging),
                fd=link.far.fileno(),
                pause_limit_s=min(request.pause_limit_s, MAX_PAUSE_S),
                warm_up=request.warm_up,
                unused=request.unused,
            )
            async with (
                start_worker(sender.__name__, job, [job.fd]) as worker,
                self._caller.open(client.RECEIVE_REPLICA, start) as stream,
                link.connected(self._group, stream, throttle),
            ):
                try:
                    return await worker.result(
                        sender.Result, partial(self._captures.pause, records)
                    )
                except CopyError as error:
                    raise link.error or error from None
