"""Archive the WAL that a primary had not archived when it was replaced.

A former primary sets its segments aside, because a rewind, a new copy and a replica's restartpoints all discard them.
In case it never returns, the new primary also uploads those that it still has from its time as a replica.
"""

from __future__ import annotations

import contextlib
import gzip
import os
import shutil
import sys
import tempfile
from pathlib import Path

from . import archive, repository
from .local import DATA, REWINDING, VOLUME, MemberError, Settings, locked, log, run

KEPT = VOLUME / "unarchived"
WAL = DATA / "pg_wal"
_NEGLIGIBLE_BYTES = 64 << 20


def set_aside() -> None:
    """Link the segments that wait to be archived, which works on a full disk."""
    if REWINDING.exists():
        return  # These may be partial copies of the new primary's segments.
    try:
        KEPT.mkdir(exist_ok=True)
        for marker in WAL.glob("archive_status/*.ready"):
            name = marker.stem
            if archive.SEGMENT.fullmatch(name) and not (KEPT / f"{name}.gz").exists():
                with contextlib.suppress(FileExistsError, FileNotFoundError):
                    os.link(WAL / name, KEPT / name)
    except OSError as error:
        log(f"cannot keep the WAL that is not archived yet: {error}")


def count() -> int:
    """Return how many segments are set aside."""
    return len({path.stem for path in KEPT.glob("0*")})


def compress() -> None:
    """Replace the links with copies, before PostgreSQL recycles the files. Raises OSError and MemberError."""
    with locked("unarchived"):
        for link in sorted(KEPT.glob("?" * 24)):
            data = link.read_bytes()
            if len(data) == archive.SEGMENT_BYTES and _is_intact(link):
                temporary = KEPT / "partial"
                temporary.write_bytes(gzip.compress(data, 1))
                run("sync", str(temporary))
                temporary.replace(link.with_suffix(".gz"))
            else:
                log(f"the WAL segment {link.name} was overwritten before it could be archived")
            link.unlink()


def upload(settings: Settings) -> None:
    """Archive what was set aside. Raises OSError and MemberError."""
    for file in sorted(KEPT.glob("*.gz")):
        marker = WAL / f"archive_status/{file.stem}.ready"
        if marker.exists() and not (DATA / "standby.signal").exists():
            return  # PostgreSQL or Patroni is about to archive it.
        if settings["backup"]:
            with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:
                segment = Path(directory, file.stem)
                segment.write_bytes(gzip.decompress(file.read_bytes()))
                _push(settings["id"], segment)
        with contextlib.suppress(FileNotFoundError):
            marker.rename(marker.with_suffix(".done"))
        file.unlink()


def make_room() -> None:
    """Give up the segments if they may be what keeps a replica from being rebuilt, because commits need that replica."""
    if sum(file.stat().st_size for file in KEPT.glob("*.gz")) > _NEGLIGIBLE_BYTES:
        log(f"the disk is full, so {count()} WAL segments that were never archived are discarded")
        shutil.rmtree(KEPT, ignore_errors=True)


def fill_gaps(stanza: str, contents: repository.Contents, current: str) -> bool:
    """Upload the primary's finished segments that the archive lacks, and return whether there were any."""
    lineage = local_lineage(int(current[:8], 16))
    oldest = min((backup["archive"]["start"] for backup in contents.backups), default=current)
    missing = [
        path
        for path in sorted(WAL.glob("?" * 24))
        if oldest <= path.name < current
        and path.name not in contents.segments
        and path.name == archive.segment_name(lineage, archive.segment_number(path.name))
        and (WAL / f"archive_status/{path.name}.done").exists()
    ]
    for path in missing:
        try:
            if _is_intact(path):
                _push(stanza, path)
        except (MemberError, FileNotFoundError) as error:
            log(f"cannot fill the gap at {path.name}: {error}")
            if path.exists():
                break
    return bool(missing)


def local_lineage(timeline: int) -> archive.Lineage:
    """Return a timeline's ancestors according to this member."""
    file = WAL / f"{timeline:08X}.history"
    return archive.parse_history(timeline, file.read_text() if file.exists() else "")


def _is_intact(segment: Path) -> bool:
    """A recycled segment is overwritten from its first page, whose header has its position."""
    with segment.open("rb") as file:
        position = int.from_bytes(file.read(16)[8:], sys.byteorder)
    return position == archive.segment_number(segment.name) * archive.SEGMENT_BYTES


def _push(stanza: str, segment: Path) -> None:
    # In a shared directory, two members would write to the same temporary file.
    lock = ("flock", "--timeout=30", f"/backups/{stanza}.lock") if Path("/backups").is_dir() else ()
    try:
        run(*lock, "pgbackrest", f"--stanza={stanza}", "archive-push", str(segment))
    except MemberError as error:
        # Two members' copies can differ in their padding.
        if "already exists" not in str(error):
            raise
    log(f"archived the leftover WAL segment {segment.name}")
