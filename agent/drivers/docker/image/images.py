"""Pull images before tasks start, and garbage collect unused ones.

Only images that this client pulled are removed, so they are recorded in a file that survives restarts. An image is
kept if any container uses it or if it has since been given another tag.

An image that is stored in the cluster is loaded instead of pulled, under a tag that is specific to its namespace. That
includes the cluster's copy of a pinned image. The servers say which unused images a release still needs.
"""

import asyncio
import collections
import contextlib
import hashlib
import os
import re
import weakref
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from nomadpy.agent.alloc_dir.safe_directories import OutsideError, pinned_file
from nomadpy.agent.drivers.base import (
    DriverError,
    NeededImagesQuery,
    Preparing,
    ProvidesImages,
    TaskConfig,
)
from nomadpy.agent.drivers.config_schema import seconds
from nomadpy.agent.drivers.docker.engine import DockerEngine, EngineError
from nomadpy.agent.drivers.docker.image.auth import find_header, login_advice, namespace_auth
from nomadpy.agent.drivers.docker.image.pulls import Pulls
from nomadpy.agent.drivers.docker.image.transfers import Transfers
from nomadpy.agent.drivers.docker.policy import DockerPolicy, DockerTaskConfig
from nomadpy.models.allocations.download_status import LOADING_IMAGE
from nomadpy.models.images import PREFIX, LoadPlan, parse_reference
from nomadpy.models.registries import is_rejection, parse_image
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import NomadError, NotFoundError
from nomadpy.runtime.files.atomic_file import replace_file
from nomadpy.runtime.units import SECOND

log = logs.get(__name__)

START_WITHIN_S = 60.0
"""How long an image is kept for a task that is about to start."""
_SLOW_LOAD_S = 5.0
LEDGER = "docker-images.json"
_DELETED = re.compile(r"manifest unknown|not found")


class Found(msgspec.Struct, frozen=True):
    """An image for a task. warning: why it may be outdated, or ""."""

    id: str
    warning: str = ""


class Pulled(msgspec.Struct, frozen=True, kw_only=True):
    """An image that this client pulled. unused_since_ns: wall-clock time, or 0 while in use.

    namespaces: if it was pulled with a job's credentials, the namespaces that have pulled it; otherwise empty.
    layers: those of an image that was loaded from the cluster.
    """

    names: list[str]
    unused_since_ns: int = 0
    namespaces: list[str] = []
    layers: list[str] = []


