"""Load a dump from stdin into a scratch database, which replaces an empty one only if all of it loads."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator

from . import accounts
from .dumps import Dump
from .local import SESSION, Json, MemberError, identifier, literal, locked, sql

_SCRATCH = "nomadpy_import"
_LONG_S = 86400
_OWN_OBJECTS = """
SELECT count(*) FROM (
    SELECT tableoid, oid FROM pg_class WHERE relkind IN ('r', 'p', 'v', 'm', 'S', 'f')
    UNION ALL SELECT tableoid, oid FROM pg_proc
    UNION ALL SELECT tableoid, oid FROM pg_largeobject_metadata
) object (class, id)
WHERE id >= 16384 AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (class, id, 'e'))
"""
_LOCALE = """
SELECT coalesce(to_json(d) ->> 'datlocale', datcollate) FROM pg_database d WHERE datname = current_database()
"""


def load(name: str, locale: str, *, is_archive: bool, sorts_bytewise: bool) -> Json:
    """locale: overrides the dump's. sorts_bytewise: the source ignores its locale, as on Alpine. Raises MemberError."""
    with locked("import"):
        if not sql(f"SELECT 1 FROM pg_database WHERE datname = {literal(name)}"):
            # An earlier import was interrupted just before its last step.
            sql(f"CREATE DATABASE {identifier(name)} OWNER {identifier(name)}", _LONG_S)
        _require_empty(name)
        dump = Dump(_extracted() if is_archive else sys.stdin.buffer, _SCRATCH, name)
        options = database_options(dump.options, locale, sorts_bytewise=sorts_bytewise)
        _drop(_SCRATCH)
        try:
            _create(name, options)
            _run_script(dump.script())
            for extension in sql("SELECT extname FROM pg_extension", database=name).splitlines():
                accounts.create_extension(_SCRATCH, extension)
            sql("ANALYZE", _LONG_S, database=_SCRATCH)
            _require_empty(name)
            _drop(name)
            sql(f"ALTER DATABASE {_SCRATCH} RENAME TO {identifier(name)}", _LONG_S)
        finally:
            _drop(_SCRATCH)
    accounts.make_private(name)
    return {
        "tables": int(sql("SELECT count(*) FROM pg_stat_user_tables", 60, database=name)),
        "locale": sql(_LOCALE, database=name),
        "omitted_grants": dump.omitted_grants,
    }


def database_options(dumped: dict[str, str], locale: str, *, sorts_bytewise: bool) -> str:
    """Return the options of CREATE DATABASE that keep the source's sort order. Raises MemberError."""
    options = dict(dumped)
    if locale:
        options = {"ENCODING": dumped.get("ENCODING", "'UTF8'"), "LOCALE": literal(locale)}
    elif not options.keys() & {"LOCALE", "LC_COLLATE"}:
        raise MemberError(
            "the dump does not name its collation, so ORDER BY could change. Write it with "
            "`pg_dump --create`, or pass the source's with -locale, such as -locale en_US.utf8"
        )
    elif sorts_bytewise and options.get("LOCALE_PROVIDER", "libc") == "libc":
        options.setdefault("LC_CTYPE", options.pop("LOCALE", "'C'"))
        options["LC_COLLATE"] = "'C'"
    return " ".join(f"{key} = {value}" for key, value in options.items())


def _require_empty(name: str) -> None:
    if int(sql(_OWN_OBJECTS, 60, database=name)):
        raise MemberError(
            f'the database "{name}" is not empty, and an import never overwrites data. Choose another with -database'
        )


def _drop(name: str) -> None:
    sql(f"DROP DATABASE IF EXISTS {identifier(name)} WITH (FORCE)", _LONG_S)


def _create(owner: str, options: str) -> None:
    try:
        sql(
            f"CREATE DATABASE {_SCRATCH} OWNER {identifier(owner)} TEMPLATE template0 {options}",
            300,
        )
    except MemberError as error:
        if "locale name" not in str(error):
            raise
        raise MemberError(
            f"{error}. To add every locale, use `nomadpy postgres update -package locales-all`"
        ) from None


def _extracted() -> Iterator[bytes]:
    """Yield the SQL of an archive in pg_dump's custom or tar format."""
    command = ["pg_restore", "--create", "--file=-"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as restore:
        yield from restore.stdout or ()
    if restore.returncode:
        raise MemberError("pg_restore cannot read the dump")


def _run_script(script: Iterator[bytes]) -> None:
    command = ["psql", "-Xq", "-vON_ERROR_STOP=1", "-vVERBOSITY=terse", "-o/dev/null", _SCRATCH]
    with tempfile.TemporaryFile("w+", errors="replace") as errors:
        psql = subprocess.Popen(
            command, stdin=subprocess.PIPE, stderr=errors, env=os.environ | {"PGOPTIONS": SESSION}
        )
        assert psql.stdin is not None
        with contextlib.suppress(BrokenPipeError), psql.stdin:
            psql.stdin.writelines(script)
        if psql.wait():
            errors.seek(0)
            reason = errors.read().rpartition("ERROR:")[2].strip()[:500]
            if "extension" in reason:
                reason += ". Add its Debian package with `nomadpy postgres update -package PACKAGE`"
            raise MemberError(f"the dump failed to load: {reason}")
