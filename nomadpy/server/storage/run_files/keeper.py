"""The leader loop that replaces lost copies of run files, and deletes those that no run refers to."""

import asyncio
from collections import defaultdict
from functools import partial

from nomadpy.feature_state.run_blobs import RunBlobsDelete, RunBlobsMove
from nomadpy.models.calls.runs import NodeBlobs
from nomadpy.models.images import Blob
from nomadpy.rpc.methods import run_files
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.storage.blob_store import COPIES, INTERVAL_S, SYNC_TIMEOUT_S, VERIFY_S
from nomadpy.server.storage.run_files import decide
from nomadpy.server.storage.run_files.decide import Placement
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.schema import RUN_BLOBS

log = logs.get(__name__)

SWEEP_S = 60.0
"""A blob is deleted once two sweeps in a row find it unused, which gives an upload time to become a run."""
BATCH_BLOBS = 200
MAX_TARGETS = 4


class RunFileKeeper(Duty):
    """Idle while the cluster has no run files."""

    name = "run-file-keeper"
    tables = (RUN_BLOBS.name,)

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._caller = services.router
        self._long_work = services.long_work
        self._wake = asyncio.Event()

    def changed(self, changes: ChangeSet) -> None:  # noqa: ARG002
        """See Duty."""
        self._wake.set()

    async def run(self) -> None:
        """See Duty."""
        await self._until_needed()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._sweep_forever(), name="run-file-sweep")
            await self._repair_forever()

    async def _until_needed(self) -> None:
        while not len(self._core.snapshot().rows(RUN_BLOBS)):
            self._wake.clear()
            await self._wake.wait()

    async def _sweep_forever(self) -> None:
        previous: set[tuple[str, str]] = set()
        previous_index = 0
        while True:
            await self._until_needed()
            try:
                index = self._core.snapshot().index
                unused = await self._long_work.do(partial(decide.unused, self._core.snapshot()))
                keys = sorted(unused & previous)
                for start in range(0, len(keys), BATCH_BLOBS):
                    batch = keys[start : start + BATCH_BLOBS]
                    await self._core.propose(
                        RunBlobsDelete(keys=batch, unused_index=previous_index)
                    )
                previous = unused
                previous_index = index
            except NomadError as error:
                log.warning("failed to delete unused run files", error=error.message)
            await asyncio.sleep(SWEEP_S)

    async def _repair_forever(self) -> None:
        verified_s = self._core.clock.monotonic()
        while True:
            await asyncio.sleep(INTERVAL_S)
            await self._until_needed()
            verify = self._core.clock.monotonic() - verified_s >= VERIFY_S
            try:
                await self._round(verify=verify)
            except NomadError as error:
                log.warning("failed to record copies of run files", error=error.message)
            if verify:
                verified_s = self._core.clock.monotonic()

    @counted
    async def _round(self, *, verify: bool) -> None:
        """verify: also check that the nodes still have their copies."""
        failed: set[str] = set()
        usable: dict[str, set[str]] = {}
        for placement in decide.placements(self._core.snapshot()):
            namespace, nodes = placement
            if namespace not in usable:
                usable[namespace] = set(decide.targets(self._core.snapshot(), namespace, ""))
            copies = len(usable[namespace].intersection(nodes))
            needs_repair = copies != min(COPIES, len(usable[namespace]))
            if (verify or needs_repair) and decide.sources(self._core.snapshot(), nodes):
                rows = decide.blobs_at(self._core.snapshot(), placement)
                blobs = [Blob(digest=row.digest, size=row.size) for row in rows]
                blobs.sort(key=lambda blob: blob.digest)
                for start in range(0, len(blobs), BATCH_BLOBS):
                    await self._repair(placement, blobs[start : start + BATCH_BLOBS], failed)

    async def _repair(self, placement: Placement, blobs: list[Blob], failed: set[str]) -> None:
        """Copy blobs until each has enough verified copies, and record where they are."""
        namespace, nodes = placement
        verified: dict[Blob, list[str]] = {blob: [] for blob in blobs}
        targets = decide.targets(
            self._core.snapshot(), namespace, blobs[0].digest, preferred=nodes, avoided=failed
        )
        for target in targets[:MAX_TARGETS]:
            needed = [blob for blob in blobs if len(verified[blob]) < COPIES]
            if not needed or target in failed:
                break
            try:
                for blob in await self._sync(placement, needed, target):
                    verified[blob].append(target)
            except NomadError as error:
                log.warning("failed to copy run files", node_id=target, error=error.message)
                failed.add(target)
        moves = defaultdict(list)
        for blob, copies in verified.items():
            # A node that is down may return with its copy.
            kept = set(copies) if len(copies) == COPIES else {*copies, *nodes}
            if kept != set(nodes):
                moves[tuple(sorted(kept))].append(blob.digest)
        for new_nodes, digests in moves.items():
            await self._core.propose(
                RunBlobsMove(namespace=namespace, digests=digests, nodes=list(new_nodes))
            )

    async def _sync(self, placement: Placement, blobs: list[Blob], target: str) -> list[Blob]:
        """Return the blobs that the target has afterward."""
        namespace, nodes = placement
        sources = [node for node in decide.sources(self._core.snapshot(), nodes) if node != target]
        peers = {blob.digest: sources for blob in blobs}
        request = NodeBlobs(node_id=target, namespace=namespace, blobs=blobs, peers=peers)
        while True:
            result = await self._caller.call(run_files.SYNC, request, timeout_s=SYNC_TIMEOUT_S)
            if not result.busy:
                break
        if result.missing:
            log.warning("failed to copy run files", node_id=target, error=result.problem)
        return [blob for blob in blobs if blob.digest not in result.missing]
