"""Restore the newest backup into scratch space on the primary, and replay the archive up to the present.

The copy stops at the end of recovery. It therefore starts no timeline, and runs no subscription or background job.
"""

from __future__ import annotations

import fcntl
import json
import secrets
import shutil
import subprocess
from pathlib import Path

from . import backups
from .local import VOLUME, Json, MemberError, Settings, run, sql
from .seed import recovery_failure

SCRATCH = VOLUME / "restore-test"
_DATA = SCRATCH / "postgres"
_LOCK = Path("/tmp/restore-test.lock")
_WAL_BYTES = 128 << 20
_OPTIONS = (
    "--listen_addresses=",
    "--unix_socket_directories=/tmp",
    "--port=5434",
    "--archive_mode=off",
    "--hot_standby=off",
    "--shared_buffers=32MB",
    "--min_wal_size=32MB",
    "--max_wal_size=64MB",
    "--logging_collector=off",
    "--log_destination=stderr",
    "--log_min_messages=warning",
    "--lc_messages=C",
    f"--data_directory={_DATA}",
)


def report(settings: Settings, disk_bytes: int, download_bytes: int) -> None:
    """Print the result as JSON, for the agent. Raises MemberError."""
    with _LOCK.open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        shutil.rmtree(SCRATCH, ignore_errors=True)
        try:
            print(json.dumps(_test(settings, disk_bytes, download_bytes)))  # noqa: T201
        finally:
            shutil.rmtree(SCRATCH, ignore_errors=True)


def _test(settings: Settings, disk_bytes: int, download_bytes: int) -> Json:
    info = json.loads(run("pgbackrest", f"--stanza={settings['id']}", "--output=json", "info"))
    if not info or not info[0]["backup"]:
        raise MemberError("the repository has no readable backup of the database")
    newest = info[0]["backup"][-1]
    current = int(sql("SELECT sum(pg_database_size(oid)) FROM pg_database", 300))
    on_disk = max(newest["info"]["size"], current) + _WAL_BYTES
    download = newest["info"]["repository"].get("size", on_disk) + _archived_bytes(
        settings, newest["archive"]["start"]
    )
    for needed, limit, name in (
        (
            on_disk,
            disk_bytes,
            "the disk budget. Raise it with `nomadpy backup enable -test-disk SIZE`",
        ),
        (
            download,
            download_bytes,
            "the remaining download budget. Raise it with `nomadpy backup enable -test-download SIZE`",
        ),
        (on_disk, shutil.disk_usage(VOLUME).free // 2, "half of the host's free disk space"),
    ):
        if needed > limit:
            return {"note": f"Not tested, because {needed >> 20} MiB exceeds {name}"}
    try:
        _restore(settings, newest["label"])
    except MemberError as error:
        return {"error": str(error), "downloaded_bytes": download}
    return {"passed": True, "downloaded_bytes": download}


def _archived_bytes(settings: Settings, first_segment: str) -> int:
    files = json.loads(
        run("pgbackrest", "--output=json", "--recurse", "repo-ls", f"archive/{settings['id']}")
    )
    return sum(
        file.get("size", 0)
        for path, file in files.items()
        if path.rpartition("/")[2] >= first_segment
    )


def _restore(settings: Settings, label: str) -> None:
    # Without a target, PostgreSQL would mistake a missing or damaged segment for the end of the archive.
    target = f"nomadpy-test-{secrets.token_hex(8)}"
    sql(f"SELECT pg_create_restore_point('{target}')")
    backups.flush(settings)
    SCRATCH.mkdir()
    run(
        "pgbackrest",
        f"--stanza={settings['id']}",
        f"--set={label}",
        f"--pg1-path={_DATA}",
        f"--tablespace-map-all={SCRATCH / 'tablespaces'}",
        *("--type=name", f"--target={target}", "--target-action=shutdown"),
        "restore",
    )
    server_log = subprocess.run(
        ["postgres", "-D", _DATA, *_OPTIONS], capture_output=True, errors="replace"
    ).stderr
    if "recovery ended before configured recovery target" in server_log:
        raise MemberError(
            "archived WAL is missing or damaged. Take a new backup with `nomadpy postgres backup`"
        )
    if f'recovery stopping at restore point "{target}"' not in server_log:
        raise MemberError(recovery_failure(server_log))
