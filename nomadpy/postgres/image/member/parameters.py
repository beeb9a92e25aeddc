"""Validate and change the parameters that Patroni gives every member. All functions raise MemberError."""

from __future__ import annotations

import difflib
import os
import re
import shutil
import time
from pathlib import Path

from . import configuration, private_server
from .local import Json, MemberError, change, get, locked, run, shared_config, sql

_SCRATCH = Path("/tmp/parameter-test")
_PORT = 5435
_FOLLOW_MEMORY = ("shared_buffers", "effective_cache_size")
_MANAGED = re.compile(
    r"archive_(mode|command|library)|restore_command|recovery_(target.*|end_command|min_apply_delay)"
    r"|primary_.*|synchronous_standby_names|hot_standby|listen_addresses|port|cluster_name|unix_socket_.*"
    r"|data_directory|(config|hba|ident|external_pid)_file|ssl|ssl_(cert|key)_file|fsync|full_page_writes"
)
_PATRONI_MINIMUMS = {
    "max_connections": 25,
    "max_wal_senders": 3,
    "max_locks_per_transaction": 32,
    "max_replication_slots": 4,
    "max_worker_processes": 2,
    "wal_keep_size": 16,
}
"""Patroni replaces a lower value with its default, and only logs that."""


def of(config: Json) -> Json:
    """Return the parameters in Patroni's shared configuration."""
    return dict(config.get("postgresql", {}).get("parameters") or {})


def current() -> Json:
    """Return the parameters that are set for all members."""
    if not (config := get("/config")):
        raise MemberError("Patroni cannot read its configuration. Check that the servers are up")
    return of(config)


def check_name(name: str) -> None:
    """Reject a parameter that would have no effect, or would break failover or backups."""
    if name in _FOLLOW_MEMORY:
        raise MemberError(f"{name} follows the memory. Use `nomadpy postgres update -memory`")
    if _MANAGED.fullmatch(name):
        raise MemberError(f"{name} cannot be set, because failover, TLS or backups depend on it")


def update(values: Json) -> Json:
    """Apply values that pass validation, and return those that they replace. None restores a default."""
    before = current()
    for name, value in values.items():
        if value is not None:
            check_name(name)
        elif name not in before:
            _check_known([name])
    defaults = configuration.DEFAULT_PARAMETERS
    values = {name: defaults.get(name) if new is None else new for name, new in values.items()}
    validate({name: value for name, value in (before | values).items() if value is not None})
    store(values)
    return {name: before.get(name) for name in values}


def store(values: Json) -> None:
    """Apply values without validation."""
    change("/config", {"postgresql": {"parameters": values}}, method="PATCH")


def overridden() -> list[str]:
    """Return the parameters that ALTER SYSTEM has set on this member, which take precedence."""
    return sql("SELECT name FROM pg_file_settings WHERE sourcefile LIKE '%.auto.conf'").split()


def pending() -> list[str]:
    """Wait until this member has loaded the shared parameters, and return those that need a restart."""
    for _ in range(120):
        if of(shared_config()) == current():
            return pending_in(get("/patroni"))
        time.sleep(0.5)
    raise MemberError("Patroni has not loaded the new parameters. See the member's log")


def pending_in(patroni: Json) -> list[str]:
    """Return the parameters that need a restart according to Patroni's status."""
    # PostgreSQL keeps the flag of a parameter that was added and then removed again.
    reasons = patroni.get("pending_restart_reason") or {}
    return sorted(name for name, row in reasons.items() if row["old_value"] != row["new_value"])


def validate(values: Json) -> None:
    """Start an empty server with these parameters, and connect to it."""
    _check_known(list(values))
    flags = [f"--{name}={value}" for name, value in values.items() if not _MANAGED.fullmatch(name)]
    with locked("parameter-test"):
        shutil.rmtree(_SCRATCH, ignore_errors=True)
        try:
            run("initdb", "--no-sync", "--auth=trust", "--wal-segsize=16", str(_SCRATCH))
            _check_memory(flags)
            _check_start(flags)
        finally:
            shutil.rmtree(_SCRATCH, ignore_errors=True)


def _check_known(names: list[str]) -> None:
    known = sql("SELECT lower(name) FROM pg_settings").split()
    for name in names:
        if "." not in name and name.lower() not in known:
            similar = difflib.get_close_matches(name, known, 1)
            advice = f". Did you mean {similar[0]}?" if similar else ""
            raise MemberError(f'PostgreSQL has no parameter "{name}"{advice}')


def _check_memory(flags: list[str]) -> None:
    memory_mb = int(os.environ["NOMAD_MEMORY_LIMIT"])
    command = ("postgres", "-D", str(_SCRATCH), "-C", "shared_memory_size", *flags)
    try:
        needed_mb = int(run(*command, f"--shared_buffers={memory_mb // 4}MB"))
    except MemberError as error:
        reason = re.sub(r"[\d-]+ [\d:.]+ \w+ \[\d+\] (FATAL: )?|^postgres failed: ", "", str(error))
        raise MemberError(f"PostgreSQL would not start: {reason}") from None
    if needed_mb > memory_mb // 2:
        raise MemberError(
            f"PostgreSQL would need {needed_mb} MiB of shared memory, which is over half of "
            f"its {memory_mb} MiB. Raise that with `nomadpy postgres update -memory`"
        )


def _check_start(flags: list[str]) -> None:
    log_file = _SCRATCH / "log"
    overrides = (*flags, *private_server.options(_SCRATCH, _PORT))
    with private_server.running(_SCRATCH, _PORT, log_file, *overrides):
        rows = sql("SELECT name, setting FROM pg_settings WHERE vartype = 'integer'", port=_PORT)
    given = {flag[2:].partition("=")[0] for flag in flags}
    for name, _, value in (row.partition("|") for row in rows.splitlines()):
        if name in given & _PATRONI_MINIMUMS.keys() and int(value) < _PATRONI_MINIMUMS[name]:
            raise MemberError(f"{name} must be at least {_PATRONI_MINIMUMS[name]}")
    # An extension only warns about its own parameters.
    if warning := re.search(r"WARNING: +(.*parameter.*)", log_file.read_text(errors="replace")):
        raise MemberError(warning[1].removesuffix(", removing it"))
