"""Fetch one artifact: download, check, unpack, and put it in its place.

Everything happens in a folder of the allocation that only the agent can enter. What fails leaves nothing at the destination.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import shutil
from pathlib import Path
from urllib.parse import unquote, urlsplit

from nomadpy.agent.artifact import checksum, git, place, s3, source, unpack, web
from nomadpy.agent.artifact.cache import ArtifactCache, key_of
from nomadpy.agent.artifact.checksum import Checksum
from nomadpy.agent.artifact.settings import ArtifactError, ArtifactSettings
from nomadpy.agent.artifact.source import Source
from nomadpy.agent.drivers.base import TaskPaths
from nomadpy.agent.folders import pinned_file
from nomadpy.clock import Clock
from nomadpy.models.task_blocks import TaskArtifact

_MOST_SUMS_BYTES = 1 << 20


class Fetcher:
    """Fetches for all tasks of a node."""

    def __init__(self, settings: ArtifactSettings, clock: Clock, cache_dir: Path | None) -> None:
        """cache_dir: None without a cache."""
        self._settings = settings
        self._clock = clock
        self._cache: ArtifactCache | None = None
        if cache_dir is not None and settings.cache_bytes:
            self._cache = ArtifactCache(cache_dir, settings.cache_bytes)
        self._under_way: dict[str, asyncio.Lock] = {}

    async def fetch(
        self, artifact: TaskArtifact, work: Path, paths: TaskPaths, owner: tuple[int, int] | None
    ) -> None:
        """Fetch one whose texts are interpolated. work: a folder of its own, removed afterwards. Raises ArtifactError."""
        try:
            found = source.parse(artifact.getter_source or "", artifact.getter_options or {})
            top, names = place.destination(artifact.relative_dest or "local/", paths)
            try:
                fetched = await self._fetched(found, artifact, work)
                if fetched.is_file() and artifact.getter_mode != "file":
                    names = [*names, fetched.name]
                await asyncio.to_thread(place.put, fetched, top, names, owner)
            except ArtifactError as error:
                raise ArtifactError(
                    f"{found.shown}: {error.message}", recoverable=error.recoverable
                ) from error
            except OSError as cause:
                raise ArtifactError(f"{found.shown}: {cause}", recoverable=True) from cause
        finally:
            await asyncio.to_thread(shutil.rmtree, work, ignore_errors=True)

    async def _fetched(self, found: Source, artifact: TaskArtifact, work: Path) -> Path:
        """The file or folder that goes to the destination."""
        mode, options = artifact.getter_mode or "any", found.options
        if found.kind == "git":
            tree = work / "tree"
            insecure = bool(artifact.getter_insecure)
            await git.fetch(found, tree, self._settings, insecure=insecure)
            return _part_of(tree, found.part, single=mode == "file")
        name = found.file_name
        if not name:
            raise ArtifactError('the URL ends without a file: name one with the option "filename"')
        (work / "file").mkdir()
        file = work / "file" / name
        await self._download(found, artifact, file)
        kind = unpack.kind_of(name, options.get("archive", ""))
        if not kind:
            if mode == "dir" or found.part:
                raise ArtifactError(f"{name!r} is no archive, so it has no folder to take")
            # A program that was fetched is often what the task starts.
            file.chmod(0o755)
            return file
        tree = work / "tree"
        tree.mkdir(mode=0o755)
        await asyncio.to_thread(unpack.unpack, file, kind, name, tree, self._settings)
        return _part_of(tree, found.part, single=mode == "file")

    async def _download(self, found: Source, artifact: TaskArtifact, file: Path) -> None:
        wanted = await self._checksum(found, artifact, file)
        if self._cache is None or wanted is None:
            await self._load(found, artifact, file, wanted)
            return
        key = key_of(found, artifact.getter_headers, wanted)
        # Allocations of one job start together: one fetches, the others copy.
        lock = self._under_way.setdefault(key, asyncio.Lock())
        try:
            async with lock:
                if await asyncio.to_thread(self._from_cache, key, file, wanted):
                    return
                await self._load(found, artifact, file, wanted)
                await asyncio.to_thread(self._cache.keep, key, file)
        finally:
            if not lock.locked():
                self._under_way.pop(key, None)

    def _from_cache(self, key: str, file: Path, wanted: Checksum) -> bool:
        assert self._cache is not None
        if not self._cache.take(key, file):
            return False
        counted = wanted.new()
        with file.open("rb") as kept:
            while data := kept.read(1 << 20):
                counted.update(data)
        if counted.hexdigest() == wanted.digest:
            return True
        file.unlink()
        return False

    async def _load(
        self, found: Source, artifact: TaskArtifact, file: Path, wanted: Checksum | None
    ) -> None:
        counted = [wanted.new()] if wanted else []
        if found.kind == "file":
            await asyncio.to_thread(self._copy, found, file, counted)
        else:
            url, headers = found.url, dict(artifact.getter_headers or {})
            if found.kind == "s3":
                url, signed = s3.request(found, self._clock.now_ns())
                headers |= signed
            await web.download(
                url,
                file,
                self._settings,
                headers=headers,
                insecure=bool(artifact.getter_insecure),
                counted=counted,
            )
        if wanted:
            wanted.check(counted[0])

    async def _checksum(self, found: Source, artifact: TaskArtifact, file: Path) -> Checksum | None:
        """What the job wants; `file:URL` names a list of checksums."""
        text = found.options.get("checksum", "")
        if not text.startswith("file:"):
            return checksum.parse(text)
        listed = source.parse(text.removeprefix("file:"), {})
        if listed.kind != "http":
            raise ArtifactError("a list of checksums is fetched over http or https")
        sums = file.parent.parent / "checksums"
        small = ArtifactSettings(most_bytes=_MOST_SUMS_BYTES, denied=self._settings.denied)
        insecure = bool(artifact.getter_insecure)
        await web.download(listed.url, sums, small, headers={}, insecure=insecure)
        return checksum.from_list(checksum.list_text(sums.read_bytes()), file.name)

    def _copy(self, found: Source, file: Path, counted: list[hashlib._Hash]) -> None:
        """From the host's own disk, where the operator allows it."""
        wanted = Path(unquote(urlsplit(found.url).path)).resolve()
        allowed = [Path(folder).resolve() for folder in self._settings.local_paths]
        within = next((folder for folder in allowed if wanted.is_relative_to(folder)), None)
        if within is None:
            raise ArtifactError(
                "this node's operator allows no files from there: "
                'client { options { "artifacts.local_paths" = "/DIRECTORY" } } would'
            )
        with pinned_file(str(wanted), str(within)) as pinned:
            if self._settings.private.resolved().is_secret(os.readlink(pinned)):
                raise ArtifactError("jobs cannot copy the agent's files or the host's secrets")
            with open(pinned, "rb") as read, file.open("xb") as written:
                while data := read.read(1 << 20):
                    written.write(data)
                    for one in counted:
                        one.update(data)


def _part_of(tree: Path, part: str, *, single: bool) -> Path:
    """What is taken of an unpacked tree. single: it must be one file. Raises ArtifactError."""
    taken = tree
    if part:
        if ".." in part.split("/"):
            raise ArtifactError(f"{part!r} lies outside of what was fetched")
        try:
            matches = [tree] if part == "." else sorted(tree.glob(part))
        except (ValueError, IndexError) as cause:
            raise ArtifactError(f"{part!r} after // is not a path or pattern") from cause
        if len(matches) != 1:
            raise ArtifactError(f"{len(matches)} things there are called {part!r}")
        taken = matches[0]
        if not taken.resolve().is_relative_to(tree.resolve()):
            raise ArtifactError(f"{part!r} is a link that leads elsewhere")
    if single and taken.is_dir():
        files = [one for one in taken.rglob("*") if one.is_file() and ".git" not in one.parts]
        if len(files) != 1:
            raise ArtifactError(
                f'mode "file" takes one file, and {len(files)} are there: name one after //'
            )
        taken = files[0]
    return taken
