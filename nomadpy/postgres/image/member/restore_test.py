"""Restore the newest backup into scratch space on the primary, replay the archive up to the present, and check the result.

The copy has no background workers, so it runs no subscription or scheduled job.
"""

from __future__ import annotations

import json
import secrets
import shutil

from . import backups, private_server
from .local import VOLUME, Json, MemberError, Settings, locked, run, sql

SCRATCH = VOLUME / "restore-test"
_DATA = SCRATCH / "postgres"
_PORT = 5434
_WAL_BYTES = 128 << 20
_OPTIONS = (
    "--min_wal_size=32MB",
    "--max_wal_size=64MB",
    "--wal_keep_size=0",
    "--max_worker_processes=0",
    "--max_logical_replication_workers=0",
    "--autovacuum=off",
)


def report(settings: Settings, disk_bytes: int, download_bytes: int) -> None:
    """Print the result as JSON, for the agent. Raises MemberError."""
    with locked("restore-test"):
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
        *("--type=name", f"--target={target}", "--target-action=promote"),
        "restore",
    )
    try:
        with private_server.running(_DATA, _PORT, SCRATCH / "log", *_OPTIONS):
            # This connects to every database, and reads every table and B-tree index.
            run("pg_amcheck", f"--port={_PORT}", "--all", "--install-missing")
            has_checksums = sql("SHOW data_checksums", port=_PORT) == "on"
    except MemberError as error:
        if "recovery ended before configured recovery target" not in str(error):
            raise
        raise MemberError(
            "archived WAL is missing or damaged. Take a new backup with `nomadpy postgres backup`"
        ) from None
    if has_checksums:
        run("pg_checksums", "--check", str(_DATA))
