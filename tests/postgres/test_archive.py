"""Gaps in the WAL archive, the choice of a backup, and the WAL that a former primary keeps."""

import contextlib
import gzip
import math
import shutil
import sys

import pytest

from nomadpy.postgres.image.member import archive, backups, misdated, repository, unarchived
from nomadpy.postgres.image.member.local import MemberError

# Timeline 2 begins inside segment 5.
LINEAGE = archive.parse_history(2, "1\t0/50000A0\tno recovery target specified\n")


def name(timeline, number):
    return archive.segment_name({timeline: 0}, number)


def backup(timeline, number, *, damaged=False):
    segment = name(timeline, number)
    return {
        "archive": {"start": segment, "stop": segment},
        "lsn": {"stop": f"0/{number:X}000100"},
        "timestamp": {"stop": number * 60 - 1},
        "error": damaged,
    }


def chains(*rows, without=()):
    segments = {name(1, n) for n in range(2, 7)} | {name(2, n) for n in range(5, 10)}
    return archive.chains(list(rows), segments - set(without), LINEAGE)


def recovery_log(timeline, number):
    return f'restored log file "{name(timeline, number)}"\nredo done at 0/{number:X}000060'


def test_segment_names_roll_over_after_256():
    assert name(10, 256) == "0000000A0000000100000000"
    assert archive.segment_number("0000000A00000001000000FF") == 511


@pytest.mark.parametrize(
    ("lost", "last", "is_gap"),
    [((1, 4), 3, True), ((2, 5), 4, True), ((1, 5), 9, False), ((2, 9), 8, False)],
)
def test_only_a_segment_on_the_way_to_the_newest_is_a_gap(lost, last, is_gap):
    (chain,) = chains(backup(1, 2), without=[name(*lost)])
    assert (chain.last, chain.missing) == (last, name(*lost) * is_gap)


def test_a_missing_history_file_is_a_gap():
    assert archive.chains([backup(1, 2)], {name(1, 2), name(2, 3)}, {})[0].missing


def test_a_backup_without_its_wal_or_from_a_replaced_primary_is_unusable():
    assert not chains(backup(1, 3), backup(1, 5), without=[name(1, 3)])


def test_a_restore_avoids_a_damaged_backup_unless_a_gap_forces_it():
    clean, damaged = backup(1, 2), backup(2, 7, damaged=True)
    assert archive.choose(chains(clean, damaged), math.inf).backup == clean
    assert archive.choose(chains(clean, damaged, without=[name(1, 4)]), math.inf).backup == damaged
    with pytest.raises(MemberError, match=r"earliest time.*00:02:00Z"):
        archive.choose(chains(clean), 119.5)


@pytest.mark.parametrize(
    ("lost", "log", "has_target", "problem"),
    [
        (None, recovery_log(2, 9), False, ""),
        (None, recovery_log(2, 9), True, "no commit after that time"),
        (None, recovery_log(2, 8), False, "missing or damaged"),
        ((1, 4), recovery_log(1, 3), False, f"{name(1, 4)} is missing"),
        ((1, 4), recovery_log(1, 3), True, "00:02:00Z and before 1970-01-01T00:07:00Z"),
        ((1, 4), "recovery stopping " + recovery_log(1, 3), True, ""),
        ((2, 5), "recovery stopping " + recovery_log(1, 5), True, "has a gap"),
    ],
)
def test_a_recovery_that_ends_early_is_an_error(lost, log, has_target, problem):
    usable = chains(backup(1, 2), backup(2, 7), without=[lost and name(*lost)])
    reported = archive.shortfall(usable, usable[0], log, has_target=has_target)
    assert problem in reported if problem else not reported


@pytest.mark.parametrize("damaged", [False, True])
def test_nothing_expires_after_a_damaged_backup_and_warnings_are_kept(monkeypatch, damaged):
    rows, commands, surveyed = [backup(1, 2, damaged=damaged)], [], {}

    def pgbackrest(_, *words):
        commands.append(words[-1])
        return "P00   WARN: unexpected\nP00   WARN: no prior backup exists"

    monkeypatch.setattr(repository, "pgbackrest", pgbackrest)
    monkeypatch.setattr(repository, "list_backups", lambda _: rows)
    monkeypatch.setattr(repository, "run", lambda *_: "")
    monkeypatch.setattr(backups, "sql", lambda _: name(1, 3))
    monkeypatch.setattr(backups, "locked", contextlib.nullcontext)
    monkeypatch.setattr(backups, "survey", lambda _, **fields: surveyed.update(fields))
    backups.back_up({"id": "db"}, "full")
    assert ("expire" in commands) != damaged
    assert set(surveyed["warnings"]) == {"unexpected"}


def test_unarchived_wal_outlives_the_data_directory_unless_it_was_recycled(tmp_path, monkeypatch):
    def content(number):
        header = bytes(8) + (number << 24).to_bytes(8, sys.byteorder)
        return header.ljust(archive.SEGMENT_BYTES, b"\0")

    monkeypatch.setattr(unarchived, "WAL", wal := tmp_path / "pg_wal")
    monkeypatch.setattr(unarchived, "KEPT", kept := tmp_path / "kept")
    monkeypatch.setattr(unarchived, "locked", contextlib.nullcontext)
    (wal / "archive_status").mkdir(parents=True)
    for number, status in enumerate(("done", "ready", "ready"), 1):
        (wal / name(1, number)).write_bytes(content(number))
        (wal / f"archive_status/{name(1, number)}.{status}").touch()
    unarchived.set_aside()
    (wal / name(1, 2)).write_bytes(content(9))
    shutil.rmtree(wal)
    unarchived.compress()
    (file,) = kept.iterdir()
    assert (file.stem, gzip.decompress(file.read_bytes())) == (name(1, 3), content(3))


@pytest.mark.parametrize(("segments", "is_deleted"), [(range(2, 7), True), ((2, 5, 6), False)])
def test_a_backup_from_the_future_is_deleted_only_if_an_earlier_one_replaces_it(
    monkeypatch, segments, is_deleted
):
    rows = [backup(1, 2), backup(1, 5) | {"label": "2099F", "timestamp": {"stop": 4e9}}]
    contents = repository.Contents(rows, {name(1, number) for number in segments}, {})
    commands = []
    monkeypatch.setattr(misdated, "run", lambda *_: "")
    monkeypatch.setattr(repository, "pgbackrest", lambda _, *words: commands.append(words))
    with (
        contextlib.nullcontext()
        if is_deleted
        else pytest.raises(MemberError, match="no earlier one")
    ):
        misdated.delete_postdated("db", contents, 2e9)
    assert commands == ([("--set=2099F", "expire")] if is_deleted else [])


@pytest.mark.parametrize(
    ("days", "waits"), [((0, 1, 2), False), ((0, 30, 30.5), True), ((0, 30, 31), False)]
)
def test_expiry_waits_for_a_day_after_a_gap_between_backups(days, waits):
    assert (
        misdated.may_have_jumped([{"timestamp": {"stop": day * 86_400}} for day in days]) == waits
    )
