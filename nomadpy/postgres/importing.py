"""Import a dump, or the database of a job that runs PostgreSQL. All functions raise CliError."""

import codecs
import contextlib
import gzip
import io
import itertools
import json
import zlib
from collections.abc import Iterator
from typing import NamedTuple

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.routes.jobs import job_allocations
from nomadpy.postgres import access, control, sessions
from nomadpy.postgres.record import Database
from nomadpy.runtime.printable import one_line

_CHUNK_BYTES = 32 << 10
_UNSUPPORTED_COMPRESSION = {
    b"\x28\xb5\x2f\xfd": "zstd",
    b"\x04\x22\x4d\x18": "lz4",
    b"\xfd7zXZ": "xz",
    b"BZh": "bzip2",
    b"PK\x03\x04": "zip",
}
# These are the variables of the official image. $0 is the SQL database, if the user chose one.
_AS_OWNER = """
value() { printenv "$1" || { file=$(printenv "$1_FILE") && cat "$file"; } || echo "$2"; }
command -v printenv >/dev/null || printenv() { env | sed -n "s/^$1=//p" | grep .; }
export PGUSER="$(value POSTGRES_USER "${PGUSER:-postgres}")" PGPASSWORD="$(value POSTGRES_PASSWORD "$PGPASSWORD")"
export PGDATABASE="${0:-$(value POSTGRES_DB "$PGUSER")}"
[ ! -S /tmp/.s.PGSQL.5432 ] || export PGHOST=/tmp
exec "$@"
"""
_SURVEY = """
SELECT json_build_array(
    current_database(),
    'B'::text < 'a'::text,
    (SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND client_addr IS NOT NULL),
    ARRAY(SELECT datname FROM pg_database WHERE NOT datistemplate AND datname NOT IN ('postgres', current_database())))
"""


class Source(NamedTuple):
    """A dump. is_archive: it needs pg_restore. sorts_bytewise: its server did, whatever its locale is called."""

    chunks: Iterator[bytes]
    is_archive: bool = False
    sorts_bytewise: bool = False


def from_file(file: io.BufferedReader) -> Source:
    """Read pg_dump's plain, custom or tar format, optionally compressed with gzip."""

    def read() -> Iterator[bytes]:
        try:
            reader = gzip.GzipFile(fileobj=file) if file.peek(1)[:1] == b"\x1f" else file
            while chunk := reader.read(_CHUNK_BYTES):
                yield chunk
        except (OSError, EOFError, zlib.error) as error:
            raise CliError(f"Cannot read the dump: {error}") from error

    chunks = read()
    head = next(chunks, b"").removeprefix(codecs.BOM_UTF8)
    for signature, name in _UNSUPPORTED_COMPRESSION.items():
        if head.startswith(signature):
            raise CliError(f"The dump is compressed with {name}. Decompress it first.")
    if head.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        raise CliError(
            "The dump is in UTF-16, as written by PowerShell's > operator, which can damage its data. "
            "Write it again with `pg_dump --file`."
        )
    is_archive = head.startswith((b"PGDMP", b"toc.dat"))
    if not is_archive and b"-- PostgreSQL database" not in head:
        raise CliError(
            "The input is not from pg_dump. To run other SQL, use `nomadpy postgres psql`."
        )
    return Source(itertools.chain([head], chunks), is_archive)


def from_job(client: Client, job_id: str, name: str, *, live: bool) -> Source:
    """Use the job's own pg_dump. name: its SQL database, or "" for the default. live: allow open connections."""
    alloc_id, task = _find_server(client, job_id)

    def run(*command: str) -> Iterator[bytes]:
        try:
            yield from sessions.stream(
                client, alloc_id, task, ["sh", "-c", _AS_OWNER, name, *command]
            )
        except sessions.CommandError as error:
            raise CliError(f'Cannot read the database of job "{job_id}": {error}') from error

    name, sorts_bytewise, connections, others = json.loads(b"".join(run("psql", "-XwAtc", _SURVEY)))
    if connections and not live:
        raise CliError(
            f'Job "{job_id}" has open connections, whose later writes would not be imported. '
            "Stop the application first, or add -live."
        )
    client.report(one_line(f'Copying the SQL database "{name}" from job "{job_id}"'))
    if others:
        client.warn(one_line(f"It also has {', '.join(others)}. Import each with -from-database."))
    return Source(run("pg_dump", "-w", "--create"), sorts_bytewise=sorts_bytewise)


def load(client: Client, database: Database, account: str, source: Source, locale: str) -> None:
    """Fill an empty SQL database, which is created if necessary. Its user owns every object."""
    access.provide_account(client, database, account)
    try:
        result = sessions.call(
            client,
            control.capable_primary(client, database.name),
            "import",
            source.chunks,
            name=account,
            locale=locale,
            is_archive=source.is_archive,
            sorts_bytewise=source.sorts_bytewise,
        )
    except sessions.CommandError as error:
        raise CliError(f"The import failed: {error}") from error
    tables = f"{result['tables']} table{'s' if result['tables'] != 1 else ''}"
    client.report(
        one_line(f'Imported {tables} into "{account}", with the collation {result["locale"]}.')
    )
    if result["omitted_grants"]:
        client.warn(
            f'The privileges and settings of the source\'s roles were left out. "{account}" owns everything.'
        )


def _find_server(client: Client, job_id: str) -> tuple[str, str]:
    allocs = job_allocations(client, job_id)
    running = [alloc for alloc in allocs if alloc.client_status == "running"]
    if len(running) != 1:
        raise CliError(
            f'Job "{job_id}" has {len(running)} running allocations instead of one. '
            "A Compose service's job is STACK-SERVICE. You can also import a file from `pg_dump --create`."
        )
    for task, state in (running[0].task_states or {}).items():
        if state.state == "running":
            with contextlib.suppress(sessions.CommandError):
                list(sessions.stream(client, running[0].id, task, ["pg_dump", "--version"]))
                return running[0].id, task
    raise CliError(f'No task of job "{job_id}" has pg_dump. Import a dump file instead.')
