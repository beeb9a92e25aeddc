"""Adapt pg_dump's SQL to another database and owner. Pure."""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterable, Iterator

from .local import MemberError, identifier

_OPENING = re.compile(rb"""--|['"]|(?<![\w$])\$(?:[A-Za-z_]\w*)?\$""")
_NAME = rb'(?:(?:"[^"]*")+|[^\s";\x27]+)'
_CREATE_DATABASE = re.compile(rb"CREATE DATABASE " + _NAME)
_OPTION = re.compile(
    rb" (ENCODING|LOCALE_PROVIDER|LOCALE|LC_COLLATE|LC_CTYPE|ICU_LOCALE|ICU_RULES|BUILTIN_LOCALE)"
    rb" = ((?:'[^']*')+|\w+)"
)
_DATABASE_SETTING = re.compile(rb"ALTER DATABASE " + _NAME + rb"(?= SET )")
_PRIVILEGE = re.compile(rb"GRANT |REVOKE |ALTER DEFAULT PRIVILEGES |ALTER ROLE ")
_OMITTED = re.compile(
    rb"(ALTER|COMMENT ON|DROP) DATABASE |\\connect |(RE)?SET SESSION AUTHORIZATION|SET default_tablespace "
    rb"|CREATE SCHEMA \"?public\"?;|ALTER .* OWNER TO " + _NAME + rb";\s*$"
)
_NEEDS_SUPERUSER = re.compile(
    rb"(CREATE|ALTER|COMMENT ON) (DATABASE|EXTENSION|EVENT TRIGGER|PUBLICATION|SERVER|USER MAPPING"
    rb"|FOREIGN DATA WRAPPER|CAST|OPERATOR (CLASS|FAMILY)) "
)
_COPY = re.compile(rb"COPY .* FROM stdin;\s*$", re.DOTALL)
_TRANSACTION_TIMEOUT = b"SET transaction_timeout = 0;"
"""pg_dump 17 and later always write this, and earlier servers reject it."""
_IF_SUPPORTED = b"SELECT pg_catalog.set_config(name, '0', false) FROM pg_catalog.pg_settings WHERE name = 'transaction_timeout';\n"


class Dump:
    """One pass over a dump. options: those of its CREATE DATABASE, as SQL. omitted_grants: counts statements."""

    def __init__(self, lines: Iterable[bytes], database: str, owner: str) -> None:
        """Read up to the first object. Raises MemberError."""
        self.options: dict[str, str] = {}
        self.omitted_grants = 0
        self._lines = _with_original_line_ends(iter(lines))
        self._database = identifier(database).encode()
        self._as_owner = f"SET ROLE {identifier(owner)};\n".encode()
        self._is_complete = False
        self._preamble: list[bytes] = []
        while statement := self._next_statement():
            if match := _CREATE_DATABASE.match(statement):
                pairs = _OPTION.findall(statement, match.end())
                self.options = {key.decode(): text.decode(errors="replace") for key, text in pairs}
            # A dump with --clean starts by dropping what an empty database does not have.
            elif not statement.startswith(
                (b"DROP ", b"ALTER TABLE ", b"SELECT pg_catalog.lo_unlink(")
            ):
                self._preamble.append(statement)
                if statement.startswith((b"CREATE ", b"COPY ", b"INSERT ")):
                    break

    def script(self) -> Iterator[bytes]:
        """Yield the input for a superuser's psql. Raises MemberError at the end if the dump is incomplete."""
        yield self._as_owner
        for statement in self._preamble:
            yield from self._adapt(statement)
        while statement := self._next_statement():
            yield from self._adapt(statement)
        if not self._is_complete:
            raise MemberError("the dump is truncated, or was not written by pg_dump")

    def _adapt(self, statement: bytes) -> Iterator[bytes]:
        if _CREATE_DATABASE.match(statement):
            raise MemberError("the dump has several databases. Dump each with `pg_dump --create`")
        if match := _DATABASE_SETTING.match(statement):
            statement = b"ALTER DATABASE " + self._database + statement[match.end() :]
        elif _OMITTED.match(statement):
            return
        if _PRIVILEGE.match(statement):
            self.omitted_grants += 1
        elif statement.startswith(_TRANSACTION_TIMEOUT):
            yield _IF_SUPPORTED
        elif _COPY.match(statement):
            # The table may belong to an extension.
            yield b"RESET ROLE;\n" + statement
            for line in self._lines:
                yield line
                if line in (b"\\.\n", b"\\.\r\n"):
                    yield self._as_owner
                    break
        elif _NEEDS_SUPERUSER.match(statement):
            yield b"RESET ROLE;\n" + statement + self._as_owner
        else:
            yield statement

    def _next_statement(self) -> bytes:
        """Return b"" at the end. pg_dump starts each statement on a new line."""
        lines: list[bytes] = []
        quote = b""
        for line in self._lines:
            if not lines:
                if line.startswith(b"-- PostgreSQL database cluster dump"):
                    raise MemberError("this is from pg_dumpall. Use `pg_dump --create` instead")
                self._is_complete |= line.startswith(b"-- PostgreSQL database dump complete")
                if line.startswith(b"--") or line.isspace():
                    continue
                if line.startswith(b"\\"):
                    return line
            self._is_complete = False
            lines.append(line)
            if not (quote := _open_quote(line, quote)) and line.rstrip().endswith(b";"):
                return b"".join(lines)
        return b""


def _with_original_line_ends(lines: Iterator[bytes]) -> Iterator[bytes]:
    """Windows and `docker exec -t` add a carriage return to every line, also inside strings. The first line is a comment."""
    first = next(lines, b"")
    is_converted = first.endswith(b"\r\n")
    for line in itertools.chain([first], lines):
        yield line[:-2] + b"\n" if is_converted and line.endswith(b"\r\n") else line


def _open_quote(line: bytes, quote: bytes) -> bytes:
    """Return the quote that is open after a line, given the one that was open before it."""
    position = 0
    while True:
        if quote:
            if (end := line.find(quote, position)) < 0:
                return quote
            position = end + len(quote)
        match = _OPENING.search(line, position)
        if match is None or match[0] == b"--":
            return b""
        quote, position = match[0], match.end()
