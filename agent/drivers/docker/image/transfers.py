"""Keep a power cut from leaving Docker with damaged image layers.

Docker syncs its record of a layer but not the layer's files, and never checks them again. So each pull or load is recorded
until its files have been synced, and an image whose record survives a reboot is removed.

A transfer that was cut short also leaves layers that belong to no image. Docker reuses them for any image that has them, and
deletes them only with such an image. After a cut, new images are therefore fetched, removed and fetched again.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from pathlib import Path

import msgspec

from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.docker.engine import DockerEngine, EngineError
from nomadpy.agent.drivers.docker.policy import LABEL_PREFIX
from nomadpy.agent.drivers.supervisor import process
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.files.atomic_file import replace_file, sync_file_system
from nomadpy.runtime.units import SECOND

log = logs.get(__name__)

JOURNAL = "docker-transfers.json"
SUSPICION_NS = 30 * 24 * 3600 * SECOND
"""How long other images are fetched twice if the interrupted one is never requested again."""
_CONTAINERD_ROOT = Path("/var/lib/containerd")


class _Transfer(msgspec.Struct, eq=False):
    """intact: the IDs of the images that were on disk before it began."""

    name: str
    boot_id: str
    intact: set[str]


class _Journal(msgspec.Struct):
    """interrupted_ns: the images that may have left layers behind, with the time that this was discovered."""

    unsynced: list[_Transfer] = []
    interrupted_ns: dict[str, int] = {}


class Transfers:
    """Runs one daemon's pulls and loads. Methods raise DriverError."""

    def __init__(self, engine: DockerEngine, clock: Clock, state_dir: str) -> None:
        """Without a `state_dir`, or with a remote daemon, transfers are not protected."""
        self._engine = engine
        self._clock = clock
        self._path = Path(state_dir, JOURNAL) if state_dir else None
        self._journal = _Journal()
        self._is_loaded = False
        self._active: list[_Transfer] = []
        self._journal_lock = asyncio.Lock()
        # Two images that share a damaged layer would keep it alive for each other.
        self._repair_lock = asyncio.Lock()

    async def settle(self, name: str) -> None:
        """Clean up after unfinished transfers. Call this before using a local image."""
        await self._settle_abandoned()
        if self.is_suspect(name) and any(transfer.name == name for transfer in self._active):
            async with self._repair_lock:
                await self._settle_abandoned()

    async def run(self, name: str, fetch: Callable[[], Awaitable[None]]) -> None:
        """Call `fetch`, which pulls or loads the image `name`, and make the result durable."""
        if self._path is None or not self._engine.is_local():
            await fetch()
            return
        async with self._repair_lock if self.is_suspect(name) else contextlib.nullcontext():
            await self._settle_abandoned()
            transfer = _Transfer(name, process.boot_id(), await self._intact_images())
            self._active.append(transfer)
            try:
                await self._transfer(transfer, fetch)
            except DriverError:
                with contextlib.suppress(DriverError):
                    await self._settle_abandoned()
                raise

    async def _transfer(self, transfer: _Transfer, fetch: Callable[[], Awaitable[None]]) -> None:
        try:
            async with self._journal_lock:
                self._journal.unsynced.append(transfer)
                await self._save()
            try:
                await fetch()
            except DriverError as error:
                if not self.is_suspect(transfer.name):
                    raise
                # Docker fails to unpack a layer on top of a damaged one, and then deletes both.
                log.info("retrying image transfer", image=transfer.name, reason=error.message)
                await fetch()
            if self.is_suspect(transfer.name) and await self._discard(transfer):
                await fetch()
            await self._sync(transfer)
            async with self._journal_lock:
                self._journal.unsynced.remove(transfer)
                self._journal.interrupted_ns.pop(transfer.name, None)
                await self._save()
        finally:
            self._active.remove(transfer)

    async def _settle_abandoned(self) -> None:
        async with self._journal_lock:
            if not self._is_loaded and self._path is not None:
                self._journal = await asyncio.to_thread(_load, self._path)
                self._is_loaded = True
            for transfer in [t for t in self._journal.unsynced if t not in self._active]:
                if transfer.boot_id != process.boot_id():
                    log.warning("a reboot interrupted an image transfer", image=transfer.name)
                    self._journal.interrupted_ns[transfer.name] = self._clock.now_ns()
                if self.is_suspect(transfer.name):
                    await self._discard(transfer)
                else:
                    await self._sync(transfer)
                self._journal.unsynced.remove(transfer)
                await self._save()

    def is_suspect(self, name: str) -> bool:
        """Whether fetching this image could reuse a damaged layer."""
        return any(
            name == interrupted or self._clock.now_ns() - since_ns < SUSPICION_NS
            for interrupted, since_ns in self._journal.interrupted_ns.items()
        )

    async def _intact_images(self) -> set[str]:
        # Docker names an image last, so one without a name may be from an interrupted transfer.
        named = {
            str(image["Id"])
            for image in await self._engine.images()
            for name in (*(image.get("RepoTags") or ()), *(image.get("RepoDigests") or ()))
            if not name.startswith("<none>")
        }
        return named.intersection(*(transfer.intact for transfer in self._journal.unsynced))

    async def _added_image(self, transfer: _Transfer) -> bool:
        try:
            image = await self._engine.image(transfer.name)
        except EngineError as error:
            # Docker fails to inspect an image whose layers have lost the links between them.
            return error.answer_status >= 500
        return image is not None and image["Id"] not in transfer.intact

    async def _discard(self, transfer: _Transfer) -> bool:
        """Remove the image if this transfer added it, and return whether it did."""
        if not await self._added_image(transfer):
            return False
        log.info("removing image that may have damaged layers", image=transfer.name)
        try:
            for container in await self._engine.containers_of(transfer.name):
                is_task = f"{LABEL_PREFIX}alloc_id" in (container.get("Labels") or ())
                if is_task and container["State"] in ("created", "exited", "dead"):
                    await self._engine.remove(container["Id"])
            await self._engine.remove_image(transfer.name)
        except EngineError as error:
            log.error(
                "cannot remove image that a power cut may have damaged",
                image=transfer.name,
                reason=error.message,
                fix="remove the image and its containers with the docker command",
            )
            return False
        await self._sync_storage()
        return True

    async def _sync(self, transfer: _Transfer) -> None:
        if await self._added_image(transfer):
            await self._sync_storage()

    async def _sync_storage(self) -> None:
        info = await self._engine.info()
        roots = [Path(info.get("DockerRootDir") or "/")]
        if "io.containerd.snapshotter" in str(info.get("DriverStatus")):
            roots.append(_CONTAINERD_ROOT)
        try:
            for root in roots:
                await asyncio.to_thread(sync_file_system, root)
        except OSError as error:
            raise DriverError(
                f"Failed to sync images to disk: {error}", recoverable=True
            ) from error

    async def _save(self) -> None:
        assert self._path is not None
        content = msgspec.json.encode(self._journal, order="deterministic")
        try:
            await asyncio.to_thread(replace_file, self._path, content, 0o600)
        except OSError as error:
            # A full disk must not keep tasks from starting with the images that they have.
            log.warning("failed to record image transfer", path=self._path, error=str(error))


def _load(path: Path) -> _Journal:
    try:
        return msgspec.json.decode(path.read_bytes(), type=_Journal)
    except FileNotFoundError:
        return _Journal()
    except msgspec.DecodeError as error:
        log.warning("ignoring damaged record of image transfers", path=path, error=str(error))
        return _Journal()
    except OSError as error:
        raise DriverError(f"Failed to read {path}: {error.strerror}", recoverable=True) from error
