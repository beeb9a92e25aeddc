"""The state machine: apply one command in one transaction, deterministically, and return its result.

An undecodable entry or invalid command changes nothing and returns an error, but still advances the index. A bug in a handler
has the same effect on every server, and is logged. A local failure, such as running out of memory, is raised instead, because
the server must stop before its state diverges.
"""

import hashlib
from collections.abc import Callable, Generator, Iterable, Iterator
from typing import Any

import msgspec

from nomadpy.fsm import commands, conditions, dedup, formats
from nomadpy.fsm.codec import EntryCodec, unknown_tag
from nomadpy.fsm.commands import Applied, Command, Entry
from nomadpy.fsm.restoring import Restoring
from nomadpy.runtime import logs
from nomadpy.runtime.errors import (
    LOCAL_FAILURES,
    CorruptionError,
    InvalidRequestError,
    LogFormatError,
    NomadError,
)
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.store import StateStore
from nomadpy.state.engine.table import Table
from nomadpy.state.persistence import persist
from nomadpy.state.persistence.checksum import Sums, table_sums
from nomadpy.state.persistence.format_9 import held_indexes
from nomadpy.state.persistence.packed_rows import PACKED_SINCE, PackedRows
from nomadpy.state.schema import CLUSTER, JOIN_HISTORY, JOIN_TOKENS, NODE_AUTHORITY, ONLY, RESTORED
from nomadpy.state.tables import (
    leases,
    restored_locks,
    restored_tokens,
    restored_work,
    trust,
    unchecked_plugins,
)
from nomadpy.state.tables.operator import migrated

log = logs.get(__name__)

REQUESTS = "requests"
RESTORING = "restoring"


