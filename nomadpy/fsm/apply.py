"""The state machine: apply one command in one transaction, deterministically, and return its result.

An undecodable entry or invalid command changes nothing and returns an error, but still advances the index. A bug in a handler
has the same effect on every server, and is logged. A local failure, such as running out of memory, is raised instead, because
the server must stop before its state diverges.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Generator, Iterable, Iterator
from typing import Any

import msgspec

from nomadpy.fsm import commands, dedup, formats
from nomadpy.fsm.codec import EntryCodec, unknown_tag
from nomadpy.fsm.commands import Applied, Command, Entry
from nomadpy.fsm.handlers import (
    access,
    catalog,
    cluster,
    csi,
    frameworks,
    handlers_of,
    jobs,
    kv,
    nodes,
    overlay,
    scheduling,
    storage,
)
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
from nomadpy.state.schema import (
    CLUSTER,
    JOIN_TOKENS,
    NODE_AUTHORITY,
    ONLY,
    REGION_SERVERS,
    RESTORED,
)
from nomadpy.state.tables import _leases, _unchecked_plugins, node_subnets, trust
from nomadpy.state.tables.csi import restored_tables as restored_attachments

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
        """codec: the one that encodes what this server proposes. reads: the formats of the log that it takes part in."""
        self.store = store
        self.on_checkpoint: Callable[[int, Generator[None, None, Sums]], None] | None = None
        self._reads = reads
        self._codec = codec or EntryCodec()
        self._requests = dedup.Requests()
        self._restoring = Restoring(store.snapshot)
        self._packed = PackedRows()
        store.subscribe(self._packed.note)
        self.last_command: type[Command] | None = None  # read by fsm_timing.py

    def apply(self, index: int, data: bytes) -> Applied | NomadError:
        """Apply one entry; an error is a returned value.

        Raises ValueError when the entry at this index was applied already: that is raft's error, not the entry's. Raises
        LogFormatError when it is of a format that other servers read and this one does not, and what is in LOCAL_FAILURES: it
        must go no further.
        """
        try:
            entry = self._codec.decode(data)
        except msgspec.DecodeError as error:
            unknown = unknown_tag(data)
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
        self._requests.remember(
            entry.request_id, index, entry.now_ns, result, most=self._requests_kept()
        )
        return result

    def _requests_kept(self) -> int:
        """How many requests are remembered: servers of two versions must forget the same ones."""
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
        """Capture the state of this moment; calling what is returned encodes it, in any thread."""
        state = self.store.snapshot()
        requests = self._requests.capture()
        restoring = self._restoring.capture()
        pack = self._packed.capture(state) if state.log_format() >= PACKED_SINCE else None

        def chunks() -> Iterator[bytes]:
            extras = {REQUESTS: dedup.encode(requests), RESTORING: restoring}
            return persist.write(state, extras, pack() if pack else None)

        return chunks

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace everything by a snapshot's. Raises CorruptionError or LogFormatError, and then nothing was replaced."""
        self.prepare_restore(chunks)()

    def prepare_restore(self, chunks: Iterable[bytes]) -> Callable[[], None]:
        """Decode a snapshot, in any thread, and return what replaces everything by it. Raises as `restore` does."""
        restored = persist.read(chunks, self.store.snapshot)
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
        """A digest of the state and of the requests that are remembered."""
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
        whole = _WHOLE_STATE.get(type(command))
        if whole is not None:
            return whole(self, index, command)
        tx = self.store.transaction(index, entry.now_ns, type(command).__name__)
        try:
            with tx:
                value = _HANDLERS[type(entry.command)](tx, entry.command)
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

    def _set_aside(self, index: int, part: commands.RestorePart) -> Applied | NomadError:
        self.store.advance(index)
        error = self._restoring.take(part)
        return Applied(index=index) if error is None else error

    def _replace(self, index: int, command: commands.Restore) -> Applied | NomadError:
        found = self._restoring.finish(command)
        if isinstance(found, Snapshot) and found.index >= index:
            found = InvalidRequestError(
                f"the snapshot is of index {found.index}, and this would be {index}: indexes never fall"
            )
        if isinstance(found, NomadError):
            self.store.advance(index)
            return found
        formats.check_readable(found.log_format(), self._reads, "the snapshot that is restored")
        # Mark every table as written, so that all blocking queries return.
        indexes = dict.fromkeys(found.table_indexes, index)
        before = self.store.snapshot()
        indexes |= held_indexes(before)
        if before.log_format() < 2:
            indexes[RESTORED] = before.table_index(RESTORED)
        self.store.replace(
            Snapshot(index, _restored(before, found), indexes), type(command).__name__
        )
        return Applied(index=index)

    def _checkpoint(self, index: int, _: commands.Checkpoint) -> Applied:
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


def _restored(before: Snapshot, found: Snapshot) -> dict[str, Table[Any, Any]]:
    """The tables after a restore: the snapshot's, but for what belongs to the machines that run now.

    Their certificates are from the current CA, and neither a deleted join token nor a revoked certificate may come back.
    """
    kept = {
        spec.name: before.tables[spec.name]
        for spec in (NODE_AUTHORITY, JOIN_TOKENS, REGION_SERVERS)
    }
    kept |= node_subnets.restored_tables(before, found)
    kept |= _unchecked_plugins.restored_tables(before, found)
    kept |= _leases.restored_tables(before, found)
    kept |= restored_attachments(before, found)
    return {**_not_below(before, found), **kept, **trust.restored_tables(before, found)}


def _not_below(before: Snapshot, found: Snapshot) -> dict[str, Table[Any, Any]]:
    """The restored tables, with a log format that does not fall: the log still holds what it holds."""
    was, then = before.cluster_metadata(), found.cluster_metadata()
    if was is None or found.log_format() >= was.log_format:
        return found.tables
    kept = was if then is None else msgspec.structs.replace(then, log_format=was.log_format)
    writer = found.tables[CLUSTER.name].writer()
    writer.put(ONLY, kept)
    return {**found.tables, CLUSTER.name: writer.commit()}


_HANDLERS = handlers_of(
    access, catalog, cluster, csi, frameworks, jobs, kv, nodes, overlay, scheduling, storage
)

_WHOLE_STATE: dict[type[Command], Callable[[StateMachine, int, Any], Applied | NomadError]] = {
    commands.RestorePart: StateMachine._set_aside,
    commands.Restore: StateMachine._replace,
    commands.Checkpoint: StateMachine._checkpoint,
}
"""Commands that are no transaction on a state, but are about all of it."""
