"""Take scheduled backups on the primary, and report when they or WAL archiving fail."""

from __future__ import annotations

import contextlib
import json
import os
import re
import time
from pathlib import Path

from . import configuration, misdated, repository, unarchived
from .local import (
    DATA,
    Json,
    MemberError,
    Settings,
    get,
    locked,
    log,
    read_json,
    read_settings,
    run,
    sql,
    write_file,
)

DAY_S = 86400
ARCHIVE_DELAY_S = 60
_RETRY_S = 30
_REFRESH_S = 300
_CATALOG = Path("/dev/shm/catalog.json")
_HANDLED_WARNING = re.compile(
    r"enabling delta checksum|resum(able|ed)|no prior backup exists|invalid page checksum|page misalignment"
)
"""pgBackRest deals with these itself, or marks the backup as damaged."""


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
    """Repair the archive, and take a backup of this type, or the one that is due. Raises MemberError."""
    stanza = settings["id"]
    with locked("backup"):
        if not (contents := repository.read(stanza)).backups:
            repository.pgbackrest(stanza, "stanza-create")
        current = sql("SELECT pg_walfile_name(pg_current_wal_lsn())")
        if unarchived.fill_gaps(stanza, contents, current):
            contents = repository.read(stanza)
        if misdated.delete_postdated(stanza, contents, time.time()):
            kind = "full"
        kind = kind or due(contents.backups, int(current[:8], 16), time.time())
        if not kind:
            try:
                if not survey(settings, contents)["gap"]:
                    return
            except MemberError as error:
                log(str(error))
        output = repository.pgbackrest(stanza, f"--type={kind or 'diff'}", "backup")
        listed = repository.list_backups(stanza)
        # The last clean backup and the WAL since then are the only way to get a damaged page back.
        if not (listed[-1].get("error") or misdated.may_have_jumped(listed)):
            output += "\n" + repository.pgbackrest(stanza, "expire")
        warnings = re.findall(r"WARN: (.*)", output)
        for warning in warnings:
            log(f"pgBackRest warns: {warning}")
        survey(settings, warnings=[w[:300] for w in warnings if not _HANDLED_WARNING.search(w)][:5])


def back_up_now(settings: Settings) -> None:
    """Take a full backup. Raises MemberError, also if it has damaged pages."""
    back_up(settings, "full")
    if damage := catalog().get("damage"):
        raise MemberError(damage)


def survey(
    settings: Settings,
    contents: repository.Contents | None = None,
    warnings: list[str] | None = None,
) -> Json:
    """Update and return the catalog. Raises MemberError."""
    stanza = settings["id"]
    contents = contents or repository.read(stanza)
    chains = contents.chains()
    usable = {chain.backup["label"] for chain in chains}
    rows = [
        {
            "label": backup["label"],
            "kind": backup["type"],
            "time_s": backup["timestamp"]["stop"],
            "size_bytes": backup["info"]["size"],
            "is_damaged": bool(backup.get("error")),
            "is_usable": backup["label"] in usable,
        }
        for backup in contents.backups
    ]
    has_gap = bool(rows) and all(chain.missing for chain in chains)
    document = {
        "backups": rows,
        "periods": repository.periods(stanza, chains),
        "gap": "the WAL archive has a gap, so the latest commits need a new backup"
        if has_gap
        else "",
        "damage": _damage(stanza, rows),
        "warnings": catalog().get("warnings", []) if warnings is None else warnings,
    }
    write_file(_CATALOG, json.dumps(document))
    return document


def catalog() -> Json:
    """Return what this primary last found in the repository, or {}."""
    return read_json(_CATALOG)


def _damage(stanza: str, rows: list[Json]) -> str:
    if not rows or not rows[-1]["is_damaged"]:
        return ""
    label = rows[-1]["label"]
    (info,) = json.loads(repository.pgbackrest(stanza, f"--set={label}", "--output=json", "info"))
    files = ", ".join(info["backup"][-1].get("error-list", [])[:5])
    clean = [row["label"] for row in rows if row["is_usable"] and not row["is_damaged"]]
    advice = f"Restores start from the clean backup {clean[-1]}" if clean else "No backup is clean"
    return (
        f"backup {label} found damaged pages (wrong checksums) in {files}. "
        f"{advice}, and none expires until a new one is clean"
    )


def flush(settings: Settings) -> None:
    """Archive everything up to now. Recovery stops only at a commit after its target, so add one."""
    sql("SET synchronous_commit = local; SELECT pg_logical_emit_message(true, 'nomadpy', '')")
    run("pgbackrest", f"--stanza={settings['id']}", "check")


def archive_delay_s() -> float:
    """Return how long the oldest WAL segment has waited to be archived."""
    for marker in sorted(DATA.glob("pg_wal/archive_status/*.ready")):
        with contextlib.suppress(FileNotFoundError):
            return time.time() - marker.stat().st_mtime
    return 0


def _backup_settings(settings: Settings) -> tuple[str, str]:
    return configuration.pgbackrest(settings), settings["backup_revision"]


class Schedule:
    """error: why the last attempt failed. checked: the revision of the settings that it used."""

    def __init__(self) -> None:
        self.error = self.checked = ""

    def run(self) -> None:
        """Never returns."""
        previous, finished_s, pause_s = None, 0.0, _RETRY_S
        while True:
            time.sleep(3)
            settings = read_settings()
            patroni = get("/patroni") if settings["backup"] else {}
            inputs = _backup_settings(settings), patroni.get("timeline")
            if (patroni.get("role"), patroni.get("state")) != ("primary", "running"):
                if patroni.get("role") == "replica":
                    _CATALOG.unlink(missing_ok=True)
                    self.error = ""
                continue
            if inputs != previous:
                pause_s = _RETRY_S
                time.sleep(3)  # Replicas and clients reconnect first.
            elif time.monotonic() - finished_s < self._interval_s(pause_s):
                continue
            try:
                configure(read_settings())
                back_up(settings)
                self.error = ""
            except (MemberError, OSError) as error:
                self.error = str(error)
                log(f"backup failed: {error}")
            previous, self.checked = inputs, settings["backup_revision"]
            finished_s = time.monotonic()
            pause_s = _RETRY_S if self.error else min(2 * pause_s, _REFRESH_S)

    def _interval_s(self, pause_s: int) -> int:
        known = catalog()
        if self.error or known.get("gap"):
            return _RETRY_S
        # A former primary may be about to fill an earlier gap.
        return pause_s if len(known.get("periods", ())) > 1 else _REFRESH_S
