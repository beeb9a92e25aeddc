"""Collect the chunks of a snapshot that is being restored through the log.

Each chunk is decoded on arrival, so that the final entry has little work to do. The encoded chunks are also kept, because a
Raft snapshot taken during the restore must include them.
"""

import hashlib

import msgspec

from nomadpy.fsm import commands
from nomadpy.runtime.errors import CorruptionError, InvalidRequestError, NomadError
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.persistence import persist
from nomadpy.state.persistence.row_decoder import Present


class Restoring:
    """The restore in progress. A new one replaces it."""

    def __init__(self, present: Present) -> None:
        self._present = present
        self._clear()

    def _clear(self) -> None:
        self._id = ""
        self._parts: list[bytes] = []
        self._reader = persist.Reader(self._present().schema, present=self._present)
        self._failure = ""
        self._digest = hashlib.sha256()

    @classmethod
    def captured(cls, pieces: list[bytes], present: Present) -> Restoring:
        """Load the output of `capture`. Raises msgspec.DecodeError."""
        restoring = cls(present)
        for number, piece in enumerate(pieces[1:]):
            name = msgspec.msgpack.decode(pieces[0], type=str)
            restoring.take(commands.RestorePart(restore_id=name, number=number, data=piece))
        return restoring

    def capture(self) -> list[bytes]:
        """Return the staged restore, for a Raft snapshot."""
        return [msgspec.msgpack.encode(self._id), *self._parts] if self._parts else []

    def take(self, part: commands.RestorePart) -> NomadError | None:
        """Stage a chunk. Errors are returned, not raised."""
        if part.number == 0:
            self._clear()
            self._id = part.restore_id
        if part.restore_id != self._id or part.number != len(self._parts):
            return InvalidRequestError(
                "the restore was overtaken by another one, or by a piece that was lost; begin it again"
            )
        self._parts.append(part.data)
        self._digest.update(part.data)
        if not self._failure:
            try:
                self._reader.feed(part.data)
            except (*persist.UNREADABLE, CorruptionError) as error:
                self._failure = f"snapshot cannot be decoded: {error}"
        return None

    def finish(self, command: commands.Restore) -> Snapshot | NomadError:
        """Return the decoded snapshot or an error, and discard the staged chunks."""
        parts, reader, failure, name = self._parts, self._reader, self._failure, self._id
        digest = self._digest
        if command.restore_id != name or command.parts != len(parts):
            return InvalidRequestError(
                "the restore was overtaken by another one, or lacks pieces; begin it again"
            )
        self._clear()
        if digest.hexdigest() != command.sha256:
            failure = "the snapshot's pieces are not what was announced"
        if failure:
            return InvalidRequestError(failure)
        try:
            return reader.finish().snapshot
        except (*persist.UNREADABLE, CorruptionError) as error:
            return InvalidRequestError(f"snapshot cannot be decoded: {error}")
