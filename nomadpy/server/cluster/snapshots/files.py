"""Keep snapshots in a directory: write each to a temporary file, read it back in full, rename it, delete the oldest.

    PREFIX-20261123T094558.123Z-INDEX.snap      the archive of state/persistence/archive.py, as from `operator snapshot save`

Everything here but `meta_of` blocks on the disk and must run in a thread.
"""

import contextlib
import os
import re
import tempfile
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import IO

from nomadpy.backups.encryption import BackupKeys, encrypt_for, new_key, recipient_of
from nomadpy.models.gotime import from_ns
from nomadpy.runtime.errors import CorruptionError
from nomadpy.runtime.files.atomic_file import sync_path
from nomadpy.server.kernel.core import Core
from nomadpy.state.engine.modules import Schema
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.persistence import archive
from nomadpy.state.persistence.row_decoder import Present

UNVERIFIED = ".unverified"
_STAMP = "%Y%m%dT%H%M%S"


def meta_of(core: Core, snapshot: Snapshot) -> archive.Meta:
    """Return the metadata of a snapshot that is saved now."""
    now_ns, term = core.clock.now_ns(), core.raft.term
    return archive.Meta(
        id=f"{term}-{snapshot.index}-{now_ns // 1_000_000}",
        index=snapshot.index,
        term=term,
        created=from_ns(now_ns),
        by=core.settings.member_name,
        servers=[
            archive.Server(p.id, p.address, "Voter" if votes else "Nonvoter")
            for p, votes in core.raft.peers()
        ],
    )


def write_archive(
    file: IO[bytes], meta: archive.Meta, chunks: Iterable[bytes], recipients: Sequence[str]
) -> None:
    """Write a snapshot, encrypted if there are any recipients. Raises OSError and CorruptionError."""
    if not recipients:
        archive.write(file, meta, chunks)
        return
    with tempfile.TemporaryFile() as plain:
        archive.write(plain, meta, chunks)
        encrypt_for(recipients, plain, file)


def read_encrypted(
    file: IO[bytes], keys: BackupKeys, schema: Schema, present: Present | None = None
) -> archive.Contents:
    """Like `archive.read`, for an encrypted snapshot."""
    with tempfile.TemporaryFile() as plain:
        keys.decrypt(file, plain)
        plain.seek(0)
        return archive.read(plain, schema, present)


class SnapshotFolder:
    """The snapshots with one prefix in one directory."""

    def __init__(self, path: str, prefix: str) -> None:
        self._path = Path(path)
        self._name_pattern = re.compile(
            rf"{re.escape(prefix)}-(\d{{8}}T\d{{6}})\.(\d{{3}})Z-\d+\.snap({re.escape(UNVERIFIED)})?"
        )
        self._prefix = prefix

    def newest(self) -> tuple[int, Path] | None:
        """Return the time and path of the newest snapshot. Raises OSError."""
        names = self._names()
        if not names:
            return None
        match = self._name_pattern.fullmatch(names[-1])
        assert match is not None
        saved_at = _parse_stamp(match[1])
        assert saved_at is not None
        return int(saved_at.timestamp()) * 1000 + int(match[2]), self._path / names[-1]

    def write(
        self,
        meta: archive.Meta,
        now_ns: int,
        chunks: Iterable[bytes],
        schema: Schema,
        recipients: Sequence[str] = (),
    ) -> Path:
        """Write and verify a snapshot atomically, and return its path. Raises OSError, CorruptionError."""
        self._path.mkdir(mode=0o700, parents=True, exist_ok=True)
        saved_at = datetime.fromtimestamp(now_ns // 1_000_000_000, UTC)
        millis = now_ns // 1_000_000 % 1000
        name = f"{self._prefix}-{saved_at.strftime(_STAMP)}.{millis:03d}Z-{meta.index}.snap"
        path, temporary = self._path / name, self._path / (name + UNVERIFIED)
        check_key = new_key() if recipients else ""
        if check_key:
            recipients = [*recipients, recipient_of(check_key)]
        try:
            flags = os.O_RDWR | os.O_CREAT | os.O_TRUNC
            with open(os.open(temporary, flags, 0o600), "w+b") as file:
                write_archive(file, meta, chunks, recipients)
                file.flush()
                os.fsync(file.fileno())
            # Verify what is on the disk, not what is in the page cache.
            with temporary.open("rb") as file:
                _drop_page_cache(file.fileno())
                if check_key:
                    read = read_encrypted(file, BackupKeys(temporary, check_key), schema)
                else:
                    read = archive.read(file, schema)
            read.state.close()
            if read.meta != meta:
                raise CorruptionError(
                    f"{temporary}: verification failed: the file does not match the snapshot that was "
                    "written"
                )
            temporary.rename(path)
            sync_path(self._path)
        except BaseException:
            with contextlib.suppress(OSError):
                temporary.unlink(missing_ok=True)
            raise
        return path

    def keep(self, count: int, just_saved: str = "") -> list[str]:
        """Delete all but the newest `count` snapshots, and unverified leftovers. Return their names. Raises OSError.

        just_saved: the name of a snapshot that counts as the newest, even if the clock was set back. Later names then go first.
        """
        names = sorted(self._names(), key=lambda name: name <= just_saved)
        expired = names[: max(0, len(names) - count)] + self._names(unverified=True)
        for name in expired:
            (self._path / name).unlink(missing_ok=True)
        return expired

    def _names(self, *, unverified: bool = False) -> list[str]:
        try:
            matches = [self._name_pattern.fullmatch(name) for name in os.listdir(self._path)]
        except FileNotFoundError:
            return []
        return sorted(
            m[0]
            for m in matches
            if m is not None and bool(m[3]) == unverified and _parse_stamp(m[1]) is not None
        )


def _parse_stamp(stamp: str) -> datetime | None:
    """Parse the time in a file name. A file with an invalid time is not ours."""
    try:
        return datetime.strptime(stamp, _STAMP).replace(tzinfo=UTC)
    except ValueError:
        return None


def _drop_page_cache(descriptor: int) -> None:
    """Evict a synced file from the page cache, so that the next read comes from the disk.

    This is advisory and drops only clean pages. It has no effect on tmpfs and some network and FUSE file systems, where
    verification reads the cache but still detects an incorrectly written file. O_DIRECT would not help, because those
    file systems reject it or serve it from the same cache.
    """
    with contextlib.suppress(OSError):
        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
