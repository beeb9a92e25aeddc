"""How a dump is adapted. everyday.md imports real ones."""

import contextlib
import io
import random

import pytest

from nomadpy.postgres.image.member.dumps import Dump
from nomadpy.postgres.image.member.importing import database_options
from nomadpy.postgres.image.member.local import MemberError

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
