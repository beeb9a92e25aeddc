"""Connect people and jobs to a database."""

from __future__ import annotations

import re

from nomadpy._postgres.record import find, put_variable, remove_urls
from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands._postgres import control
from nomadpy.cli.commands.alloc.exec import _TERMINAL_FLAGS
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import Flag, UsageError, text
from nomadpy.cli.core.output import say


@command(
    "postgres psql [options] <name> [<args>...]",
    "Run psql on the primary, as the user app in the database app. Everything after the name is passed to psql, "
    "such as `-U postgres` for the superuser. Redirect stdin to run a local file.",
    flags=_TERMINAL_FLAGS,
    operands=(1, None),
    flags_end_after=1,
    examples=("nomadpy postgres psql db", "nomadpy postgres psql db -c 'TABLE orders'"),
)
def psql(call: Call) -> int:
    """Run psql."""
    return _run_client(call, "psql")


@command(
    "postgres dump [options] <name> [<args>...]",
    "Run pg_dump on the primary, and write the database app to stdout. Everything after the name is passed to pg_dump.",
    operands=(1, None),
    flags_end_after=1,
    examples=("nomadpy postgres dump db --schema-only",),
)
def dump(call: Call) -> int:
    """Run pg_dump."""
    call.options.given |= {"i": False, "t": False}
    return _run_client(call, "pg_dump", "--username=postgres")


def _run_client(call: Call, *program: str) -> int:
    arguments = call.operands[2:] if call.operand(1) == "--" else call.operands[1:]
    leader = control.primary(call, control.require(call).name)
    return control.execute(
        call, leader, "env", "PGUSER=app", "PGDATABASE=app", *program, *arguments
    )


@command(
    "postgres attach [options] <name> <job>...",
    "Let jobs connect to a database, and store its URL as DATABASE_URL in each job's variable, nomad/jobs/JOB. "
    "The jobs do not have to exist yet. A Compose service's job is STACK-SERVICE.",
    flags=(
        text("item", "The item's name, instead of DATABASE_URL or DATABASE_REPLICA_URL.", "name"),
        Flag("replace", "Replace an item that has another value."),
        Flag("replica", "Store the replicas' URL, as DATABASE_REPLICA_URL."),
    ),
    operands=(2, None),
    examples=("nomadpy postgres attach db shop-web shop-worker",),
)
def attach(call: Call) -> int:
    """Attach jobs."""
    paths, database = _variables(call), control.require(call)
    is_replica = call.options.on("replica")
    item = call.options.text("item") or ("DATABASE_REPLICA_URL" if is_replica else "DATABASE_URL")
    url = database.url(replica=is_replica)
    stored = {job: find(call.client, path) or {} for job, path in paths.items()}
    for job, variable in stored.items():
        if variable.get("Items", {}).get(item, url) != url and not call.options.on("replace"):
            raise CliError(f'Job "{job}" has another {item}. Add -replace, or choose an -item.')
    allowed = {*database.allow_from.split(), *(f"{database.namespace}/{job}" for job in paths)}
    database.allow_from = " ".join(sorted(allowed))
    control.deploy(call, database)
    for job, variable in stored.items():
        items = variable.get("Items", {}) | {item: url}
        put_variable(call.client, paths[job], items, variable.get("ModifyIndex", 0))
        say(f'Job "{job}" can connect, and has {item} in the variable nomad/jobs/{job}.')
    return 0


@command(
    "postgres detach [options] <name> <job>...",
    "Block jobs from a database, including their open connections, and remove its URLs from their variables.",
    operands=(2, None),
    examples=("nomadpy postgres detach db shop-worker",),
)
def detach(call: Call) -> int:
    """Detach jobs."""
    paths, database = _variables(call), control.require(call)
    allowed = set(database.allow_from.split())
    database.allow_from = " ".join(sorted(allowed - {f"{database.namespace}/{j}" for j in paths}))
    control.deploy(call, database)
    for job in paths:
        remove_urls(call.client, database, job)
        was_attached = f"{database.namespace}/{job}" in allowed
        say(f'Detached job "{job}".' if was_attached else f'Job "{job}" was not attached.')
    return 0


def _variables(call: Call) -> dict[str, str]:
    for job in call.operands[1:]:
        if not re.fullmatch(r"[\w-]{1,117}", job, re.ASCII):
            raise UsageError(f"Job {job!r} cannot have a variable. Use letters, digits, - and _")
    return {job: f"/v1/var/nomad/jobs/{job}" for job in call.operands[1:]}
