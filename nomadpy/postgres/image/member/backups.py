"""Take scheduled backups on the primary, and report when they or WAL archiving fail."""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import time
from collections.abc import Iterator
from pathlib import Path

from . import configuration
from .local import DATA, Json, MemberError, Settings, get, log, read_settings, run, sql, write_file

DAY_S = 86400
ARCHIVE_DELAY_S = 60
_RETRY_S = 30
_REFRESH_S = 600
_LOCK = Path("/tmp/backup.lock")
_LAST = Path("/tmp/last-backup")


def configure(settings: Settings) -> None:
    """Write pgBackRest's configuration. WAL is archived once it exists."""
    if settings["backup"]:
        write_file(Path(configuration.S3_CA_FILE), settings["s3_ca"])
        write_file(Path(os.environ["PGBACKREST_CONFIG"]), configuration.pgbackrest(settings))
    else:
        Path(os.environ["PGBACKREST_CONFIG"]).unlink(missing_ok=True)


def due(backups: list[Json], timeline: int, now_s: float) -> str:
    """Return the type of backup to take now, or "". backups: from `pgbackrest info`, oldest first."""
    full = [backup["timestamp"]["stop"] for backup in backups if backup["type"] == "full"]
    if not full or now_s - full[-1] > 7 * DAY_S:
        return "full"
    # A primary that failed may have left a gap in the archive, which no restore could cross.
    is_new_primary = int(backups[-1]["archive"]["stop"][:8], 16) != timeline
    return "diff" if is_new_primary or now_s - backups[-1]["timestamp"]["stop"] > DAY_S else ""


def back_up(settings: Settings, kind: str = "") -> None:
    """Take a backup of this type, or the one that is due. Raises MemberError."""
    stanza = f"--stanza={settings['id']}"

    def listed() -> list[Json]:
        info = json.loads(run("pgbackrest", stanza, "--output=json", "info"))
        backups: list[Json] = info[0]["backup"] if info else []
        write_file(_LAST, str(backups[-1]["timestamp"]["stop"] if backups else 0))
        return backups

    with _locked():
        if not (backups := listed()):
            run("pgbackrest", stanza, "stanza-create")
        timeline = int(sql("SELECT pg_walfile_name(pg_current_wal_lsn())")[:8], 16)
        if kind := kind or due(backups, timeline, time.time()):
            run("pgbackrest", stanza, f"--type={kind}", "backup")
            listed()


def flush(settings: Settings) -> None:
    """Archive everything up to now. Recovery stops only at a commit after its target, so add one."""
    sql("SET synchronous_commit = local; SELECT pg_logical_emit_message(true, 'nomadpy', '')")
    run("pgbackrest", f"--stanza={settings['id']}", "check")


def last_backup_s() -> int:
    """Return when the newest backup finished, or 0."""
    return int(_LAST.read_text()) if _LAST.exists() else 0


def archive_delay_s() -> float:
    """Return how long the oldest WAL segment has waited to be archived."""
    for marker in sorted(DATA.glob("pg_wal/archive_status/*.ready")):
        with contextlib.suppress(FileNotFoundError):
            return time.time() - marker.stat().st_mtime
    return 0


@contextlib.contextmanager
def _locked() -> Iterator[None]:
    with _LOCK.open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


class Schedule:
    """error: why the last attempt failed. checked: the revision of the settings that it used."""

    def __init__(self) -> None:
        self.error = self.checked = ""

    def run(self) -> None:
        """Never returns."""
        previous, next_s = None, 0.0
        while True:
            time.sleep(3)
            settings = read_settings()
            patroni = get("/patroni") if settings["backup"] else {}
            inputs = settings, patroni.get("timeline")
            if (patroni.get("role"), patroni.get("state")) != ("primary", "running"):
                continue
            if inputs == previous and time.monotonic() < next_s:
                continue
            try:
                configure(read_settings())
                back_up(settings)
                self.error = ""
            except (MemberError, OSError) as error:
                self.error = str(error)
                log(f"backup failed: {error}")
            previous, self.checked = inputs, settings["backup_revision"]
            next_s = time.monotonic() + (_RETRY_S if self.error else _REFRESH_S)
