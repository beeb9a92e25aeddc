"""Operator.SnapshotSave and Operator.SnapshotRestore: back up and restore the state of a running
cluster.

A restore goes through the log like any other change. The receiving server verifies and decodes
the whole file and replicates it in chunks. A final entry then swaps in the new state at the
same index on every server.
"""

import asyncio
import base64
import contextlib
import hashlib
import os
import tempfile
from collections.abc import AsyncIterator
from typing import IO

import msgspec

from nomadpy.backups.encryption import WrongKeyError, is_encrypted, is_recipient
from nomadpy.fsm import commands
from nomadpy.fsm.formats import needs_finalization
from nomadpy.models import calls
from nomadpy.models.cluster.snapshot_keys import (
    ENCRYPTED_FORMAT,
    SnapshotKeyList,
    SnapshotKeysWrite,
)
from nomadpy.models.envelope import Answer
from nomadpy.rpc.caller import Stream
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import operator, servers
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConflictError, CorruptionError, InvalidRequestError, NomadError
from nomadpy.server.cluster.snapshots import held_work, kept_locks
from nomadpy.server.cluster.snapshots.files import meta_of, read_encrypted, write_archive
from nomadpy.server.cluster.snapshots.keys import SnapshotKeys
from nomadpy.server.kernel.endpoint_base import Services, commit
from nomadpy.server.kernel.long_work import RunBlocking
from nomadpy.server.kernel.reads.query import truth
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.persistence import archive, persist
from nomadpy.state.tables import restore_mode

log = logs.get(__name__)

PIECE = 256 << 10
"""The chunk size per log entry, in bytes."""
SENT = 512 << 10
LENGTHEN = 20_000
"""The number of empty entries per step, small enough that each step finishes well within its
caller's timeout.
"""
STEP_TIMEOUT_S = 60.0
KEEP_KEYS_ATTEMPTS = 5

_NO_KEY = (
    "snapshots are encrypted, and this cluster has no snapshot key yet. Run "
    "`nomadpy operator snapshot key FILE` once, and keep that file outside the cluster"
)
_WRONG_KEY = (
    "the snapshot is encrypted with a key that this cluster does not have. "
    "Run `nomadpy operator snapshot restore -backup-key FILE` with its key file or recovery file"
)


