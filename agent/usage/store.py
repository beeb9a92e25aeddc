"""Store usage history in a SQLite file of bounded size.

Points are totals, so downsampling is a sum: fine points move to the coarse tier after an hour,
and every point is in exactly one tier. The file is separate from `client.db`, so earlier releases
ignore it, and it is discarded if it is corrupt.
"""

import sqlite3
import threading
from collections.abc import Callable, Iterable
from pathlib import Path

import msgspec

from nomadpy.agent.usage.meters import NODE, Source, Totals
from nomadpy.agent.usage.query import run_query
from nomadpy.models.usage import (
    COARSE_STEP_S,
    FINE_RETENTION_S,
    RETENTION_S,
    NodeSeries,
    NodeUsageRequest,
)
from nomadpy.runtime import logs

log = logs.get(__name__)

Sample = tuple[int, list[tuple[Source, Totals]]]
"""The Unix time of an interval's start, and what each source accumulated in it."""

FILE_NAME = "usage.db"
_PAGE_BYTES = 4096
_DATABASE_SHARE = 0.75
"""The share of the size limit for the database. The rest is for its write-ahead log."""
_EVICT_ABOVE = 0.8
"""Points are evicted above this share of the database's limit, to leave room for downsampling."""
_SKEW_S = 180
"""Extra fine-grained history, for servers whose clocks are behind."""
_CORRUPT = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_ERROR)

_COLUMNS = Totals.__struct_fields__
_SCHEMA = f"""
CREATE TABLE IF NOT EXISTS sources (
    id INTEGER PRIMARY KEY, {", ".join(f"{name} TEXT NOT NULL" for name in Source._fields)},
    UNIQUE ({", ".join(Source._fields)}));
CREATE TABLE IF NOT EXISTS points (
    coarse INTEGER, time INTEGER, source INTEGER, {", ".join(f"{name} INTEGER" for name in _COLUMNS)},
    PRIMARY KEY (coarse, time, source)) WITHOUT ROWID;
"""
_MERGE = "ON CONFLICT (coarse, time, source) DO UPDATE SET " + ", ".join(
    f"{name} = max({name}, excluded.{name})"
    if name == "memory_peak_kib"
    else f"{name} = {name} + excluded.{name}"
    for name in _COLUMNS
)
_INSERT = f"INSERT INTO points VALUES (0, ?, ?{', ?' * len(_COLUMNS)}) {_MERGE}"  # noqa: S608
_EXPIRED = "coarse = 0 AND time NOT BETWEEN ? AND ?"
_DOWNSAMPLE = (
    f"INSERT INTO points SELECT 1, time - time % {COARSE_STEP_S}, source, {', '.join(_COLUMNS)} "  # noqa: S608
    f"FROM points WHERE {_EXPIRED} {_MERGE}"
)
_FIND_SOURCE = "SELECT id FROM sources WHERE " + " AND ".join(f"{f} = ?" for f in Source._fields)  # noqa: S608
_ADD_SOURCE = f"INSERT INTO sources VALUES (NULL{', ?' * len(Source._fields)})"  # noqa: S608
# A point takes about 60 bytes. A source's names, which can be long, are stored twice.
_LARGEST_NAMESPACE = """
SELECT namespace, sum(size) FROM (SELECT source, count(*) AS size FROM points GROUP BY source)
JOIN sources ON id = source WHERE kind != ? GROUP BY namespace
ORDER BY sum(60 * size + 2 * length(job_id || parent_id || task_group || name || alloc_id)) DESC
LIMIT 1
"""


