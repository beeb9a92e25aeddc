"""Create a data directory: empty, from a backup, or as a copy of the primary."""

from __future__ import annotations

import contextlib
import json
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path

from . import backups
from .local import (
    STAGING,
    VOLUME,
    MemberError,
    Settings,
    log,
    publish_staging,
    request,
    run,
    sql,
    write_file,
)

_LOG = Path("/tmp/seed.log")
_RESTORED_TO = VOLUME / "restored-to"
_PRIVATE = (
    "--listen_addresses=",
    "--unix_socket_directories=/tmp",
    "--archive_mode=off",
    "--synchronous_standby_names=",
    "--shared_buffers=64MB",
    "--log_statement=none",
    "--timezone=UTC",
    f"--hba_file={STAGING}/pg_hba.conf",
    f"--ident_file={STAGING}/pg_ident.conf",
)
_RECOVERY_SETTING = re.compile(r"^(restore_command|recovery_target\w*) .*\n", re.MULTILINE)


def is_new(settings: Settings) -> bool:
    """Whether the database has never had a primary. Otherwise, an empty one must not take its place."""
    if settings["state"] != "creating":
        return False
    while True:
        status, text = request(
            f"/v1/kv/service/{settings['id']}/initialize", address="127.0.0.1:8500"
        )
        if status in (200, 404):
            return status == 404
        log(f"waiting for the node's built-in Consul API: {text}")
        time.sleep(2)


def create(settings: Settings) -> None:
    """Create the first member's data. Raises MemberError, and then leaves none."""
    with _staging(), _reading_backups(settings):
        backup_s = 0
        if settings["restore_source"]:
            backup_s = _restore(settings["restore_source"], settings["restore_time"])
        else:
            run("initdb", "--locale=C.UTF-8", "--data-checksums", "--auth=trust", str(STAGING))
        with _private_server():
            if not settings["restore_source"]:
                roles = "CREATE USER replicator REPLICATION; CREATE USER app;"
                sql(f"{roles} CREATE DATABASE app OWNER app", 300)
            for role in ("postgres", "replicator", "app"):
                if not sql(f"SELECT to_regrole('{role}')", 300):
                    log(f"the backup has no role named {role}, so it gets no new password")
                    continue
                password = settings[f"{role}_password"].replace("'", "''")
                sql(f"ALTER ROLE {role} PASSWORD '{password}'", 300)
        overrides = STAGING / "postgresql.auto.conf"
        overrides.write_text(_RECOVERY_SETTING.sub("", overrides.read_text()))
        write_file(
            _RESTORED_TO, str(max(backup_s, last_commit_s(_LOG.read_text(errors="replace"))))
        )


def restored_to_s() -> int:
    """Return the time up to which this member restored the database, or 0."""
    return int(_RESTORED_TO.read_text() or 0) if _RESTORED_TO.exists() else 0


def last_commit_s(server_log: str) -> int:
    """Return the time of the last commit that a recovery replayed, or 0 if there was none."""
    times = re.findall(
        r"last completed transaction was at log time ([\d-]+ [\d:.]+[+-][\d:]+)", server_log
    )
    return int(datetime.fromisoformat(times[-1]).timestamp()) if times else 0


@contextlib.contextmanager
def _reading_backups(settings: Settings) -> Iterator[None]:
    """A rehearsal's database knows the original's backup location only until it is restored."""
    backups.configure(
        settings | {"backup": settings["backup"] or settings.get("restore_backup", "")}
    )
    try:
        yield
    finally:
        backups.configure(settings)


def clone(connection: str) -> None:
    """Copy the primary's data."""
    with _staging():
        run("pg_basebackup", "-w", "--checkpoint=fast", "-D", str(STAGING), "-d", connection)
        # If the copy's first start is delayed, Patroni recovers it as a crashed primary, which
        # forks its WAL. Once it has run as a standby, that cannot happen.
        (STAGING / "standby.signal").touch()
        pg_ctl = ("pg_ctl", "-D", str(STAGING), "--timeout=86400")
        options = " ".join((*_PRIVATE, "--port=5433", "--primary_conninfo="))
        run(*pg_ctl, "-l", str(_LOG), "-o", options, "start")
        run(*pg_ctl, "stop")
        # Patroni would reuse these options.
        (STAGING / "postmaster.opts").unlink()


def choose_stanza(source: str, stanzas: list[str]) -> str:
    """Return the backup ID that a database's name or ID refers to. Raises MemberError."""
    matches = [stanza for stanza in stanzas if source in (stanza, stanza.rpartition("-")[0])]
    if len(matches) == 1:
        return matches[0]
    problem = "several databases" if matches else "no database"
    choices = ", ".join(matches or stanzas) or "none"
    raise MemberError(f'the backup location has {problem} named "{source}". Its IDs: {choices}')


@contextlib.contextmanager
def _staging() -> Iterator[None]:
    shutil.rmtree(STAGING, ignore_errors=True)
    try:
        yield
        publish_staging()
    finally:
        shutil.rmtree(STAGING, ignore_errors=True)


def _restore(source: str, target: str) -> int:
    """Return when the backup that it starts from ended."""
    stanza = choose_stanza(source, run("pgbackrest", "repo-ls", "backup").split())
    until = ("--type=time", f"--target={target}", "--target-action=promote") if target else ()
    run("pgbackrest", f"--stanza={stanza}", f"--pg1-path={STAGING}", *until, "restore")
    info = json.loads(run("pgbackrest", f"--stanza={stanza}", "--output=json", "info"))
    limit_s = datetime.fromisoformat(target).timestamp() if target else float("inf")
    ends = (int(backup["timestamp"]["stop"]) for backup in info[0]["backup"])
    return max((end_s for end_s in ends if end_s < limit_s), default=0)


@contextlib.contextmanager
def _private_server() -> Iterator[None]:
    """Finish recovery in a server that nobody else can reach, and that writes nothing to the source's archive."""
    options = (*_PRIVATE, "--hot_standby=off")
    with _LOG.open("w") as output:
        server = subprocess.Popen(["postgres", "-D", STAGING, *options], stderr=output)
    try:
        while subprocess.run(["pg_isready", "-q"]).returncode:
            if server.poll() is not None:
                raise MemberError(recovery_failure(_LOG.read_text(errors="replace")))
            time.sleep(0.5)
        log(_LOG.read_text(errors="replace")[-2000:])
        yield
    finally:
        server.terminate()
        server.wait()


def recovery_failure(server_log: str) -> str:
    """Explain why the server exited."""
    if "recovery ended before configured recovery target" in server_log:
        return "the archive has no commit after that time. Omit -to to restore all that it has"
    errors = re.findall(r"(?:FATAL|PANIC): +(?!the database system| )(.*)", server_log)
    return f"PostgreSQL did not start: {errors[-1] if errors else server_log[-300:]}"