class Snapshots:
    """RPC handlers."""

    def __init__(self, services: Services, run_blocking: RunBlocking, keys: SnapshotKeys) -> None:
        self._keys = keys
        self._core = services.core
        self._queries = services.queries
        self._router = services.router
        self._run_blocking = run_blocking
        services.router.register_stream(operator.SNAPSHOT_SAVE, self.save)
        services.router.register_stream(operator.SNAPSHOT_RESTORE, self.restore)
        services.router.register(servers.RESTORE_STEP, self.step)

    async def save(self, _: CallContext, request: calls.Read, stream: Stream) -> None:
        """Send a JSON header (Index, Term, Size, Digest, Encrypted), then an archive of the local state.

        Unless stale reads are allowed, it includes every write acknowledged before the call.
        Flags: `recipient` can also decrypt it, and `needs_key` rejects the call if nobody could.
        """
        core = self._core
        if not request.options.allow_stale:
            await self._queries.consistent()
        snapshot = core.snapshot()
        meta = meta_of(core, snapshot)
        recipients = self._recipients(snapshot, request.flags)
        with tempfile.TemporaryFile() as file:

            def write() -> tuple[int, bytes]:
                write_archive(file, meta, persist.write(snapshot), recipients)
                size = file.seek(0, os.SEEK_END)
                file.seek(0)
                digest = hashlib.sha256()
                while data := file.read(SENT):
                    digest.update(data)
                file.seek(0)
                return size, digest.digest()

            size, digest = await self._run_blocking(write)
            head = {
                "Index": meta.index,
                "Term": meta.term,
                "Size": size,
                "Digest": f"sha-256={base64.b64encode(digest).decode()}",
                "Encrypted": bool(recipients),
            }
            await stream.send(msgspec.json.encode(head))
            while data := file.read(SENT):
                await stream.send(data)
        await stream.finish()
        log.info("snapshot saved", index=meta.index, bytes=size)

    def _recipients(self, state: Snapshot, flags: dict[str, str]) -> list[str]:
        recipients = self._keys.recipients(state)
        if "recipient" in flags:
            if not is_recipient(flags["recipient"]):
                raise InvalidRequestError("the recipient must be an age public key (age1...)")
            recipients.append(flags["recipient"])
        if not recipients and truth(flags, "needs_key") and state.log_format() >= ENCRYPTED_FORMAT:
            raise ConflictError(_NO_KEY)
        return recipients

    async def restore(self, _: CallContext, _request: calls.Write, stream: Stream) -> None:
        """Receive an archive and replace the state with it. Send any warning about locks and runs as text.

        Raises InvalidRequestError, without changing anything, if the archive is invalid.
        """
        async with self._received(stream) as contents:
            before = self._core.snapshot()
            keys = self._keys.readable(before)
            await self._replicate(contents)
        key_warning = await self._keep_keys(keys) if keys else ""
        try:
            await self._queries.consistent()
        except NomadError as error:
            # The restore is committed, so losing the leader now must not fail it.
            log.warning("the list of kept locks may be outdated", error=error.message)
        after = self._core.snapshot()
        warnings = (
            kept_locks.warning(before, after),
            held_work.warning(before, after),
            key_warning,
        )
        if warning := "\n".join(filter(None, warnings)):
            await stream.send(warning.encode())
        await stream.finish()

    async def _keep_keys(self, keys: list[str]) -> str:
        """Store the keys again, because the snapshot may have none, or one that was replaced. Return any warning.

        Applying the restore cannot keep them, because they are encrypted with a root key that it may remove.
        """
        request, problem = SnapshotKeysWrite(added=SnapshotKeyList(keys=keys)), ""
        for _ in range(KEEP_KEYS_ATTEMPTS):
            try:
                await self._router.call(servers.KEEP_SNAPSHOT_KEYS, request)
            except NomadError as error:
                problem = error.message
                await asyncio.sleep(1)
            else:
                return ""
        return (
            f"The snapshot key may have been rolled back ({problem}). "
            "Run `nomadpy operator snapshot key -rotate`."
        )

    @contextlib.asynccontextmanager
    async def _received(self, stream: Stream) -> AsyncIterator[archive.Contents]:
        with tempfile.TemporaryFile() as file:
            while (chunk := await stream.receive()) is not None:
                file.write(chunk)
            if not file.tell():
                raise InvalidRequestError("Request body is empty")
            source: IO[bytes] = file
            keys = None
            if is_encrypted(source) and not (keys := self._keys.for_restore(self._core.snapshot())):
                raise InvalidRequestError(_WRONG_KEY)

            def check() -> archive.Contents:
                if keys:
                    return read_encrypted(
                        source, keys, self._core.store.schema, self._core.snapshot
                    )
                return archive.read(source, self._core.store.schema, self._core.snapshot)

            try:
                contents: archive.Contents = await self._run_blocking(check)
            except WrongKeyError as error:
                raise InvalidRequestError(_WRONG_KEY) from error
            except CorruptionError as error:
                raise InvalidRequestError(error.message) from error
        try:
            self._check_fit(contents)
            yield contents
        finally:
            # Deleting a large file takes a tenth of a second.
            await self._run_blocking(contents.state.close)

    def _check_fit(self, contents: archive.Contents) -> None:
        """Raise InvalidRequestError for a snapshot that is intact but would break the cluster."""
        if contents.redacted:
            raise InvalidRequestError(
                "cannot restore a redacted snapshot: it lacks the root keys needed to decrypt "
                "variables and sign workload identities. Use an unredacted snapshot"
            )
        state = self._core.snapshot()
        if restore_mode.is_rehearsal(state) and not contents.is_rehearsal:
            raise InvalidRequestError(
                "this cluster is a rehearsal, and that snapshot would let it act as the original. "
                "Run `nomadpy cluster restore` on fresh hosts instead"
            )
        if contents.is_rehearsal and not restore_mode.is_rehearsal(state) and any(state.jobs(None)):
            raise InvalidRequestError(
                "the snapshot is from a rehearsal, and would turn off this cluster's backups and alerts. "
                "Use a snapshot of the original cluster"
            )
        # Restoring it would finalize the upgrade behind the operator's back.
        current = self._core.log_format()
        if contents.log_format > current:
            raise InvalidRequestError(
                needs_finalization("the snapshot", contents.log_format, current)
            )

    async def _replicate(self, contents: archive.Contents) -> None:
        meta = contents.meta
        log.warning("restoring snapshot", index=meta.index, taken_by=meta.by, created=meta.created)
        while self._core.raft.last_index <= meta.index:
            # The snapshot is from another cluster with a longer log. This log's index must exceed every index
            # in it.
            response = await self._send_step(calls.RestoreStep(reach=meta.index + 1))
            if response.index > meta.index:
                break
        restore_id = self._core.entropy.uuid()
        parts = 0
        while data := contents.state.read(PIECE):
            await self._send_step(
                calls.RestoreStep(restore_id=restore_id, number=parts, parts=parts + 1, data=data)
            )
            parts += 1
        response = await self._send_step(
            calls.RestoreStep(
                restore_id=restore_id, number=parts, parts=parts, sha256=contents.sha256
            )
        )
        log.warning("snapshot restored", of_index=meta.index, at_index=response.index)

    async def _send_step(self, step: calls.RestoreStep) -> Answer:
        response = await self._router.call(servers.RESTORE_STEP, step, timeout_s=STEP_TIMEOUT_S)
        assert isinstance(response, Answer)
        return response

    async def step(self, _: CallContext, request: calls.RestoreStep) -> Answer:
        """On the leader: one step of a restore."""
        core = self._core
        if request.reach:
            await core.raft.raise_log(min(request.reach, core.raft.last_index + LENGTHEN))
            return Answer(index=core.raft.last_index)
        command: commands.Command
        if request.number < request.parts:
            command = commands.RestorePart(
                restore_id=request.restore_id, number=request.number, data=request.data
            )
        else:
            command = commands.Restore(
                restore_id=request.restore_id, parts=request.parts, sha256=request.sha256
            )
        return await commit(core, command, request.options)
