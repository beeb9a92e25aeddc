"""The checkers accept a user's correct database code, and reject code with a bug."""

import itertools
import sqlite3
import threading

import pytest

from nomadpy.faults.databases import ConsistencyCheck, ConsistencyError

pytestmark = pytest.mark.real_time


class Table:
    def __init__(self, path, after_write):
        self.db, self.after_write = sqlite3.connect(path, isolation_level=None), after_write
        self.db.execute("PRAGMA synchronous = OFF")
        self.db.execute(
            "CREATE TABLE IF NOT EXISTS log (key, value, version, UNIQUE (key, version))"
        )
        self.close = self.db.close

    def rows(self, key):
        query = "SELECT value, version FROM log WHERE key = ? ORDER BY rowid"
        return self.db.execute(query, [key]).fetchall()

    def insert(self, key, value, version=None):
        cursor = self.db.execute(
            "INSERT OR IGNORE INTO log VALUES (?, ?, ?)", [key, value, version]
        )
        self.after_write(self.db)
        return cursor.rowcount == 1


class Register(Table):
    def read(self, key):
        return next(reversed(self.rows(key)), None)

    def compare_and_set(self, key, value, version):
        return self.insert(key, value, version + 1)


class Counter(Table):
    add = Table.insert

    def read(self, key):
        return sum(value for value, _ in self.rows(key))


class Append(Table):
    append = Table.insert

    def read(self, key):
        return [value for value, _ in self.rows(key)]


def run(tmp_path, kind, trouble, writes=150, **options):
    numbers, enough = itertools.count(1), threading.Event()

    def after_write(db):
        if (number := next(numbers)) >= writes:
            enough.set()
        if number % 30 == 0:
            trouble(db)

    name, path = kind.__name__.lower(), tmp_path / "db"
    with ConsistencyCheck(name, lambda: kind(path, after_write), rate=2000, **options) as check:
        assert enough.wait(60)
    return check


def lose_the_response(_):
    raise ConnectionResetError


@pytest.mark.parametrize("kind", [Register, Counter, Append])
def test_lost_responses_are_valid_and_lost_writes_are_not(tmp_path, kind):
    check = run(tmp_path, kind, lose_the_response)
    assert check.result.valid
    assert any(op.type == "info" for op in check.history.ops)
    with pytest.raises(ConsistencyError) as raised:
        run(tmp_path, kind, lambda db: db.execute("DELETE FROM log"))
    assert raised.value.result.valid is False


def test_a_database_that_never_comes_back_does_not_pass(tmp_path):
    def break_reads(db):
        db.execute("ALTER TABLE log RENAME COLUMN value TO other")

    with pytest.raises(ConsistencyError, match=r"final reads.*no such column"):
        run(tmp_path, Counter, break_reads, writes=30, recovery_s=2)


def test_a_missing_method_raises_before_the_block(tmp_path):
    check = ConsistencyCheck("append", lambda: Counter(tmp_path / "db", None))
    with pytest.raises(AttributeError, match="append"), check:
        pytest.fail("the block ran")
