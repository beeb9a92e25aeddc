"""Open the client's SQLite state file, and protect its values with checksums.

A corrupt file is moved aside and replaced with an empty one, and an error is logged. Other failures, such as a full
disk, may be temporary, so they leave the file untouched. SQLite detects corruption of its own structures but not of
the data, so each value has a checksum that covers the value and its key.
"""

import os
import sqlite3
from collections.abc import Callable
from pathlib import Path

import google_crc32c

from nomadpy.runtime import logs
from nomadpy.runtime.files.presence import exists

log = logs.get(__name__)

SCHEMA_VERSION = 2

# SQLite's result codes for corruption. "error" means a missing table or an unsupported format.
_CORRUPTION_ERRORS = frozenset(
    (
        sqlite3.SQLITE_CORRUPT,
        sqlite3.SQLITE_NOTADB,
        sqlite3.SQLITE_ERROR,
        sqlite3.SQLITE_FORMAT,
        sqlite3.SQLITE_TOOBIG,
        sqlite3.SQLITE_MISMATCH,
    )
)
# In bytes: the WAL index plus a few pages.
_MIN_FREE_BYTES = 64 * 1024
_ADVICE = (
    "The client's state is unchanged and its tasks are still running: repair the disk or free up space, "
    "then restart the client"
)

_SCHEMA = """
CREATE TABLE facts  (name TEXT PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID;
CREATE TABLE allocs (id TEXT PRIMARY KEY, alloc BLOB NOT NULL, health BLOB, since_ns INTEGER NOT NULL) WITHOUT ROWID;
CREATE TABLE tasks  (alloc_id TEXT NOT NULL, task TEXT NOT NULL, record BLOB NOT NULL,
                     PRIMARY KEY (alloc_id, task)) WITHOUT ROWID;
"""

Check = Callable[[sqlite3.Connection], None]


class DamagedError(ValueError):
    """A stored value is corrupt."""


def sealed(value: bytes, *key: str) -> bytes:
    """Prefix the value with a four-byte CRC32C of the key and the value."""
    return _checksum(value, key) + value


def opened(raw: bytes, *key: str) -> bytes:
    """Verify and return a value produced by `sealed`. Raises DamagedError."""
    raw = bytes(raw)
    if _checksum(raw[4:], key) != raw[:4]:
        raise DamagedError(f"checksum mismatch for {' '.join(key)}")
    return raw[4:]


def _checksum(value: bytes, key: tuple[str, ...]) -> bytes:
    # A damaged key need not be text any more.
    head = "".join(f"{len(part)}:{part}" for part in map(str, key)).encode("utf-8", "replace")
    total: int = google_crc32c.value(head + b"\0" + value)
    return total.to_bytes(4, "little")


def open_or_replace(path: Path, check: Check) -> sqlite3.Connection:
    """Open or create the file, moving a corrupt one aside. Raises OSError if it cannot be opened right now.

    check: validates the contents and raises DamagedError.
    """
    fs_stats = os.statvfs(path.parent)
    if fs_stats.f_blocks and fs_stats.f_bfree * fs_stats.f_frsize < _MIN_FREE_BYTES:
        # Running tasks could be restored, but new ones could not be recorded.
        raise OSError(f"{path}: no space left on its disk. {_ADVICE}")
    before = {file for file in _files(path) if exists(file)}
    try:
        return _open(path, check)
    except sqlite3.Error as cause:
        if not _is_corruption(cause):
            for file in set(_files(path)) - before:
                # This attempt created it and left it empty; the WAL index is rebuilt anyway.
                if exists(file) and (file.suffix.endswith("-shm") or file.stat().st_size == 0):
                    file.unlink()
            raise OSError(_open_error(path, cause)) from cause
        _quarantine(path, cause)
    except DamagedError as cause:
        _quarantine(path, cause)
    return _open(path, check)


