"""Repair a repository whose creation ran twice concurrently, or was interrupted. Nothing is deleted.

`restic init` writes a new key, and then a config that is encrypted with it. Two runs leave two keys with the same password, of
which only one decrypts the config, and restic tries only the first that it finds. An interrupted run leaves a key without a
config. Depending on its version, restic then refuses to initialize the repository, or adds a second key.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable, Mapping

from nomadpy.agent.volumes.backups.errors import UNDECRYPTABLE, BackupError
from nomadpy.agent.volumes.backups.repository_files import SET_ASIDE, repository_files
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError

log = logs.get(__name__)

_ID = re.compile(r"\b[0-9a-f]{64}\b")
_MAX_KEYS = 20
"""restic itself tries no more."""


class Repair:
    """The caller holds the repository's lock. Every method raises BackupError, and can be repeated if it is interrupted."""

    def __init__(
        self, name: str, environment: Mapping[str, str], restic: Callable[..., Awaitable[bytes]]
    ) -> None:
        """restic: runs a command on the repository and returns its output."""
        self._name, self._files, self._restic = name, repository_files(environment), restic

    async def check_before_init(self) -> bool:
        """Return whether a repository without a config has keys. Reject one with backups, which restic 0.14 would orphan."""
        try:
            if self._files is None or not await self._list("keys"):
                return False
        except BackupError as error:
            # restic creates a missing bucket, and supports more kinds of credentials.
            log.info("cannot inspect the new backup repository", error=error.message)
            return False
        await self._require_empty()
        return True

    async def _require_empty(self) -> None:
        for directory in ("snapshots", "index", "data"):
            if await self._list(directory):
                raise BackupError(
                    f"the repository {self._name} has backups but no config file; restore that file, "
                    "or rename the repository to start a new one"
                )

    async def set_aside_unused_keys(self) -> None:
        """Prepare a repository that has no config for another `restic init`."""
        await self._require_empty()
        await self._set_aside(list((await self._list("keys")).values()))

    async def set_aside_conflicting_keys(self) -> None:
        """Keep the keys that decrypt the config. Without a conflict, as after another client's repair, change nothing."""
        keys, working, conflicting = await self._list("keys"), "", []
        for key in list(keys)[:_MAX_KEYS]:
            try:
                await self._read(key, "cat", "config")
                working = key
            except BackupError as error:
                if UNDECRYPTABLE not in error.message:
                    raise
                # If the key has another password, restic moves on, and the error names a different one.
                if f"key {key[:8]}" in error.message:
                    conflicting.append(keys[key])
        if not working:
            raise BackupError("none of its keys decrypts its config; restore them from a copy")
        if conflicting:
            await self._set_aside([*await self._written_with_other_keys(working), *conflicting])

    async def _written_with_other_keys(self, key: str) -> list[str]:
        """Return the files of backups that started before the second `restic init` replaced the config."""
        foreign: list[str] = []
        packs, indexed = await self._list("data"), set[str]()
        for kind, directory in (("lock", "locks"), ("snapshot", "snapshots"), ("index", "index")):
            for file_id, path in (await self._list(directory)).items():
                try:
                    indexed.update(
                        _ID.findall((await self._read(key, "cat", kind, file_id)).decode())
                    )
                except BackupError as error:
                    if UNDECRYPTABLE not in error.message:
                        raise
                    foreign.append(path)
        if not any(path.startswith("index/") for path in foreign):
            return foreign
        # Pruning would delete these packs. None belongs to a new backup, because an unreadable index stops those.
        return [path for pack, path in packs.items() if pack not in indexed] + foreign

    async def _read(self, key: str, *words: str) -> bytes:
        return await self._restic("--no-lock", "--no-cache", "--key-hint", key, *words)

    async def _list(self, directory: str) -> dict[str, str]:
        """Return paths by ID, without temporary files."""
        if self._files is None:
            raise BackupError(
                f"only directories and S3 are repaired automatically; if {self._name}/keys has a key that restic calls damaged "
                f"next to another, or the repository has nothing but a key, move that key to {self._name}/{SET_ASIDE}/keys"
            )
        try:
            paths = await asyncio.to_thread(self._files.paths, directory)
        except (OSError, NomadError) as error:
            raise BackupError(str(error)) from error
        return {name: path for path in paths if _ID.fullmatch(name := path.rpartition("/")[2])}

    async def _set_aside(self, paths: list[str]) -> None:
        assert self._files is not None
        for path in paths:
            try:
                await asyncio.to_thread(self._files.set_aside, path)
            except (OSError, NomadError) as error:
                raise BackupError(str(error)) from error
            log.warning(
                "set a file aside to repair the backup repository",
                repository=self._name,
                path=f"{SET_ASIDE}/{path}",
            )
