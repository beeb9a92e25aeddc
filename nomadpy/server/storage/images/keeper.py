"""The leader loop that replicates, verifies, backs up and collects images, as decide.py directs."""

import asyncio
import math
from collections.abc import Callable, Container

from msgspec.structs import replace

from nomadpy.feature_state.images import IMAGES, ImageDelete, ImageUpdate
from nomadpy.models.calls.images import ImageBackupRequest, ImageSources
from nomadpy.models.images import ImageKey
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import images
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.clock_jumps import steady_s
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.units import SECOND
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.storage.blob_store import INTERVAL_S, SYNC_TIMEOUT_S, VERIFY_S
from nomadpy.server.storage.images.decide import UNUSED_NS, Copy, decide, due_backups
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.schema import CLUSTER_SETTINGS

log = logs.get(__name__)

PAUSE_S = 0.2
"""The minimum time between rounds."""
RETRY_S = 30.0
MAX_SYNCS = 8
_BACKUP_RETRY_S = 300.0


class ImageKeeper(Duty):
    """Idle while the cluster has no images."""

    name = "image-keeper"
    tables = (IMAGES.name, CLUSTER_SETTINGS.name)

    def __init__(
        self, core: Core, caller: Caller, wanted: Callable[[], Container[tuple[str, str]]] = tuple
    ) -> None:
        """wanted: returns the registry images to keep; see `decide`."""
        self._wanted = wanted
        self._core = core
        self._caller = caller
        self._wake = asyncio.Event()
        self._syncing: set[Copy] = set()
        # The values are expiry times on the monotonic clock.
        self._verified: dict[Copy, float] = {}
        self._failed: dict[Copy, float] = {}
        self._failed_backups: dict[Copy, float] = {}
        self._backing_up: set[str] = set()
        self.backup_errors: dict[ImageKey, str] = {}

    def changed(self, changes: ChangeSet) -> None:
        """New backup settings, and `backup run`, retry failed backups immediately."""
        if any(change.table == CLUSTER_SETTINGS.name for change in changes.changes):
            self._failed_backups.clear()
            self.backup_errors.clear()
        self._wake.set()

    async def run(self) -> None:
        """See Duty."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                self._wake.clear()
                if not len(self._core.snapshot().rows(IMAGES)):
                    await self._wake.wait()
                    continue
                try:
                    await self._round(tasks)
                except NomadError as error:
                    log.warning("failed to update images", error=error.message)
                await asyncio.sleep(PAUSE_S)
                await wait_at_most(self._wake, INTERVAL_S)

    def stop(self) -> None:
        """See Duty."""
        self._syncing.clear()
        self._verified.clear()
        self._failed.clear()
        self._failed_backups.clear()
        self._backing_up.clear()
        self.backup_errors.clear()

    @counted
    async def _round(self, tasks: asyncio.TaskGroup) -> None:
        core, now_s = self._core, self._core.clock.monotonic()
        self._verified = {copy: end_s for copy, end_s in self._verified.items() if end_s > now_s}
        self._failed = {copy: end_s for copy, end_s in self._failed.items() if end_s > now_s}
        now_ns = core.clock.now_ns()
        for step in decide(
            core.snapshot(),
            now_ns,
            verified=self._verified,
            failed=self._failed,
            wanted=self._wanted(),
        ):
            if isinstance(step, ImageDelete) and steady_s(core.clock) * SECOND < UNUSED_NS:
                continue
            if not isinstance(step, ImageSources):
                await core.propose(step)
                continue
            copy = (step.image.key, step.node_id)
            if copy not in self._syncing and len(self._syncing) < MAX_SYNCS:
                self._syncing.add(copy)
                tasks.create_task(self._sync(copy, step), name="image-sync")
        self._failed_backups = {
            copy: end_s for copy, end_s in self._failed_backups.items() if end_s > now_s
        }
        for key in list(self.backup_errors):
            if core.snapshot().rows(IMAGES).get(key) is None:
                del self.backup_errors[key]
        for request in due_backups(core.snapshot(), now_ns, self._failed_backups):
            # One per namespace, so that two nodes do not initialize the same repository.
            if request.image.namespace not in self._backing_up:
                self._backing_up.add(request.image.namespace)
                tasks.create_task(self._back_up(request), name="image-backup")

    async def _back_up(self, request: ImageBackupRequest) -> None:
        core, image = self._core, request.image
        request = replace(request, is_time_doubtful=steady_s(core.clock) < math.inf)
        try:
            while (
                result := await self._caller.call(images.BACK_UP, request, timeout_s=SYNC_TIMEOUT_S)
            ).busy:
                pass
            if not (problem := result.problem):
                await core.propose(
                    ImageUpdate(
                        key=image.key, create_index=image.create_index, backup_time=request.time
                    )
                )
        except NomadError as error:
            problem = error.message
        self.backup_errors.pop(image.key, None)
        if problem:
            self.backup_errors[image.key] = problem
            log.warning(
                "failed to back up image",
                namespace=image.namespace,
                image=image.name,
                error=problem,
            )
            self._failed_backups[image.key, request.node_id] = (
                core.clock.monotonic() + _BACKUP_RETRY_S
            )
        self._backing_up.discard(image.namespace)
        self._wake.set()

    async def _sync(self, copy: Copy, sources: ImageSources) -> None:
        image, node_id = sources.image, sources.node_id
        try:
            result = await self._caller.call(images.SYNC, sources, timeout_s=SYNC_TIMEOUT_S)
            if result.busy:
                return
            if result.missing:
                self._fail(copy, result.problem)
            if bool(result.missing) == (node_id in image.nodes):
                await self._core.propose(
                    ImageUpdate(
                        key=image.key,
                        create_index=image.create_index,
                        added="" if result.missing else node_id,
                        removed=[node_id] if result.missing else [],
                    )
                )
            if not result.missing:
                self._verified[copy] = self._core.clock.monotonic() + VERIFY_S
        except NomadError as error:
            self._fail(copy, error.message)
        finally:
            self._syncing.discard(copy)
            self._wake.set()

    def _fail(self, copy: Copy, reason: str) -> None:
        (namespace, name, _), node_id = copy
        log.warning(
            "failed to copy image", namespace=namespace, image=name, node_id=node_id, error=reason
        )
        self._failed[copy] = self._core.clock.monotonic() + RETRY_S
