"""The `postgres` commands that work with the data in a database."""

import sys

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.cli.commands.alloc.exec import _TERMINAL_FLAGS
from nomadpy.cli.commands.postgres.members import execute
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import Flag, text
from nomadpy.postgres import (
    control,
    importing,
    operations,
)
from nomadpy.postgres.record import APP

DATABASE = text("database", "The SQL database, and its user. Defaults to app.", "name")


@command(
    "postgres psql [options] <name> [<args>...]",
    "Run psql on the primary, as the user app in the database app. Everything after the name is passed to psql, "
    "such as `-U postgres` for the superuser. Redirect stdin to run a local file.",
    flags=(DATABASE, *_TERMINAL_FLAGS),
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
    flags=(DATABASE,),
    operands=(1, None),
    flags_end_after=1,
    examples=("nomadpy postgres dump db --schema-only",),
)
def dump(call: Call) -> int:
    """Run pg_dump."""
    call.options.given |= {"i": False, "t": False}
    return _run_client(call, "pg_dump", "--username=postgres")


@command(
    "postgres import [options] <name> [<file>]",
    "Load a pg_dump file, or the database of a running job, into an empty SQL database with the same collation. "
    "The file can be in plain, custom or tar format, or - for stdin. If anything fails, nothing is imported.",
    flags=(
        DATABASE,
        text("from-job", "Copy from this job. A Compose service's job is STACK-SERVICE.", "job"),
        text("from-database", "The job's SQL database. Defaults to its POSTGRES_DB.", "name"),
        Flag("live", "Copy from the job even though applications are connected to it."),
        text("locale", "The locale to use instead of the dump's, such as en_US.utf8.", "name"),
    ),
    operands=(1, 2),
    examples=(
        "nomadpy postgres import db shop.dump",
        "nomadpy postgres import -from-job shop-db db",
    ),
)
def import_(call: Call) -> int:
    """Import a database."""
    client, options, path = call.client, call.options, call.operand(1)
    if bool(path) == bool(job_id := options.text("from-job")):
        raise UsageError("Specify either a file or -from-job")
    if path and options.given.keys() & {"from-database", "live"}:
        raise UsageError("-from-database and -live need -from-job")
    database = control.require(client, call.operand())

    def load(source: importing.Source) -> int:
        importing.load(
            client, database, options.text("database", APP), source, options.text("locale")
        )
        return 0

    if job_id:
        name = options.text("from-database")
        return load(importing.from_job(client, job_id, name, live=options.on("live")))
    try:
        with open(sys.stdin.fileno() if path == "-" else path, "rb") as file:
            return load(importing.from_file(file))
    except OSError as error:
        raise CliError(f"Cannot read {path}: {error.strerror}") from error


@command(
    "postgres extension [options] <name> <extension>...",
    "Create extensions, including those that need a superuser. The image has pgvector and those that come with "
    "PostgreSQL. Add others with `postgres update -package`.",
    flags=(DATABASE,),
    operands=(2, None),
    examples=("nomadpy postgres extension db vector",),
)
def extension(call: Call) -> int:
    """Create extensions."""
    database = control.require(call.client, call.operand())
    for name in call.operands[1:]:
        operations.create_extension(call.client, database, call.options.text("database", APP), name)
    return 0


def _run_client(call: Call, *program: str) -> int:
    arguments = call.operands[2:] if call.operand(1) == "--" else call.operands[1:]
    leader = control.primary(call.client, control.require(call.client, call.operand()).name)
    name = call.options.text("database", APP)
    return execute(
        call, leader, ["env", f"PGUSER={name}", f"PGDATABASE={name}", *program, *arguments]
    )
