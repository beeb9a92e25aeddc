"""Move run files between this node's blob store and the cluster."""

import asyncio
from collections.abc import Awaitable, Callable

import msgspec

from nomadpy.agent.images.node import NodeImages
from nomadpy.agent.rpc_registry import Registry
from nomadpy.models.calls.images import SyncResult
from nomadpy.models.calls.runs import END_OF_FILE, AllocBlobs, NodeBlobs
from nomadpy.models.images import Blob
from nomadpy.rpc.caller import Caller, Stream
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import run_files
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import doubled
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import (
    ConflictError,
    InvalidRequestError,
    NomadError,
    NotFoundError,
    UnsupportedError,
)

log = logs.get(__name__)

LOCATE_TIMEOUT_S = 15.0
STORE_TIMEOUT_S = 100.0
PATIENCE_S = 120.0
"""How long other nodes can fail before a transfer does. It covers a reboot, or the detection of a lost node."""
STDOUT_PATIENCE_S = 15.0
MAX_RETRY_S = 5.0


class RunFileStore:
    """Serves the servers' transfers, and performs those of this node's allocations."""

    def __init__(
        self,
        caller: Caller,
        images: NodeImages,
        clock: Clock,
        credentials: Callable[[], tuple[str, str]],
    ) -> None:
        """credentials: returns the node's ID and secret."""
        self.images = images
        self._caller = caller
        self._clock = clock
        self._credentials = credentials

    def serve(self, registry: Registry) -> None:
        """Register this node's methods."""
        registry.register(run_files.SYNC, lambda _, request: self._sync(request))
        registry.register_stream(run_files.RECEIVE, self._receive)

    async def fetch_inputs(self, alloc_id: str, run_id: str = "") -> None:
        """Bring the inputs of an allocation, or of a worker's run, into the local store. Raises NomadError."""
        node_id, secret_id = self._credentials()
        request = AllocBlobs(node_id=node_id, secret_id=secret_id, alloc_id=alloc_id, run_id=run_id)

        async def step() -> SyncResult:
            sources = await self._caller.call(run_files.LOCATE, request, timeout_s=LOCATE_TIMEOUT_S)
            return await self._sync(sources)

        await self._repeat(step, PATIENCE_S)

    async def replicate(
        self, namespace: str, alloc_id: str, blobs: list[Blob], *, is_stdout: bool
    ) -> None:
        """Return once the servers have recorded local blobs and their second copy. Raises NomadError."""
        node_id, secret_id = self._credentials()
        request = AllocBlobs(
            node_id=node_id,
            secret_id=secret_id,
            alloc_id=alloc_id,
            blobs=blobs,
            is_stdout=is_stdout,
        )

        async def step() -> SyncResult:
            self.images.blobs.postpone_removal(namespace, blobs)
            return await self._caller.call(
                run_files.STORE_OUTPUTS, request, timeout_s=STORE_TIMEOUT_S
            )

        if blobs:
            await self._repeat(step, STDOUT_PATIENCE_S if is_stdout else PATIENCE_S)

    async def _repeat(self, step: Callable[[], Awaitable[SyncResult]], patience_s: float) -> None:
        """Continue a transfer to its end. An outage of the servers never fails it, since nobody could be told."""
        deadline_s = self._clock.monotonic() + patience_s
        failures = 0
        while True:
            try:
                result = await step()
            except ConflictError, InvalidRequestError, NotFoundError, UnsupportedError:
                raise
            except NomadError as error:
                log.warning("failed to transfer run files; retrying", error=error.message)
                deadline_s = self._clock.monotonic() + patience_s
            else:
                if result.busy:
                    deadline_s = self._clock.monotonic() + patience_s
                    continue
                if not result.missing:
                    return
                if self._clock.monotonic() >= deadline_s:
                    raise ConflictError(result.problem or "no ready node has a copy")
            await asyncio.sleep(doubled(0.25, MAX_RETRY_S, failures))
            failures += 1

    async def _sync(self, request: NodeBlobs) -> SyncResult:
        namespace = request.namespace
        blobs = self.images.blobs
        absent = self.images.absent(namespace, request.blobs)
        if absent and request.peers:
            needed_bytes = sum(blob.size - blobs.offset(namespace, blob) for blob in absent)
            await blobs.require_room_for_run_files(needed_bytes)
        return await self.images.fetch(namespace, absent, request.peers)

    async def _receive(self, _: CallContext, request: NodeBlobs, stream: Stream) -> None:
        await self.images.blobs.require_room_for_run_files(0)
        async with self.images.staging(request.namespace) as staging:
            await stream.send(b"")
            while (chunk := await stream.receive()) is not None:
                if chunk == END_OF_FILE:
                    await stream.send(msgspec.json.encode(staging.end_file()))
                else:
                    await staging.write(chunk)
            await staging.publish()
        await stream.finish()
