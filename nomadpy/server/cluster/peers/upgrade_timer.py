"""Persist the time since which this server has seen all servers running the new version.

The time cannot be replicated because the log is still in the old format. Instead, each server
stores it in a file and sends it to its peers.

Older versions neither read nor delete that file, so after a downgrade it would describe a
waiting period that was interrupted. Peers notice when one server is downgraded. If all are
downgraded together, no peer notices, but an election occurs. The file therefore also stores the
Raft term, and is ignored if the term increased while this version was not running.
"""

import msgspec

from nomadpy.raft.storage.file_operations import Files, write_atomically
from nomadpy.runtime import logs

log = logs.get(__name__)

FILE_NAME = "pending-upgrade"


class _Record(msgspec.Struct, frozen=True):
    log_format: int
    since_ns: int
    term: int


class UpgradeTimer:
    """The start of the waiting period. Losing the file only restarts the period, so writes are not synced."""

    def __init__(
        self, files: Files | None = None, directory: str = "", *, log_format: int = 0, term: int = 0
    ) -> None:
        """files: None keeps the time in memory. log_format: the newest that this server supports. term: the Raft term on disk."""
        self._files = files
        self._path = f"{directory}/{FILE_NAME}"
        self._log_format = log_format
        self._record: _Record | None = None
        if files is None:
            return
        try:
            stored = msgspec.json.decode(files.read(self._path), type=_Record)
        except OSError, msgspec.DecodeError:
            return
        if (stored.log_format, stored.term) == (log_format, term):
            self._record = stored

    @property
    def since_ns(self) -> int:
        """When the waiting period began, or 0 if it is not running."""
        return 0 if self._record is None else self._record.since_ns

    def start(self, now_ns: int, term: int) -> None:
        """Start the waiting period unless it is running."""
        if self._record is None:
            self._store(_Record(self._log_format, now_ns, term))

    def note_term(self, term: int) -> None:
        """Record that this version was running in `term`."""
        if self._record is not None and self._record.term != term:
            self._store(msgspec.structs.replace(self._record, term=term))

    def reset(self) -> None:
        """End the waiting period."""
        if self._record is not None:
            self._store(None)

    def _store(self, record: _Record | None) -> None:
        self._record = record
        if self._files is None:
            return
        try:
            if record is None:
                self._files.remove(self._path)
            else:
                write_atomically(self._files, self._path, msgspec.json.encode(record), fsync=False)
        except OSError as error:
            log.warning("failed to save the upgrade timer", path=self._path, error=str(error))
