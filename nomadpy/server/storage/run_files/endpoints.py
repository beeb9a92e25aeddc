"""RunFile.*: give new blobs a second copy and record them, and tell clients where inputs are."""

import asyncio
from collections.abc import Sequence

from msgspec.structs import replace

from nomadpy.feature_state.run_blobs import RunBlobsStore
from nomadpy.jobspec.children import DISPATCH
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import client_terminal
from nomadpy.models.calls.images import SyncResult
from nomadpy.models.calls.runs import AllocBlobs, NodeBlobs
from nomadpy.models.images import DIGEST, Blob
from nomadpy.models.jobs.run_files import (
    MAX_BYTES,
    MAX_FILES,
    RunFile,
)
from nomadpy.models.jobs.workers import runs_workers
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import run_files
from nomadpy.runtime.errors import InvalidRequestError, NomadError, NotFoundError
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.storage.run_files import decide
from nomadpy.state.schema import RUNS
from nomadpy.state.tables.run_files import check_quota

SYNC_TIMEOUT_S = 30.0
_NODE_CHECK_S = 1.0
AVOID_S = 60.0
"""How long a node is the last choice after a copy to it has failed."""


class RunFiles:
    """RPC handlers. Storing is repeated until its result is neither busy nor missing anything."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        self._router = services.router
        self._failed_s: dict[str, float] = {}
        services.router.register(run_files.LOCATE, self.locate)
        services.router.register(run_files.STORE_INPUTS, self.store_inputs)
        services.router.register(run_files.STORE_OUTPUTS, self.store_outputs)

    async def locate(self, _: CallContext, request: AllocBlobs) -> NodeBlobs:
        """Return the sources of an allocation's inputs."""
        alloc = await self._live_alloc(request)
        snapshot = self._core.snapshot()
        files: Sequence[RunFile] = (alloc.job.run_inputs if alloc.job else None) or ()
        if request.run_id:
            row = snapshot.rows(RUNS).get(request.run_id)
            if row is None or row.warm is None or row.warm.worker != alloc.id:
                raise NotFoundError("the run is no longer assigned to this worker")
            files = row.run.inputs
        blobs = [Blob(digest=file.digest, size=file.size) for file in files if file.size]
        peers = {}
        for blob in blobs:
            nodes = decide.sources(snapshot, decide.holders(snapshot, alloc.namespace, blob.digest))
            peers[blob.digest] = [node for node in nodes if node != request.node_id]
        return NodeBlobs(
            node_id=request.node_id, namespace=alloc.namespace, blobs=blobs, peers=peers
        )

    async def store_inputs(self, _: CallContext, request: NodeBlobs) -> SyncResult:
        """Store blobs that a node has received from a server."""
        return await self._store(request, "", is_stdout=False)

    async def store_outputs(self, _: CallContext, request: AllocBlobs) -> SyncResult:
        """Store blobs that one of the node's allocations has written."""
        alloc = await self._live_alloc(request)
        source = NodeBlobs(
            node_id=request.node_id,
            namespace=alloc.namespace,
            blobs=request.blobs,
            job_id=_named_job(alloc),
        )
        # A worker outlives its runs, and reports each result as soon as its files are stored.
        alloc_id = "" if runs_workers(alloc.job) else alloc.id
        return await self._store(source, alloc_id, is_stdout=request.is_stdout)

    async def _live_alloc(self, request: AllocBlobs) -> Allocation:
        await self._queries.consistent()
        snapshot = self._core.snapshot()
        known_node(snapshot, request.node_id, request.secret_id)
        alloc = snapshot.alloc(request.alloc_id)
        if alloc is None or alloc.node_id != request.node_id or client_terminal(alloc):
            raise NotFoundError(f"allocation {request.alloc_id[:36]} is not running on this node")
        return alloc

    async def _store(self, source: NodeBlobs, alloc_id: str, *, is_stdout: bool) -> SyncResult:
        core = self._core
        limit_bytes = core.settings.run_files_limit_mb << 20
        _check_blobs(source.blobs)
        owner = self._owner(source.job_id)
        check_quota(
            core.snapshot(),
            source.namespace,
            source.blobs,
            limit_bytes,
            is_stdout=is_stdout,
            owner=owner,
        )
        # Syncing the source shows that it has the blobs, and keeps them there during a long copy.
        syncs = [source]
        if target := self._target(source):
            peers = {blob.digest: [source.node_id] for blob in source.blobs}
            syncs.append(replace(source, node_id=target, peers=peers))
        for sync in syncs:
            result = await self._sync(sync)
            if result.busy or result.missing:
                return result
        await core.propose(
            RunBlobsStore(
                namespace=source.namespace,
                blobs=source.blobs,
                nodes=[sync.node_id for sync in syncs],
                limit_bytes=limit_bytes,
                alloc_id=alloc_id,
                is_stdout=is_stdout,
                owner=owner,
            )
        )
        return SyncResult()

    def _owner(self, job_id: str) -> str:
        """Return the job whose share of the quota a job's files count toward."""
        # A dispatched job can be periodic. With a share for each, a caller could get any number of shares.
        return job_id.partition(DISPATCH)[0] or job_id

    def _target(self, source: NodeBlobs) -> str:
        """Return the node for the second copy, or "" if there is no other."""
        snapshot = self._core.snapshot()
        oldest_s = self._core.clock.monotonic() - AVOID_S
        self._failed_s = {node: at_s for node, at_s in self._failed_s.items() if at_s > oldest_s}
        digest = max(source.blobs, key=lambda blob: blob.size).digest
        holders = decide.holders(snapshot, source.namespace, digest)
        targets = decide.targets(snapshot, source.namespace, digest, preferred=holders)
        others = [node for node in targets if node != source.node_id]
        return min(others, key=lambda node: self._failed_s.get(node, oldest_s), default="")

    async def _sync(self, request: NodeBlobs) -> SyncResult:
        result = await self._sync_unless_down(request)
        if not result.missing:
            return result
        self._failed_s[request.node_id] = self._core.clock.monotonic()
        cause = result.problem or "the files are gone"
        return replace(result, problem=f"node {request.node_id[:8]} could not keep a copy: {cause}")

    async def _sync_unless_down(self, request: NodeBlobs) -> SyncResult:
        """Give up once the node is down, because a frozen one keeps its connection open."""
        async with asyncio.TaskGroup() as group:
            call = group.create_task(self._call_sync(request), name="sync run files")
            while True:
                await asyncio.wait([call], timeout=_NODE_CHECK_S)
                if call.done():
                    return call.result()
                node = self._core.snapshot().node(request.node_id)
                if node is None or node.status in ("down", "disconnected"):
                    call.cancel()
                    return _not_synced(request, "it is down")

    async def _call_sync(self, request: NodeBlobs) -> SyncResult:
        try:
            return await self._router.call(run_files.SYNC, request, timeout_s=SYNC_TIMEOUT_S)
        except NomadError as error:
            return _not_synced(request, error.message)


def _not_synced(request: NodeBlobs, problem: str) -> SyncResult:
    return SyncResult(missing=[blob.digest for blob in request.blobs], problem=problem)


def _named_job(alloc: Allocation) -> str:
    """Return the job on whose behalf an allocation runs."""
    return (alloc.job.parent_id if alloc.job else "") or alloc.job_id


def _check_blobs(blobs: list[Blob]) -> None:
    are_valid = all(DIGEST.fullmatch(blob.digest) and 0 < blob.size <= MAX_BYTES for blob in blobs)
    if not are_valid or not 0 < len(blobs) <= MAX_FILES:
        raise InvalidRequestError(f"expected 1 to {MAX_FILES} blobs with valid digests and sizes")
