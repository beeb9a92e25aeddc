"""The leader loop that copies stacks' registry images into the cluster, and loads images on replica hosts, as releases.py directs."""

import asyncio
from typing import NamedTuple

from nomadpy.feature_state.images import IMAGES, ImagePush, ImageUpdate
from nomadpy.feature_state.volume_operations.volume_replicas import VOLUME_REPLICAS
from nomadpy.models.calls.images import ImageFetchRequest
from nomadpy.models.images import Blob, Image, ImageManifest
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.nodes.node import Node
from nomadpy.rpc.methods import images
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import doubled
from nomadpy.runtime.errors import ConflictError, NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.storage.images import releases
from nomadpy.server.storage.images.decide import NamespaceImages
from nomadpy.server.storage.images.releases import Fetch, Origin
from nomadpy.server.storage.images.rules import check_manifest
from nomadpy.server.storage.images.variables import registry_login, wanted_origins
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.schema import JOBS

log = logs.get(__name__)

PAUSE_S = 3.0
"""The minimum time between rounds."""
INTERVAL_S = 60.0
RETRY_S = 15.0
MAX_RETRY_S = 3600.0
VERIFY_S = 600.0
"""How often a replica's host checks that it still has its images."""
START_S = 120.0
"""How long a copy counts as pending while no node can provide its image."""
MAX_FETCHES = 4


class _Attempt(NamedTuple):
    """due_s: when to repeat it, on the monotonic clock."""

    due_s: float = 0.0
    failures: int = 0


class ImageCopier(Duty):
    """Idle while the cluster has no stacks. `problems` has the reason for each copy that failed."""

    name = "image-copier"
    tables = (JOBS.name, IMAGES.name, VOLUME_REPLICAS.name)
    waits_for_restore = True

    def __init__(self, services: Services) -> None:
        self._core, self._caller, self._keyring = services.core, services.router, services.keyring
        self._wake = asyncio.Event()
        self._running: dict[str, Fetch] = {}
        self._attempts: dict[Fetch, _Attempt] = {}
        self._unavailable_since_s: dict[Origin, float] = {}
        self.problems: dict[Origin, str] = {}

    def wanted(self) -> set[Origin]:
        """Return the registry images to keep a copy of. Raises NomadError."""
        return wanted_origins(self._core.snapshot(), self._keyring)

    def changed(self, changes: ChangeSet) -> None:
        """See Duty."""
        for change in changes.changes:
            if change.table == JOBS.name:
                if owning_stack(change.after) is not None:
                    self._wake.set()
            elif change.table in self.tables:
                self._wake.set()

    async def run(self) -> None:
        """See Duty."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                self._wake.clear()
                if not releases.stack_jobs(self._core.snapshot()):
                    await self._wake.wait()
                    continue
                wait_s = INTERVAL_S
                try:
                    wait_s = await self._round(tasks)
                except NomadError as error:
                    log.warning("failed to plan image copies", error=error.message)
                await asyncio.sleep(PAUSE_S)
                await wait_at_most(self._wake, wait_s)

    def stop(self) -> None:
        """See Duty."""
        self._running.clear()
        self._attempts.clear()
        self._unavailable_since_s.clear()
        self.problems.clear()

    @counted
    async def _round(self, tasks: asyncio.TaskGroup) -> float:
        """Start what is due, and return how long the next round can wait."""
        state, wanted, now_s = self._core.snapshot(), self.wanted(), self._core.clock.monotonic()
        for origin in self.problems.keys() - wanted:
            del self.problems[origin]
        pending = {
            (row.namespace, row.pin.reference)
            for row in releases.service_images(state, self.problems)
            if row.pin and row.copy == "pending"
        }
        work = list(releases.missing_copies(state, wanted))
        self._note_unavailable(pending - {choices[0].origin for choices in work}, now_s)
        # Waiting for the cluster's copy saves a pull from the registry.
        work += [[fetch] for fetch in releases.standby_images(state) if fetch.origin not in pending]
        self._attempts = {
            fetch: self._attempts.get(fetch, _Attempt()) for choices in work for fetch in choices
        }
        for choices in work:
            if any(fetch in choices for fetch in self._running.values()):
                continue
            for fetch in choices:
                node = state.node(fetch.node_id)
                if node is None or not releases.runs_docker(node):
                    continue
                is_free = node.id not in self._running and len(self._running) < MAX_FETCHES
                if is_free and self._attempts[fetch].due_s <= now_s:
                    self._running[node.id] = fetch
                    tasks.create_task(self._attempt(fetch, node), name="image-fetch")
                    break
        waits_s = [row.due_s - now_s for row in self._attempts.values() if row.due_s > now_s]
        return 0.0 if pending else min([INTERVAL_S, *waits_s])

    def _note_unavailable(self, origins: set[Origin], now_s: float) -> None:
        """`backup run` waits for pending copies, so none may stay pending forever."""
        since_s = {
            origin: self._unavailable_since_s.get(origin, now_s) for origin in sorted(origins)
        }
        self._unavailable_since_s = since_s
        for origin, start_s in since_s.items():
            if now_s - start_s > START_S:
                self.problems[origin] = "no ready node with free disk space has the image"

    async def _attempt(self, fetch: Fetch, node: Node) -> None:
        failures, wait_s = 0, RETRY_S if fetch.platform else VERIFY_S
        try:
            await self._fetch(fetch, node)
        except NomadError as error:
            log.warning(
                "failed to fetch a release's image",
                namespace=fetch.namespace,
                image=fetch.reference,
                node_id=node.id,
                error=error.message,
            )
            failures = self._attempts.get(fetch, _Attempt()).failures + 1
            wait_s = doubled(RETRY_S, MAX_RETRY_S, failures - 1)
            if fetch.platform:
                self.problems[fetch.origin] = error.message
        self._attempts[fetch] = _Attempt(self._core.clock.monotonic() + wait_s, failures)
        del self._running[node.id]
        self._wake.set()

    async def _fetch(self, fetch: Fetch, node: Node) -> None:
        state = self._core.snapshot()
        stored = releases.stored_image(state, fetch.origin, node)
        request = ImageFetchRequest(
            node_id=node.id,
            namespace=fetch.namespace,
            reference=fetch.reference,
            login=registry_login(state, self._keyring, fetch.namespace, fetch.reference),
            sources=NamespaceImages(state, fetch.namespace).sources(stored, node.id)
            if stored
            else None,
            store=bool(fetch.platform),
            limit_bytes=self._core.settings.image_limit_mb << 20,
        )
        result = await self._caller.call(images.FETCH, request, timeout_s=images.FETCH.node_wait_s)
        if result.problem:
            raise ConflictError(f"on {node.name}, {result.problem}")
        if result.blobs:
            await self._record(fetch, result.blobs, request.limit_bytes)
            self.problems.pop(fetch.origin, None)

    async def _record(self, fetch: Fetch, blobs: list[Blob], limit_bytes: int) -> None:
        check_manifest(ImageManifest(name=fetch.name, config=blobs[0], layers=blobs[1:]))
        image = Image(
            namespace=fetch.namespace,
            name=fetch.name,
            blobs=tuple(blobs),
            nodes=(fetch.node_id,),
            complete=True,
            push_time=self._core.clock.now_ns(),
            platform=fetch.platform,
            origin=fetch.reference,
        )
        if row := self._core.snapshot().rows(IMAGES).get(image.key):
            await self._core.propose(
                ImageUpdate(key=row.key, create_index=row.create_index, added=fetch.node_id)
            )
        else:
            await self._core.propose(ImagePush(image=image, limit_bytes=limit_bytes))