def _is_corruption(cause: sqlite3.Error) -> bool:
    """Whether the error indicates corruption. An error without a code comes from decoding data, such as invalid text."""
    code = getattr(cause, "sqlite_errorcode", None)
    # The low byte is the primary result code; the rest is the extended code.
    return code is None or code & 0xFF in _CORRUPTION_ERRORS


def _open_error(path: Path, cause: sqlite3.Error) -> str:
    if (getattr(cause, "sqlite_errorcode", 0) & 0xFF) in (
        sqlite3.SQLITE_BUSY,
        sqlite3.SQLITE_LOCKED,
    ):
        return f"{path}: another agent is using this data directory"
    return f"{path} cannot be opened: {cause}. {_ADVICE}"


def _quarantine(path: Path, cause: Exception) -> None:
    quarantine_path = path.with_name(path.name + ".damaged")
    log.error(
        "local state is corrupt; starting without it",
        path=path,
        kept_as=quarantine_path,
        error=str(cause),
    )
    os.replace(path, quarantine_path)
    for file in _files(path):
        file.unlink(missing_ok=True)


def _files(path: Path) -> list[Path]:
    """The database file, its write-ahead log, and the log's index."""
    return [path.with_name(path.name + suffix) for suffix in ("", "-wal", "-shm")]


def _open(path: Path, check: Check) -> sqlite3.Connection:
    existed = exists(path)
    database = sqlite3.connect(path, timeout=2.0, isolation_level=None, check_same_thread=False)
    try:
        # The file holds the node's secret.
        path.chmod(0o600)
        database.execute("PRAGMA journal_mode = WAL")
        database.execute("PRAGMA synchronous = FULL")
        integrity = database.execute("PRAGMA quick_check").fetchone()[0]
        if integrity != "ok":
            raise DamagedError(f"quick_check: {integrity}")
        version = database.execute("PRAGMA user_version").fetchone()[0]
        if version == 0 and existed:
            log.error("local state is empty, but this node has run before", path=path)
        if version == 1:
            _seal_all(database)
        elif version == 0:
            script = f"BEGIN; {_SCHEMA} PRAGMA user_version = {SCHEMA_VERSION}; COMMIT;"
            database.executescript(script)
        elif version > SCHEMA_VERSION:
            raise OSError(
                f"{path} was written by a newer version of nomadpy (format {version}; this version "
                f"supports up to {SCHEMA_VERSION}). Reinstall that version, or move the file aside to "
                "join as a new node"
            )
        elif version != SCHEMA_VERSION:
            raise DamagedError(f"schema version {version}")
        check(database)
    except BaseException:
        database.close()
        raise
    return database


def _seal_all(database: sqlite3.Connection) -> None:
    """Migrate a version 1 file, which has no checksums."""
    database.execute("BEGIN IMMEDIATE")
    try:
        for name, value in database.execute("SELECT name, value FROM facts").fetchall():
            database.execute(
                "UPDATE facts SET value = ? WHERE name = ?", (sealed(value, "fact", name), name)
            )
        rows = database.execute("SELECT id, alloc, health, since_ns FROM allocs").fetchall()
        for alloc_id, alloc, health, since_ns in rows:
            database.execute(
                "UPDATE allocs SET alloc = ?, health = ? WHERE id = ?",
                (
                    sealed(alloc, "alloc", alloc_id, str(since_ns)),
                    None if health is None else sealed(health, "health", alloc_id),
                    alloc_id,
                ),
            )
        task_rows = database.execute("SELECT alloc_id, task, record FROM tasks").fetchall()
        for alloc_id, task, record in task_rows:
            database.execute(
                "UPDATE tasks SET record = ? WHERE alloc_id = ? AND task = ?",
                (sealed(record, "task", alloc_id, task), alloc_id, task),
            )
        database.execute(f"PRAGMA user_version = {SCHEMA_VERSION}")
        database.execute("COMMIT")
    except BaseException:
        database.execute("ROLLBACK")
        raise