class Images:
    """Reference-counts images: a task uses one from `ensure` or `hold` until `release`."""

    def __init__(
        self, engine: DockerEngine, policy: DockerPolicy, clock: Clock, folder: str = ""
    ) -> None:
        """folder: where to persist the list of pulled images; "" disables that. Raises ValueError for an invalid duration."""
        self._engine = engine
        self._policy = policy
        self._clock = clock
        self._delay_ns = int(seconds(policy.gc.image_delay, "gc.image_delay") * SECOND)
        self._path = Path(folder) / LEDGER if folder else None
        self._pulled: dict[str, Pulled] | None = None
        self._uses: collections.Counter[str] = collections.Counter()
        idle_s = seconds(policy.pull_activity_timeout, "pull_activity_timeout")
        self._pulls = Pulls(self._fetch, idle_s)
        self._transfers = Transfers(engine, clock, folder)
        self._is_saved = True
        self._writer: asyncio.Task[None] | None = None
        # By image name and credentials, the namespaces that wait for a pull with a job's credentials.
        self._private_pulls: list[tuple[str, str, str]] = []
        self._timers: set[asyncio.TimerHandle] = set()
        # Held while an image is looked up for a task, and while one is removed.
        self._guard = asyncio.Lock()
        self._loading = weakref.WeakValueDictionary[str, asyncio.Lock]()
        self._changed = asyncio.Event()
        self._collector: asyncio.Task[None] | None = None
        self.needed: NeededImagesQuery | None = None

    async def ensure(
        self, task: TaskConfig, config: DockerTaskConfig, preparing: Preparing
    ) -> Found:
        """Return the image, loading or pulling it if it is missing or may be outdated. Raises DriverError.

        The caller must `release` it.
        """
        await self.watch()
        name = image_name(config.image)
        if name.startswith(PREFIX):
            return Found(await self._from_cluster(name, task.namespace, config, preparing))
        if task.pinned_image:
            return Found(await self._pinned(task.pinned_image, task.namespace, config, preparing))
        await self._transfers.settle(name)
        if config.load:
            await self._transfers.run(name, partial(self._load, task, config.load))
        warning = ""
        cached = await self._engine.image(name)
        if cached is not None and _is_from_cluster(cached):
            # An image ID must not give access to another namespace's image, or reveal that it is here.
            cached = None
        if (
            cached is None
            or config.force_pull
            or self._is_foreign(str(cached["Id"]), task.namespace)
        ):
            await self._pull(name, task.namespace, config, preparing)
        elif is_latest(name) and not config.load:
            warning = await self._refresh(name, task.namespace, config, preparing)
        image = await self.take(name)
        if not image:
            # It was unused, and has been removed since the lookup.
            await self._pull(name, task.namespace, config, preparing)
            image = await self.take(name)
        if not image:
            raise DriverError(
                f"Failed to pull `{config.image}`: the image is still missing after the pull"
            )
        if self._is_foreign(image, task.namespace):
            self.release(image)
            raise DriverError(
                f"another namespace has just replaced image {config.image!r}, and private_images in"
                f' plugin "{self._policy.plugin}" requires a new pull',
                recoverable=True,
            )
        return Found(image, warning)

    async def ensure_exact(
        self, reference: str, namespace: str, config: DockerTaskConfig, preparing: Preparing
    ) -> str:
        """Like `ensure`, for a cluster image or a `REPOSITORY@DIGEST`. Returns the image's ID."""
        await self.watch()
        fetch = self._from_cluster if reference.startswith(PREFIX) else self._pinned
        return await fetch(reference, namespace, config, preparing)

    async def take(self, name: str) -> str:
        """Add a reference to a local image by name or ID. Returns its ID, or "" if it is missing."""
        async with self._guard:
            details = await self._engine.image(name)
            if details is None:
                return ""
            self.hold(str(details["Id"]))
            return str(details["Id"])

    def keep_for_start(self, image: str) -> None:
        """Release the image after a delay long enough for its task to start."""

        def end() -> None:
            self._timers.discard(timer)
            self.release(image)

        timer = asyncio.get_running_loop().call_later(START_WITHIN_S, end)
        self._timers.add(timer)

    def hold(self, image: str) -> None:
        """Add a reference to the image."""
        self._uses[image] += 1
        self._note(image, unused=False)

    def release(self, image: str) -> None:
        """Drop a reference to the image."""
        self._uses[image] -= 1
        if self._uses[image] <= 0:
            del self._uses[image]
            self._note(image, unused=True)

    async def watch(self) -> None:
        """Start garbage collecting unused images, if enabled."""
        if self._pulled is None:
            self._pulled = await asyncio.to_thread(_load_ledger, self._path)
        if self._collector is None and self._policy.gc.image:
            # This task lives as long as the driver, so no call's task group can own it; close() cancels it.
            self._collector = asyncio.get_running_loop().create_task(
                self._collect_forever(), name="docker-images"
            )

    async def close(self) -> None:
        """Stop pulling and removing."""
        for timer in self._timers:
            timer.cancel()
        self._timers.clear()
        await self._pulls.close()
        if self._collector is not None:
            self._collector.cancel()
            await asyncio.wait([self._collector])
            self._collector = None
        await self._until_saved()

    # -- pulling -------------------------------------------------------------------------------

    async def _load(self, task: TaskConfig, name: str) -> None:
        file = pinned_file(os.path.join(task.paths.local, name), os.path.dirname(task.paths.alloc))
        try:
            with contextlib.ExitStack() as opened:
                await self._engine.load(await asyncio.to_thread(opened.enter_context, file))
        except OutsideError as error:
            raise DriverError(f"load path {name!r} is outside the allocation directory") from error
        except (OSError, EngineError) as error:
            raise DriverError(f"Failed to load image {name!r}: {error}") from error

    async def _from_cluster(
        self, name: str, namespace: str, config: DockerTaskConfig, preparing: Preparing
    ) -> str:
        """Return the ID of a cluster image, loading it unless this client already did for the task's namespace."""
        reference = parse_reference(name)
        if reference is None or config.load:
            raise DriverError(
                f"invalid image {config.image!r}: use the reference that `nomadpy image push` prints, without `load`"
            )
        scope = _scope(namespace, name)
        tag = f"{PREFIX}{reference.name}:{scope}"
        # Services that share a build have the same image under different names, and start together.
        async with self._turn_to_load(scope, preparing):
            return await self._take_loaded(tag) or await self._load_from_cluster(
                name, tag, config, preparing
            )

    @contextlib.asynccontextmanager
    async def _turn_to_load(self, scope: str, preparing: Preparing) -> AsyncIterator[None]:
        """Let one task at a time look up and load an image. Each one that this keeps waiting gets an event."""
        timer = asyncio.get_running_loop().call_later(_SLOW_LOAD_S, preparing.tell, LOADING_IMAGE)
        try:
            async with self._loading.setdefault(scope, asyncio.Lock()):
                yield
        finally:
            timer.cancel()

    async def _pinned(
        self, name: str, namespace: str, config: DockerTaskConfig, preparing: Preparing
    ) -> str:
        """Return the ID of a pinned image: the node's own, or else the cluster's copy, or else the registry's."""
        scope = _scope(namespace, name)
        tag = f"{PREFIX}{parse_image(name).repository.rpartition('/')[2]}:{scope}"
        async with self._turn_to_load(scope, preparing):
            if image := await self._take_pulled(name, namespace) or await self._take_loaded(tag):
                return image
            try:
                return await self._load_from_cluster(name, tag, config, preparing)
            except DriverError as error:
                if not isinstance(error.__cause__, NotFoundError):
                    preparing.tell(f"{error.message}. Pulling it from the registry instead")
        try:
            await self._pull(name, namespace, config, preparing)
        except DriverError as error:
            if not _DELETED.search(error.message):
                raise
            advice = "To deploy what its tag names now, run `nomadpy up -pull`"
            raise DriverError(f"{error.message}. {advice}", recoverable=True) from error
        if not (image := await self._take_pulled(name, namespace)):
            message = f"Failed to pull `{name}`: the image is still missing after the pull"
            raise DriverError(message, recoverable=True)
        return image

    async def _take_pulled(self, name: str, namespace: str) -> str:
        await self._transfers.settle(name)
        # In the containerd image store, only the ID finds an image whose tag has moved on.
        details = await self._engine.image(name) or await self._nameless(name.partition("@")[2])
        if details is None or self._is_foreign(str(details["Id"]), namespace):
            return ""
        return await self.take(str(details["Id"]))

    async def _nameless(self, digest: str) -> dict[str, Any] | None:
        details = await self._engine.image(digest)
        return (
            None if details and (details.get("RepoTags") or details.get("RepoDigests")) else details
        )

    async def _take_loaded(self, tag: str) -> str:
        scope = tag[tag.rindex(":") :]
        assert self._pulled is not None
        await self._transfers.settle(tag)
        # Docker's own tags prove nothing, because a task with `load` can set any tag.
        for known, pulled in list(self._pulled.items()):
            is_same = any(name.startswith(PREFIX) and name.endswith(scope) for name in pulled.names)
            if is_same and (image := await self.take(known)):
                return image
        return ""

    async def _load_from_cluster(
        self, name: str, tag: str, config: DockerTaskConfig, preparing: Preparing
    ) -> str:
        assert self._pulled is not None
        is_upload = name.startswith(PREFIX)
        if is_upload:
            preparing.tell(LOADING_IMAGE)
        limit = config.image_pull_timeout or self._policy.image_pull_timeout

        async def load() -> None:
            async with asyncio.timeout(seconds(limit, "image_pull_timeout") or None):
                await self._load_new_layers(name, tag, preparing)

        try:
            await self._transfers.run(tag, load)
        except TimeoutError as error:
            message = f"Failed to load `{name}` within {limit}; raise image_pull_timeout"
            raise DriverError(message, recoverable=True) from error
        except NomadError as error:
            raise DriverError(
                f"Failed to load `{name}`: {error.message}",
                recoverable=not isinstance(error, NotFoundError),
            ) from error
        # With the containerd image store, an image's ID is not the digest of its configuration.
        details = await self._engine.image(name.partition("@")[2]) if is_upload else None
        details = details or await self._engine.image(tag)
        if details is None or not (image := await self.take(str(details["Id"]))):
            raise DriverError(f"`{name}` is still missing after loading it", recoverable=True)
        before = self._pulled.get(image, Pulled(names=[]))
        layers = (details.get("RootFS") or {}).get("Layers") or []
        self._pulled[image] = msgspec.structs.replace(
            before, names=sorted({*before.names, tag}), layers=layers
        )
        self._save()
        if not is_upload:
            preparing.tell("Loaded the cluster's copy of the image")
        return image

    async def _load_new_layers(self, name: str, tag: str, preparing: Preparing) -> None:
        # Podman rejects an archive that lacks layers.
        if self._policy.plugin != "docker" or not isinstance(preparing, ProvidesImages):
            await self._engine.load_archive(await preparing.image_archive(name, tag))
            return
        for_containerd = "io.containerd.snapshotter" in str(
            (await self._engine.info()).get("DriverStatus")
        )
        plan = LoadPlan(
            [] if self._transfers.is_suspect(tag) else await self._present_layers(name),
            for_containerd,
        )
        try:
            await self._engine.load_archive(await preparing.partial_archive(name, tag, plan))
        except EngineError as error:
            if not plan.present:
                raise
            log.info("loading image again with all layers", image=name, reason=error.message)
            await self._engine.load_archive(
                await preparing.partial_archive(name, tag, plan._replace(present=()))
            )

    async def _present_layers(self, name: str) -> list[list[str]]:
        """Return the layers of the loaded images, and of this image if it was built with the node's own Docker."""
        assert self._pulled is not None
        async with self._guard:
            existing = {str(image["Id"]) for image in await self._engine.images()}
        present = [
            row.layers for image, row in self._pulled.items() if row.layers and image in existing
        ]
        if (digest := name.partition("@")[2]) in existing:
            details = await self._engine.image(digest) or {}
            present.append((details.get("RootFS") or {}).get("Layers") or [])
        return present

    async def _refresh(
        self, name: str, namespace: str, config: DockerTaskConfig, preparing: Preparing
    ) -> str:
        """Pull a cached image again. A failure is only a warning."""
        try:
            await self._pull(name, namespace, config, preparing, quiet=True)
        except DriverError as error:
            log.warning("failed to refresh image", image=name, reason=error.message)
            return f"{error.message}. Using the image already on this node"
        return ""

    async def _pull(
        self,
        name: str,
        namespace: str,
        config: DockerTaskConfig,
        preparing: Preparing,
        *,
        quiet: bool = False,
    ) -> None:
        limit = config.image_pull_timeout or self._policy.image_pull_timeout
        has_job_auth, login_error = config.auth is not None, ""
        if not has_job_auth:
            try:
                config = msgspec.structs.replace(config, auth=await namespace_auth(name, preparing))
            except NomadError as error:
                # A public image must start while the servers are unreachable.
                login_error = error.message
        header = await find_header(name, config, self._policy.auth, preparing)
        waiting = [(name, header, namespace)] if header and config.auth else []

        async def pull() -> None:
            await self._pulls.pull(
                name,
                header,
                limit_s=seconds(limit, "image_pull_timeout"),
                tell=preparing.tell,
                quiet=quiet,
                own_access=self._policy.private_images,
            )
            # The record of who may use a private image must be as durable as the image.
            await self._until_saved()

        self._private_pulls += waiting
        try:
            await self._transfers.run(name, pull)
        except DriverError as error:
            # A job's own credentials may come from a variable that is being rotated.
            if has_job_auth or not is_rejection(error.message):
                raise
            if login_error:
                message = f"{error.message}. The namespace's registry logins are unavailable: {login_error}"
                raise DriverError(message, recoverable=True) from error
            raise DriverError(f"{error.message}. {login_advice(name, namespace)}") from error
        finally:
            for entry in waiting:
                self._private_pulls.remove(entry)
        if details := await self._engine.image(name):
            self._note_access(str(details["Id"]), namespace)

    async def _fetch(self, name: str, header: str) -> AsyncIterator[dict[str, Any]]:
        present = {str(image["Id"]) for image in await self._engine.images()}
        async for message in self._engine.pull(name, header):
            yield message
        try:
            details = await self._engine.image(name)
        except EngineError:
            if not self._transfers.is_suspect(name):
                raise
            return  # The pull reused a damaged layer, and is about to be repeated.
        if details is not None:
            owners = {pull[2] for pull in self._private_pulls if pull[:2] == (name, header)}
            self._note_pulled(str(details["Id"]), name, present, sorted(owners))

    # -- record of pulled images -------------------------------------------------------------------

    def _note_pulled(self, image: str, name: str, present: set[str], owners: list[str]) -> None:
        assert self._pulled is not None
        known = self._pulled.get(image)
        if known is None and image in present:
            # This client did not pull it.
            return
        names = known.names if known else []
        was_pulled = any(not tag.startswith(PREFIX) for tag in names)
        namespaces = known.namespaces if known and was_pulled else owners
        self._pulled[image] = Pulled(names=sorted({*names, name}), namespaces=namespaces)
        self._save()

    def _note_access(self, image: str, namespace: str) -> None:
        """Record that the registry let this namespace pull a private image."""
        assert self._pulled is not None
        known = self._pulled.get(image)
        if known is not None and known.namespaces and namespace not in known.namespaces:
            namespaces = [*known.namespaces, namespace]
            self._pulled[image] = msgspec.structs.replace(known, namespaces=namespaces)
            self._save()

    def _is_foreign(self, image: str, namespace: str) -> bool:
        """Whether the task must prove its own access to a cached image by pulling it."""
        known = (self._pulled or {}).get(image)
        owners = known.namespaces if known and self._policy.private_images else []
        return bool(owners) and namespace not in owners

    def _note(self, image: str, *, unused: bool) -> None:
        known = (self._pulled or {}).get(image)
        if known is None or bool(known.unused_since_ns) == unused:
            return
        assert self._pulled is not None
        since_ns = self._clock.now_ns() if unused else 0
        self._pulled[image] = msgspec.structs.replace(known, unused_since_ns=since_ns)
        self._save()

    def _save(self) -> None:
        """Write the file in the background, because a sync can take seconds while Docker unpacks an image."""
        self._changed.set()
        self._is_saved = False
        if self._path is not None and (self._writer is None or self._writer.done()):
            # Callers are synchronous, so no task group can own this task; close() waits for it.
            self._writer = asyncio.get_running_loop().create_task(
                self._write(self._path), name="docker-image-list"
            )

    async def _write(self, path: Path) -> None:
        while not self._is_saved:
            self._is_saved = True
            try:
                await asyncio.to_thread(
                    replace_file, path, msgspec.json.encode(self._pulled), 0o600
                )
            except OSError as error:
                log.warning("failed to save the list of pulled images", path=path, error=str(error))

    async def _until_saved(self) -> None:
        if self._writer is not None:
            await asyncio.wait([self._writer])

    # -- removing ------------------------------------------------------------------------------

    async def _collect_forever(self) -> None:
        while True:
            self._changed.clear()
            try:
                async with asyncio.timeout(self._due_in_s()):
                    await self._changed.wait()
            except TimeoutError:
                await self._collect()

    def _due_in_s(self) -> float | None:
        """Return the seconds until the next image can be removed, or None if all are in use."""
        assert self._pulled is not None
        for image, pulled in self._pulled.items():
            if pulled.unused_since_ns > self._clock.now_ns():
                self._note(image, unused=False)  # The clock was ahead, so the delay starts over.
            # The recorded state may have changed while no agent was running.
            self._note(image, unused=image not in self._uses)
        since_ns = [p.unused_since_ns for p in self._pulled.values() if p.unused_since_ns]
        if not since_ns:
            return None
        return max(0.0, (min(since_ns) + self._delay_ns - self._clock.now_ns()) / SECOND)

    async def _collect(self) -> None:
        assert self._pulled is not None
        now_ns, needed = self._clock.now_ns(), await self._needed_marks()
        for image, pulled in list(self._pulled.items()):
            if not pulled.unused_since_ns or now_ns < pulled.unused_since_ns + self._delay_ns:
                continue
            # A load may rely on this image's layers.
            while pulled.layers and (
                loads := [lock for lock in self._loading.values() if lock.locked()]
            ):
                async with loads[0]:
                    pass
            try:
                async with self._guard:
                    if image in self._uses:
                        continue
                    is_needed = needed is None or (
                        needed and needed & await self._marks(image, pulled)
                    )
                    removed = not is_needed and await self._remove(image, pulled.names)
            except DriverError as error:
                log.info("failed to remove image", image=pulled.names, reason=error.message)
                removed = False
            if removed:
                log.info("unused image removed", image=pulled.names)
                del self._pulled[image]
            else:
                # It is checked again after another delay.
                later = msgspec.structs.replace(pulled, unused_since_ns=self._clock.now_ns())
                self._pulled[image] = later
            self._save()

    async def _needed_marks(self) -> set[str] | None:
        """Return the digests and scopes of the images that releases need, or None if the servers cannot tell."""
        try:
            needed = await self.needed() if self.needed else []
        except NomadError as error:
            log.info("keeping unused images until the servers respond", reason=error.message)
            return None
        return {mark for row in needed for mark in (row[1].rpartition(":")[2], _scope(*row))}

    async def _marks(self, image: str, pulled: Pulled) -> set[str]:
        digests = (await self._engine.image(image) or {}).get("RepoDigests") or ()
        return {name.rpartition(":")[2] for name in (image, *pulled.names, *digests)}

    async def _remove(self, image: str, names: list[str]) -> bool:
        """Remove the tags that the client pulled, and the image if it has no others. False if a container uses it."""
        if await self._engine.containers_of(image):
            return False
        for name in names:
            details = await self._engine.image(name)
            # The tag may now point to a newer image.
            if details is not None and details["Id"] == image:
                await self._engine.remove_image(name)
        remaining = await self._engine.image(image)
        if remaining is not None and not remaining.get("RepoTags"):
            await self._engine.remove_image(image)
        return True


