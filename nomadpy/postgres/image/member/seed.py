"""Create a data directory: empty, from a backup, or as a copy of the primary."""

from __future__ import annotations

import contextlib
import json
import re
import shutil
import time
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path

from . import accounts, archive, backups, configuration, private_server, repository, unarchived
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
_WARNING = VOLUME / "restore-warning"
_MAX_WARNINGS = 5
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
        source = settings["restore_source"]
        with _restored(source, settings["restore_time"]) if source else _initialized():
            _set_passwords(settings)
        overrides = STAGING / "postgresql.auto.conf"
        overrides.write_text(_RECOVERY_SETTING.sub("", overrides.read_text()))


def _set_passwords(settings: Settings) -> None:
    accounts.revoke_all()
    for role in ("postgres", "replicator", "app"):
        if sql(f"SELECT to_regrole('{role}')", 300):
            accounts.set_password(role, settings[f"{role}_password"])
        else:
            log(f"the backup has no role named {role}, so it gets no new password")
    for name, account in json.loads(settings.get("accounts") or "{}").items():
        try:
            for login in filter(None, (account["previous"], account["login"])):
                accounts.provide(name, login["user"], login["password"])
        except MemberError as error:
            _warn(f'The URL of the database "{name}" does not work: {error}.')


def restored_to_s() -> int:
    """Return the time up to which this member restored the database, or 0."""
    return int(_RESTORED_TO.read_text() or 0) if _RESTORED_TO.exists() else 0


def restore_warning() -> str:
    """Return what the user must know about the restored data, or ""."""
    return _WARNING.read_text() if _WARNING.exists() else ""


def _warn(sentence: str) -> None:
    write_file(_WARNING, f"{restore_warning()} {sentence}".lstrip())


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
        try:
            run("pg_basebackup", "-w", "--checkpoint=fast", "-D", str(STAGING), "-d", connection)
        except MemberError as error:
            if "No space left" in str(error):
                unarchived.make_room()
            raise
        # If the copy's first start is delayed, Patroni recovers it as a crashed primary, which
        # forks its WAL. Once it has run as a standby, that cannot happen.
        (STAGING / "standby.signal").touch()
        pg_ctl = ("pg_ctl", "-D", str(STAGING), "--timeout=86400")
        options = " ".join((*private_server.options(STAGING, 5433), "--primary_conninfo="))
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


@contextlib.contextmanager
def _initialized() -> Iterator[None]:
    run("initdb", "--locale=C.UTF-8", "--data-checksums", "--auth=trust", str(STAGING))
    # A replica can copy the data and start before Patroni has published the shared parameters, and this one needs a restart.
    name = "superuser_reserved_connections"
    with (STAGING / "postgresql.conf").open("a") as file:
        file.write(f"{name} = {configuration.DEFAULT_PARAMETERS[name]}\n")
    with private_server.running(STAGING, 5432, _LOG):
        roles = "CREATE USER replicator REPLICATION; CREATE USER app;"
        sql(f"{roles} CREATE DATABASE app OWNER app", 300)
        yield


@contextlib.contextmanager
def _restored(source: str, target: str) -> Iterator[None]:
    """Enter with a running server, but only if it has every commit that was requested."""
    stanza = choose_stanza(source, run("pgbackrest", "repo-ls", "backup").split())
    chains = repository.read(stanza).chains()
    target_s = datetime.fromisoformat(target).timestamp() if target else float("inf")
    chain = archive.choose(chains, target_s)
    _WARNING.unlink(missing_ok=True)
    _restore_files(stanza, chain, target)
    with contextlib.ExitStack() as server:
        try:
            server.enter_context(private_server.running(STAGING, 5432, _LOG))
        except MemberError as error:
            if "recovery ended before configured recovery target" not in str(error):
                raise
        server_log = _LOG.read_text(errors="replace")
        log(server_log[-2000:])
        if problem := archive.shortfall(chains, chain, server_log, has_target=bool(target)):
            raise MemberError(problem)
        write_file(_RESTORED_TO, str(max(chain.start_s - 1, archive.last_commit_s(server_log))))
        if chain.backup.get("error"):
            _warn("No clean backup covers that time, so the restored data has damaged pages.")
        yield


def _restore_files(stanza: str, chain: archive.Chain, target: str) -> None:
    options = [f"--pg1-path={STAGING}", f"--set={chain.backup['label']}"]
    # PostgreSQL's search for the latest timeline ends at the first history file that is missing.
    timeline = max(chain.lineage)
    is_own = timeline == int(chain.backup["archive"]["stop"][:8], 16)
    options.append(f"--target-timeline={'current' if is_own else timeline}")
    if target:
        options += ["--type=time", f"--target={target}", "--target-action=promote"]
    if output := repository.pgbackrest(stanza, *options, "restore"):
        log(output)
    for warning in list(dict.fromkeys(re.findall(r"WARN: (.*)", output)))[:_MAX_WARNINGS]:
        _warn(f"pgBackRest warns: {warning[:300].rstrip('.')}.")
