"""Fetch one artifact: download, verify, extract, and move it to its destination.

The work happens in a staging directory that only the agent can access. A failed fetch leaves nothing at the
destination.
"""

import asyncio
import copy
import functools
import hashlib
import os
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path
from urllib.parse import unquote, urlsplit

import msgspec

from nomadpy.agent.alloc_dir.safe_directories import pinned_file
from nomadpy.agent.artifact import (
    checksum,
    destination,
    git,
    http_download,
    s3,
    source,
    unpack,
)
from nomadpy.agent.artifact.cache import ArtifactCache, key_of
from nomadpy.agent.artifact.checksum import Checksum
from nomadpy.agent.artifact.settings import ArtifactError, ArtifactSettings, TaskNetwork
from nomadpy.agent.artifact.source import Source
from nomadpy.agent.drivers.base import TaskPaths
from nomadpy.models.jobs.task_blocks import TaskArtifact
from nomadpy.runtime.clock import Clock
lazy from nomadpy.agent.artifact import s3_prefix

_MAX_SUMS_BYTES = 1 << 20


class Fetcher:
    """Downloads artifacts for all tasks on a node."""

    def __init__(self, settings: ArtifactSettings, clock: Clock, cache_dir: Path | None) -> None:
        """cache_dir: None disables the cache."""
        self._settings = settings
        self._clock = clock
        self._cache: ArtifactCache | None = None
        if cache_dir is not None and settings.cache_bytes:
            self._cache = ArtifactCache(cache_dir, settings.cache_bytes)
        self._in_flight: dict[str, asyncio.Lock] = {}

    def within(self, network: TaskNetwork) -> Fetcher:
        """Return a fetcher that connects from a task's network, if the node confines downloads."""
        if not self._settings.confine:
            return self
        confined = copy.copy(self)
        confined._settings = msgspec.structs.replace(self._settings, network=network)
        return confined

    async def fetch(
        self, artifact: TaskArtifact, work: Path, paths: TaskPaths, owner: tuple[int, int] | None
    ) -> None:
        """Fetch an interpolated artifact. work: a staging directory that is removed afterward. Raises ArtifactError."""
        try:
            origin = source.parse(artifact.getter_source or "", artifact.getter_options or {})
            top, names = destination.destination(artifact.relative_dest or "local/", paths)
            try:
                fetched = await self._stage(origin, artifact, work)
                if fetched.is_file() and artifact.getter_mode != "file":
                    names = [*names, fetched.name]
                await asyncio.to_thread(destination.put, fetched, top, names, owner)
            except ArtifactError as error:
                raise ArtifactError(
                    f"{origin.shown}: {error.message}", recoverable=error.recoverable
                ) from error
            except OSError as cause:
                raise ArtifactError(f"{origin.shown}: {cause}", recoverable=True) from cause
        finally:
            await asyncio.to_thread(shutil.rmtree, work, ignore_errors=True)

    async def _stage(self, origin: Source, artifact: TaskArtifact, work: Path) -> Path:
        """Fetch into the staging directory, and return the file or directory to move to the destination."""
        mode, tree = artifact.getter_mode or "any", work / "tree"
        network = self._settings.network
        if network is not None and not network.is_connected and origin.kind != "file":
            raise ArtifactError(
                'the group has no network to download from: use network { mode = "bridge" }, and '
                "restrict it with network_policy"
            )
        if origin.kind == "git":
            _reject_checksum(origin, "a git repository. Set `ref` to a commit hash instead")
            insecure = bool(artifact.getter_insecure)
            await git.fetch(origin, tree, self._settings, insecure=insecure)
            return _select_subpath(tree, origin.part, single=mode == "file")
        if origin.kind != "s3":
            return await self._file_or_archive(origin, artifact, work)
        hosts = self._settings.s3_credential_hosts
        origin = await asyncio.to_thread(s3.with_agent_credentials, origin, hosts)
        is_archive = unpack.kind_of(origin.file_name, origin.options.get("archive", ""))
        if mode == "file" or is_archive or (mode == "any" and origin.file_name):
            try:
                return await self._file_or_archive(origin, artifact, work)
            except ArtifactError as error:
                if error.answer_status != 404 or mode == "file" or is_archive:
                    raise
        download = functools.partial(self._from_s3, artifact)
        if not await s3_prefix.fetch(origin, tree, self._settings, download):
            raise ArtifactError("the bucket has no object with this key or prefix")
        _reject_checksum(origin, "an S3 prefix. Remove it, or download a single archive")
        return _select_subpath(tree, origin.part, single=False)

    async def _file_or_archive(self, origin: Source, artifact: TaskArtifact, work: Path) -> Path:
        mode, options = artifact.getter_mode or "any", origin.options
        # In "file" mode, the destination is the file name.
        name = origin.file_name or ("download" if mode == "file" else "")
        if not name:
            raise ArtifactError('the URL has no file name: set the "filename" option')
        (work / "file").mkdir()
        file = work / "file" / name
        await self._download(origin, artifact, file)
        kind = unpack.kind_of(name, options.get("archive", ""))
        if not kind:
            if mode == "dir" or origin.part:
                raise ArtifactError(
                    f"cannot select a subdirectory of {name!r}: it is not an archive"
                )
            # A downloaded file is often the program that the task runs.
            file.chmod(0o755)
            return file
        tree = work / "tree"
        tree.mkdir(mode=0o755)
        await asyncio.to_thread(unpack.unpack, file, kind, name, tree, self._settings)
        return _select_subpath(tree, origin.part, single=mode == "file")

    async def _download(self, origin: Source, artifact: TaskArtifact, file: Path) -> None:
        expected = await self._checksum(origin, artifact, file)
        if self._cache is None or expected is None:
            await self._load(origin, artifact, file, expected)
            return
        key = key_of(origin, artifact.getter_headers, expected)
        if self._settings.network is not None:
            # Another job may have downloaded it from a host that this one cannot reach.
            key = key_of(key, self._settings.network.job)
        # A job's allocations start together: one downloads, and the others copy from the cache.
        lock = self._in_flight.setdefault(key, asyncio.Lock())
        try:
            async with lock:
                if await asyncio.to_thread(self._from_cache, key, file, expected):
                    return
                await self._load(origin, artifact, file, expected)
                await asyncio.to_thread(self._cache.keep, key, file)
        finally:
            if not lock.locked():
                self._in_flight.pop(key, None)

    def _from_cache(self, key: str, file: Path, expected: Checksum) -> bool:
        assert self._cache is not None
        if not self._cache.take(key, file):
            return False
        counted = expected.new()
        with file.open("rb") as source:
            while data := source.read(1 << 20):
                counted.update(data)
        if counted.hexdigest() == expected.digest:
            return True
        file.unlink()
        return False

    async def _load(
        self, origin: Source, artifact: TaskArtifact, file: Path, expected: Checksum | None
    ) -> None:
        counted = [expected.new()] if expected else []
        if origin.kind == "file":
            await asyncio.to_thread(self._copy, origin, file, counted)
        elif origin.kind == "s3":
            await self._from_s3(artifact, origin, {}, file, self._settings.most_bytes, counted)
        else:
            # Some servers report a gzip file's own compression as its content encoding.
            is_gzip = file.name.endswith("gz") or origin.options.get("archive", "").endswith("gz")
            await http_download.download(
                origin.url,
                file,
                self._settings,
                headers=artifact.getter_headers or {},
                insecure=bool(artifact.getter_insecure),
                counted=counted,
                decode=not is_gzip,
            )
        if expected:
            expected.check(counted[0])

    async def _from_s3(
        self,
        artifact: TaskArtifact,
        origin: Source,
        parameters: Mapping[str, str],
        file: Path,
        max_bytes: int,
        counted: Sequence[hashlib._Hash] = (),
    ) -> None:
        url, signature = s3.request(origin, self._clock.now_ns(), parameters)
        try:
            await http_download.download(
                url,
                file,
                msgspec.structs.replace(self._settings, most_bytes=max_bytes),
                headers={**(artifact.getter_headers or {}), **signature},
                insecure=bool(artifact.getter_insecure),
                counted=counted,
            )
        except ArtifactError as error:
            if error.answer_status != 403 or signature:
                raise
            raise ArtifactError(
                f"{error.message} to an anonymous request. Set aws_access_key_id and aws_access_key_secret, or give "
                "the agent AWS credentials and list this host in the client option artifacts.s3_credential_hosts"
            ) from error

    async def _checksum(
        self, origin: Source, artifact: TaskArtifact, file: Path
    ) -> Checksum | None:
        """Return the expected checksum. `file:URL` refers to a checksum file."""
        text = origin.options.get("checksum", "")
        if not text.startswith("file:"):
            return checksum.parse(text)
        listed = source.parse(text.removeprefix("file:"), {})
        if listed.kind != "http":
            raise ArtifactError("a checksum file must have an http or https URL")
        sums = file.parent.parent / "checksums"
        small = ArtifactSettings(
            most_bytes=_MAX_SUMS_BYTES, denied=self._settings.denied, network=self._settings.network
        )
        insecure = bool(artifact.getter_insecure)
        await http_download.download(listed.url, sums, small, headers={}, insecure=insecure)
        listing = checksum.list_text(sums.read_bytes())
        return checksum.from_list(listing, file.name, unquote(urlsplit(origin.url).path))

    def _copy(self, origin: Source, file: Path, counted: list[hashlib._Hash]) -> None:
        """Copy from the host's disk, if the operator allows the path."""
        target = Path(unquote(urlsplit(origin.url).path)).resolve()
        allowed = [Path(directory).resolve() for directory in self._settings.local_paths]
        parent = next(
            (directory for directory in allowed if target.is_relative_to(directory)), None
        )
        if parent is None:
            raise ArtifactError(
                "this node does not allow artifacts from that path: ask the operator to set client { "
                'options { "artifacts.local_paths" = "/DIRECTORY" } }'
            )
        with pinned_file(str(target), str(parent)) as pinned:
            if self._settings.private.resolved().is_secret(os.readlink(pinned)):
                raise ArtifactError("jobs cannot copy the agent's files or the host's secrets")
            with open(pinned, "rb") as read, file.open("xb") as written:
                while data := read.read(1 << 20):
                    written.write(data)
                    for hasher in counted:
                        hasher.update(data)