class UsageStore:
    """One node's history. Methods block, may be called from any thread, and raise OSError."""

    def __init__(self, path: Path, max_bytes: int) -> None:
        """The file is opened on first use."""
        self._path = path
        self._max_pages = int(max_bytes * _DATABASE_SHARE) // _PAGE_BYTES
        self._lock = threading.Lock()
        self._database: sqlite3.Connection | None = None
        self._source_ids: dict[Source, int] = {}
        self._downsampled_s: int | None = None

    def append(self, samples: Iterable[Sample], now_s: int) -> None:
        """Add samples, then downsample, expire and evict as needed."""
        samples = list(samples)
        self._use(lambda database: self._append(database, samples, now_s))

    def query(self, request: NodeUsageRequest) -> list[NodeSeries]:
        """Return the matching series. Also raises InvalidRequestError if there are too many."""
        return self._use(lambda database: run_query(database, request))

    def close(self) -> None:
        """Close the file."""
        with self._lock:
            self._close()

    def _use[T](self, work: Callable[[sqlite3.Connection], T]) -> T:
        with self._lock:
            try:
                return self._attempt(work)
            except sqlite3.Error as error:
                if (
                    getattr(error, "sqlite_errorcode", sqlite3.SQLITE_CORRUPT) & 0xFF
                    not in _CORRUPT
                ):
                    raise OSError(str(error)) from error
                log.error(
                    "usage history is corrupt; discarding it", path=self._path, error=str(error)
                )
            for suffix in ("", "-wal", "-shm"):
                self._path.with_name(self._path.name + suffix).unlink(missing_ok=True)
            try:
                return self._attempt(work)
            except sqlite3.Error as error:
                raise OSError(str(error)) from error

    def _attempt[T](self, work: Callable[[sqlite3.Connection], T]) -> T:
        try:
            database = self._database or self._open()
            with database:
                return work(database)
        except sqlite3.Error:
            self._close()
            raise

    def _open(self) -> sqlite3.Connection:
        # It holds job names from every namespace. SQLite gives its other files the same mode.
        self._path.touch(mode=0o600)
        database = self._database = sqlite3.connect(self._path, check_same_thread=False)
        database.executescript(
            f"""
            PRAGMA page_size = {_PAGE_BYTES};
            PRAGMA auto_vacuum = INCREMENTAL;
            PRAGMA journal_mode = WAL;
            PRAGMA synchronous = NORMAL;
            PRAGMA cache_size = -512;
            PRAGMA wal_autocheckpoint = {self._max_pages // 16};
            PRAGMA journal_size_limit = {self._max_pages // 16 * _PAGE_BYTES};
            {_SCHEMA}
            """
        )
        existing = {row[1] for row in database.execute("PRAGMA table_info(points)")}
        for name in _COLUMNS:
            if name not in existing:
                database.execute(f"ALTER TABLE points ADD COLUMN {name} INTEGER DEFAULT 0")
        if self._pragma(database, "page_count") > self._max_pages:
            # The operator lowered the limit.
            self._evict(database)
            database.executescript("PRAGMA incremental_vacuum; PRAGMA wal_checkpoint(TRUNCATE);")
        database.execute(f"PRAGMA max_page_count = {self._max_pages}")
        return database

    def _close(self) -> None:
        database, self._database = self._database, None
        self._source_ids.clear()
        if database is not None:
            database.close()

    def _append(self, database: sqlite3.Connection, samples: list[Sample], now_s: int) -> None:
        self._evict(database)
        rows = [
            (time_s, self._source_id(database, source), *msgspec.structs.astuple(totals))
            for time_s, points in samples
            for source, totals in points
        ]
        database.executemany(_INSERT, rows)
        database.commit()
        oldest_fine_s = (now_s - FINE_RETENTION_S - _SKEW_S) // COARSE_STEP_S * COARSE_STEP_S
        if oldest_fine_s != self._downsampled_s:
            # Points are in the future if the clock was set back.
            fine_range = (oldest_fine_s, now_s + FINE_RETENTION_S)
            database.execute(_DOWNSAMPLE, fine_range)
            database.execute(f"DELETE FROM points WHERE {_EXPIRED}", fine_range)  # noqa: S608
            self._expire(database, now_s)
            self._downsampled_s = oldest_fine_s

    def _source_id(self, database: sqlite3.Connection, source: Source) -> int:
        source_id = self._source_ids.get(source)
        if source_id is None:
            row = database.execute(_FIND_SOURCE, source).fetchone()
            source_id = row[0] if row else database.execute(_ADD_SOURCE, source).lastrowid
            assert source_id is not None
            self._source_ids[source] = source_id
        return source_id

    def _expire(self, database: sqlite3.Connection, now_s: int) -> None:
        """Delete points that are over a week old, but at most two intervals per call.

        That keeps up with the clock, and a clock that jumps ahead cannot erase the whole history.
        """
        (oldest_s,) = database.execute("SELECT min(time) FROM points WHERE coarse = 1").fetchone()
        if oldest_s is None:
            return
        cutoff_s = min(now_s - RETENTION_S - COARSE_STEP_S, oldest_s + 2 * COARSE_STEP_S)
        expired = database.execute("DELETE FROM points WHERE coarse = 1 AND time < ?", (cutoff_s,))
        if expired.rowcount and now_s // COARSE_STEP_S % 6 == 0:
            # Hourly, because it reads every point.
            self._drop_unused_sources(database)
        self._source_ids.clear()

    def _evict(self, database: sqlite3.Connection) -> None:
        """Delete the oldest points of the largest namespace until there is enough space.

        A namespace that runs many short tasks therefore shortens its own history first.
        """
        while self._used_pages(database) > self._max_pages * _EVICT_ABOVE:
            largest = database.execute(_LARGEST_NAMESPACE, (NODE.kind,)).fetchone()
            if largest is None:
                self._drop_unused_sources(database)
                return
            namespace, size = largest
            database.execute(
                "DELETE FROM points WHERE (coarse, time, source) IN ("
                "SELECT coarse, time, source FROM points JOIN sources ON id = source "
                "WHERE namespace = ? ORDER BY time LIMIT ?)",
                (namespace, size // 10 + 1),
            )
            self._drop_unused_sources(database)
            database.commit()
            log.warning("usage history is full; dropped the oldest points", namespace=namespace)

    def _drop_unused_sources(self, database: sqlite3.Connection) -> None:
        database.execute("DELETE FROM sources WHERE id NOT IN (SELECT source FROM points)")
        self._source_ids.clear()

    def _used_pages(self, database: sqlite3.Connection) -> int:
        return self._pragma(database, "page_count") - self._pragma(database, "freelist_count")

    @staticmethod
    def _pragma(database: sqlite3.Connection, name: str) -> int:
        return int(database.execute(f"PRAGMA {name}").fetchone()[0])