def image_name(image: str) -> str:
    """Strip the scheme from a reference. Without a tag or digest it means `latest`, never all tags."""
    for scheme in ("docker://", "https://", "http://"):
        image = image.removeprefix(scheme)
    if "@" in image or ":" in image.rsplit("/", 1)[-1]:
        return image
    return f"{image}:latest"


def is_latest(name: str) -> bool:
    """Whether a name from `image_name` conventionally refers to a moving tag."""
    return "@" not in name and name.endswith(":latest")


def _scope(namespace: str, reference: str) -> str:
    """Return the tag under which a namespace's image is loaded. An upload's name does not matter."""
    identity = reference.partition("@")[2] if reference.startswith(PREFIX) else reference
    return hashlib.sha256(f"{namespace}/{identity}".encode()).hexdigest()[:32]


def _is_from_cluster(image: dict[str, Any]) -> bool:
    """Whether an inspected image has no names other than those of cluster images."""
    names = [*(image.get("RepoTags") or ()), *(image.get("RepoDigests") or ())]
    return bool(names) and all(name.startswith(PREFIX) for name in names)


def _load_ledger(path: Path | None) -> dict[str, Pulled]:
    """Load the images that earlier agents pulled. Without the file they are never removed, which only wastes disk space."""
    if path is None:
        return {}
    try:
        return msgspec.json.decode(path.read_bytes(), type=dict[str, Pulled])
    except FileNotFoundError:
        return {}
    except (OSError, ValueError) as error:
        log.warning("failed to read the list of pulled images", path=path, error=str(error))
        return {}