def _reject_checksum(origin: Source, description: str) -> None:
    if origin.options.get("checksum"):
        raise ArtifactError(f"a checksum cannot be verified for {description}")


def _select_subpath(tree: Path, part: str, *, single: bool) -> Path:
    """Select a subpath of an extracted tree. single: require exactly one file. Raises ArtifactError."""
    selected = tree
    if part:
        if ".." in part.split("/"):
            raise ArtifactError(f"{part!r} is outside the downloaded artifact")
        try:
            matches = [tree] if part == "." else sorted(tree.glob(part))
        except (ValueError, IndexError) as cause:
            raise ArtifactError(f"{part!r} after // is not a path or pattern") from cause
        if len(matches) != 1:
            raise ArtifactError(f"{part!r} is ambiguous: it matches {len(matches)} paths")
        selected = matches[0]
        if not selected.resolve().is_relative_to(tree.resolve()):
            raise ArtifactError(f"{part!r} is a symlink that points outside the artifact")
    if single and selected.is_dir():
        files = [
            path for path in selected.rglob("*") if path.is_file() and ".git" not in path.parts
        ]
        if len(files) != 1:
            raise ArtifactError(
                f'mode "file" requires exactly one file, but the source has {len(files)}: select one after //'
            )
        selected = files[0]
    return selected