class StateMachine:
    """Applies the Raft log to the state store.

    At each Checkpoint, `on_checkpoint` receives an iterator that computes the state's checksums incrementally.
    """

    def __init__(
        self,
        store: StateStore,
        codec: EntryCodec | None = None,
        *,
        reads: formats.Formats = formats.OWN,
    ) -> None:
        """codec: the codec that encodes this server's proposals. reads: the log formats that this server supports."""
        self.store = store
        self.on_checkpoint: Callable[[int, Generator[None, None, Sums]], None] | None = None
        self._reads = reads
        self._codec = codec or EntryCodec(store.schema)
        self._requests = dedup.Requests()
        self._restoring = Restoring(store.snapshot)
        self._packed = PackedRows()
        store.subscribe(self._packed.note)
        self.last_command: type[Command] | None = None  # read by fsm_timing.py

    def apply(self, index: int, data: bytes) -> Applied | NomadError:
        """Apply one entry. Command errors are returned, not raised.

        Raises ValueError if this index was already applied, which is a bug in Raft. Raises LogFormatError if the
        entry's format is supported by other servers but not this one. That error and those in LOCAL_FAILURES must stop
        the server.
        """
        try:
            entry = self._codec.decode(data)
        except msgspec.DecodeError as error:
            unknown = unknown_tag(data, self.store.schema)
            if unknown is not None:
                raise LogFormatError(
                    f"entry {index} of the log is a command with the tag {unknown}, which came with a version newer than "
                    "this one: install the version that the other servers run"
                ) from error
            log.error("entry cannot be decoded", index=index, error=str(error))
            self.store.advance(index)
            return InvalidRequestError(f"entry cannot be decoded: {error}")
        self._check_readable(index, entry.command)
        known = self._requests.find(entry.request_id)
        if known is not None:
            self.store.advance(index)
            return known.result()
        result = self._run(index, entry)
        if (
            self._requests.is_ahead_of(entry.now_ns)
            and self.store.snapshot().log_format() >= dedup.REWIND_FORMAT
        ):
            self._requests.rewind(entry.now_ns)
        self._requests.remember(
            entry.request_id, index, entry.now_ns, result, most=self._deduplication_limit()
        )
        return result

    def _deduplication_limit(self) -> int:
        """Return the size limit of the deduplication table. Servers of different versions must evict the same requests."""
        metadata = self.store.snapshot().cluster_metadata()
        # Without metadata the cluster has just been formed, and its log is shorter than either bound.
        if metadata is None or metadata.log_format >= dedup.MAX_REQUESTS_FORMAT:
            return dedup.MAX_REQUESTS
        return dedup.EARLY_FORMAT_MAX_REQUESTS

    def _check_readable(self, index: int, command: Command) -> None:
        version = formats.format_of(type(command))
        if isinstance(command, commands.LogFormatSet):
            version = max(version, command.version)
        elif isinstance(command, commands.ClusterMetadataSet):
            version = max(version, command.log_format)
        if version > self._reads[1]:
            formats.check_readable(version, self._reads, f"the log at entry {index}")

    def snapshot(self) -> Callable[[], Iterator[bytes]]:
        """Capture the current state, and return a function that encodes it in any thread."""
        state = self.store.snapshot()
        requests = self._requests.capture()
        restoring = self._restoring.capture()
        pack = self._packed.capture(state) if state.log_format() >= PACKED_SINCE else None

        def chunks() -> Iterator[bytes]:
            extras = {REQUESTS: dedup.encode(requests), RESTORING: restoring}
            return persist.write(state, extras, pack() if pack else None)

        return chunks

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state with a snapshot. Raises CorruptionError or LogFormatError without changing anything."""
        self.prepare_restore(chunks)()

    def prepare_restore(self, chunks: Iterable[bytes]) -> Callable[[], None]:
        """Decode a snapshot in any thread, and return a function that installs it. Raises the same errors as `restore`."""
        restored = persist.read(chunks, self.store.schema, self.store.snapshot)
        formats.check_readable(restored.snapshot.log_format(), self._reads, "the raft snapshot")
        requests = dedup.Requests()
        try:
            requests.restore(restored.extras.get(REQUESTS, []))
        except msgspec.DecodeError as error:
            raise CorruptionError(f"snapshot cannot be decoded: {error}") from error
        restoring = Restoring.captured(restored.extras.get(RESTORING, []), self.store.snapshot)

        def replace() -> None:
            self._requests, self._restoring = requests, restoring
            self.store.replace(restored.snapshot)

        return replace

    def checksum(self) -> str:
        """Return a digest of the state and the deduplication table."""
        digest = hashlib.blake2b(self.store.checksum().encode(), digest_size=16)
        for piece in dedup.encode(self._requests.capture()):
            digest.update(piece)
        for piece in self._restoring.capture():
            digest.update(piece)
        return digest.hexdigest()

    def _run(self, index: int, entry: Entry) -> Applied | NomadError:
        error: NomadError
        self.last_command = type(entry.command)
        command = entry.command
        if entry.condition and (
            conflict := conditions.violation(self.store.snapshot(), entry.condition)
        ):
            self.store.advance(index)
            return conflict
        state_handler = _WHOLE_STATE.get(type(command))
        if state_handler is not None:
            return state_handler(self, index, command, entry.now_ns)
        tx = self.store.transaction(index, entry.now_ns, type(command).__name__)
        try:
            with tx:
                value = tx.schema.handlers[type(command)](tx, command)
        except NomadError as refused:
            error = refused
        except LOCAL_FAILURES:
            raise
        except Exception as bug:
            name = type(entry.command).__name__
            log.exception("command failed", index=index, command=name)
            error = NomadError(f"{name}: {type(bug).__name__}: {bug}")
        else:
            return Applied(index=index, value=value)
        self.store.advance(index)
        return error

    def _stage_restore_part(
        self, index: int, part: commands.RestorePart, _now_ns: int
    ) -> Applied | NomadError:
        self.store.advance(index)
        error = self._restoring.take(part)
        return Applied(index=index) if error is None else error

    def _replace(self, index: int, command: commands.Restore, now_ns: int) -> Applied | NomadError:
        snapshot = self._restoring.finish(command)
        if isinstance(snapshot, Snapshot) and snapshot.index >= index:
            snapshot = InvalidRequestError(
                f"the snapshot is of index {snapshot.index}, and this would be {index}: indexes never fall"
            )
        if isinstance(snapshot, NomadError):
            self.store.advance(index)
            return snapshot
        formats.check_readable(snapshot.log_format(), self._reads, "the snapshot that is restored")
        # Mark every table as written, so that all blocking queries return.
        indexes = dict.fromkeys(snapshot.table_indexes, index)
        before = self.store.snapshot()
        indexes |= held_indexes(before)
        if before.log_format() < 2:
            indexes[RESTORED] = before.table_index(RESTORED)
        restored = Snapshot(index, _restored_tables(before, snapshot), indexes, before.schema)
        restored = migrated(restored, snapshot.log_format(), now_ns)
        restored = restored_tokens.keep_tokens(before, restored)
        restored = restored_locks.keep_holders(before, restored)
        for keep in before.schema.hooks.after_restore:
            restored = keep(before, restored)
        restored = restored_work.keep_progress(before, restored, now_ns)
        self.store.replace(restored, type(command).__name__)
        return Applied(index=index)

    def _checkpoint(self, index: int, _: commands.Checkpoint, _now_ns: int) -> Applied:
        self.store.advance(index)
        if self.on_checkpoint is not None:
            extras = {
                REQUESTS: dedup.comparable(self._requests.capture()),
                RESTORING: self._restoring.capture(),
            }
            try:
                self.on_checkpoint(index, table_sums(self.store.snapshot(), extras))
            except Exception:
                # The listener is local to this server; the result must be equal on all servers.
                log.exception("state checksum failed", index=index)
        return Applied(index=index)


def _restored_tables(before: Snapshot, restored: Snapshot) -> dict[str, Table[Any, Any]]:
    """Return the snapshot's tables, except for those that belong to the running agents.

    Their certificates come from the current CA, and a restore must not revive deleted join tokens or revoked
    certificates.
    """
    kept = {
        spec.name: before.tables[spec.name] for spec in (NODE_AUTHORITY, JOIN_TOKENS, JOIN_HISTORY)
    }
    kept |= unchecked_plugins.restored_tables(before, restored)
    kept |= leases.restored_tables(before, restored)
    for kept_tables in before.schema.hooks.kept_tables:
        kept |= kept_tables(before, restored)
    return {**_keep_log_format(before, restored), **kept, **trust.restored_tables(before, restored)}


def _keep_log_format(before: Snapshot, restored: Snapshot) -> dict[str, Table[Any, Any]]:
    """Return the restored tables without lowering the log format, because the log still holds newer entries."""
    current_metadata, restored_metadata = before.cluster_metadata(), restored.cluster_metadata()
    if current_metadata is None or restored.log_format() >= current_metadata.log_format:
        return restored.tables
    kept = (
        current_metadata
        if restored_metadata is None
        else msgspec.structs.replace(restored_metadata, log_format=current_metadata.log_format)
    )
    writer = restored.tables[CLUSTER.name].writer()
    writer.put(ONLY, kept)
    return {**restored.tables, CLUSTER.name: writer.commit()}


_WHOLE_STATE: dict[type[Command], Callable[[StateMachine, int, Any, int], Applied | NomadError]] = {
    commands.RestorePart: StateMachine._stage_restore_part,
    commands.Restore: StateMachine._replace,
    commands.Checkpoint: StateMachine._checkpoint,
}
"""Commands that operate on the whole state instead of running in a transaction."""
