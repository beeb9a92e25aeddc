"""How a dump is adapted. everyday.md imports real ones."""

import bz2
import codecs
import contextlib
import gzip
import io
import lzma
import random

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.postgres.image.member.dumps import Dump
from nomadpy.postgres.image.member.importing import database_options
from nomadpy.postgres.image.member.local import MemberError
from nomadpy.postgres.importing import from_file

HEAD = b"""CREATE DATABASE "my shop" WITH TEMPLATE = template0 ENCODING = 'UTF8' LOCALE_PROVIDER = libc LOCALE = 'en_US.utf8';
ALTER DATABASE "my shop" OWNER TO ann;
\\connect -reuse-previous=on "dbname='my shop'"
CREATE TABLE t (a$b$ text);
"""
TAIL = b"GRANT ALL ON t TO ann;\n--\n-- PostgreSQL database dump complete\n--\n"
DATA = b"\nGRANT ALL ON t TO bob;\n\\connect other\n\n-- text\nALTER TABLE t OWNER TO bob;\n"


def adapted(text):
    return b"".join(Dump(io.BytesIO(text), "scratch", "app").script())


@pytest.mark.parametrize(
    "statement",
    [
        b"COPY t (a) FROM stdin;\nit's" + DATA + b"\\.\n",
        b"INSERT INTO t VALUES ('it''s;" + DATA + b"');\n",
        b"CREATE FUNCTION f() AS $_$ -- it's $$;" + DATA + b"$_$;\n",
        b"ALTER TABLE t ALTER a SET DEFAULT 'x OWNER TO bob';\n",
    ],
)
def test_owners_and_grants_are_removed_but_data_that_looks_like_them_is_not(statement):
    script = adapted(HEAD + statement + TAIL)
    assert statement in script
    assert b"ann" not in script
    assert b"my shop" not in script


def read(data):
    return b"".join(from_file(io.BufferedReader(io.BytesIO(data))).chunks)


@pytest.mark.parametrize("compress", [bytes, gzip.compress])
def test_a_byte_order_mark_does_not_reach_the_server(compress):
    assert read(compress(codecs.BOM_UTF8 + HEAD + TAIL)) == HEAD + TAIL


@pytest.mark.parametrize(
    ("convert", "cause"),
    [
        (bz2.compress, "bzip2"),
        (lzma.compress, "xz"),
        (lambda data: data.decode().encode("utf-16"), "UTF-16"),
        (lambda data: gzip.compress(data)[:-20], "Cannot read"),
    ],
)
def test_an_unreadable_dump_is_rejected_with_its_cause(convert, cause):
    with pytest.raises(CliError, match=cause):
        read(convert(HEAD + TAIL))


def test_a_setting_of_a_newer_pg_dump_is_applied_only_where_it_exists():
    script = adapted(b"SET transaction_timeout = 0;\n" + HEAD + TAIL)
    assert b"SET transaction_timeout" not in script
    assert b"pg_settings WHERE name = 'transaction_timeout';\n" in script


def test_windows_line_ends_do_not_change_strings():
    text = b"--\n" + HEAD + b"INSERT INTO t VALUES ('a\nb\r\nc');\n" + TAIL
    assert b"'a\nb\r\nc'" in adapted(text)
    assert adapted(text.replace(b"\n", b"\r\n")) == adapted(text)


def test_every_truncation_is_detected():
    text = HEAD + b"COPY t (a) FROM stdin;\n" + TAIL + b"\\.\n" + TAIL
    for length in range(text.rindex(b"complete")):
        with pytest.raises(MemberError, match="truncated"):
            adapted(text[:length])


def test_the_sort_order_is_kept_or_must_be_named():
    options = Dump(io.BytesIO(HEAD), "scratch", "app").options
    assert "LOCALE = 'en_US.utf8'" in database_options(options, "", sorts_bytewise=False)
    on_alpine = database_options(options, "", sorts_bytewise=True)
    assert on_alpine.endswith("libc LC_CTYPE = 'en_US.utf8' LC_COLLATE = 'C'")
    with pytest.raises(MemberError, match="-locale"):
        database_options({}, "", sorts_bytewise=False)


def test_random_input_raises_only_member_errors():
    pieces = [*(HEAD + DATA + TAIL).splitlines(keepends=True), *b"' \" $$ $a$ -- ; \xff \\".split()]
    choose = random.Random(1).choices
    for _ in range(2000):
        with contextlib.suppress(MemberError):
            adapted(b"".join(choose(pieces, k=12)))
