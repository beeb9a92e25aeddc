"""The journal's boundaries: which entries exist, which segments may be deleted, and what is durable."""

import pytest

from nomadpy.raft.storage.journal import Journal, SafetyError
from nomadpy.runtime.errors import CorruptionError
from nomadpy.simulator.disk import MemoryFiles
from tests.raft.storage.test_journal import DIRECTORY, SYNCED, copy_of, segments


def journal_of(indexes, files=None, **options):
    """Each entry has its own batch, a command of two bytes, and ten times its index as its term."""
    journal = Journal(files or MemoryFiles(), DIRECTORY, **options)
    journal.set_hard_state(1000, None)
    for index in indexes:
        journal.append(b"ab", index, index * 10)
        journal.sync()
    return journal


def indexes(entries):
    return [index for _, index, _ in entries]


def test_an_empty_journal_has_no_entries_and_no_vote():
    journal = Journal(MemoryFiles(), DIRECTORY)
    assert (journal.first_index, journal.last_index, journal.last_term) == (0, 0, 0)
    assert (journal.term, journal.vote, journal.dirty) == (0, None, False)


def test_reads_stop_at_both_ends_of_the_log():
    journal = journal_of([5, 6, 7])
    assert (journal.first_index, journal.last_index, journal.last_term) == (5, 7, 70)
    assert [journal.term_at(index) for index in range(4, 9)] == [None, 50, 60, 70, None]
    slices = [indexes(journal.slice(*ends)) for ends in ((1, 2), (1, 4), (4, 5), (6, 6), (6, 9))]
    assert slices == [[], [], [5], [6], [6, 7]]


@pytest.mark.parametrize(
    ("entries", "size", "first"), [(9, 99, 5), (2, 99, 6), (9, 4, 6), (9, 3, 7), (9, 1, 8)]
)
def test_a_tail_ends_at_whichever_limit_comes_first(entries, size, first):
    assert journal_of([5, 6, 7, 8]).trailing(8, entries, size) == first


@pytest.mark.parametrize(("index", "term"), [(7, 70), (9, 70), (8, 69)])
def test_an_entry_must_follow_the_last_one(index, term):
    with pytest.raises(SafetyError):
        journal_of([5, 6, 7]).append(b"", index, term)


@pytest.mark.parametrize(("index", "kept"), [(6, [5]), (7, [5, 6]), (8, [5, 6, 7])])
def test_a_truncation_is_durable_and_never_removes_the_first_entry(index, kept):
    files = MemoryFiles()
    journal = journal_of([5, 6, 7], files)
    with pytest.raises(SafetyError):
        journal.truncate_from(5)
    journal.truncate_from(index)
    assert (journal.dirty, journal.command_bytes) == (index < 8, 2 * len(kept))
    journal.sync()
    reopened = Journal(files.killed(), DIRECTORY)
    assert indexes(reopened.entries) == indexes(journal.entries) == kept
    assert reopened.command_bytes == 2 * len(kept)


@pytest.mark.parametrize(("first", "kept"), [(4, [5, 6, 7]), (6, [6, 7]), (7, [7]), (99, [7])])
def test_compaction_keeps_the_last_entry(first, kept):
    journal = journal_of([5, 6, 7])
    journal.compact(first, 0)
    assert (indexes(journal.entries), journal.command_bytes) == (kept, 2 * len(kept))


@pytest.mark.parametrize("is_reopened", [False, True])
@pytest.mark.parametrize(("needed", "kept"), [(5, [5, 6, 7]), (6, [6, 7]), (7, [7]), (99, [7])])
def test_a_segment_is_deleted_only_if_later_ones_have_all_needed_entries(needed, kept, is_reopened):
    files = MemoryFiles()
    journal = journal_of([5, 6, 7], files, segment_bytes=1)
    if is_reopened:
        journal = Journal(files := files.killed(), DIRECTORY)
    journal.compact(7, needed)
    assert journal.dirty is (needed > 5)
    journal.sync()
    assert not journal.dirty
    assert indexes(Journal(files.killed(), DIRECTORY).entries) == kept


def test_each_change_needs_a_sync_and_a_repeated_vote_does_not():
    journal = journal_of([5])
    journal.set_hard_state(1000, "a")
    assert journal.dirty
    journal.sync()
    journal.set_hard_state(1000, "a")
    assert not journal.dirty
    journal.append(b"", 6, 60)
    assert journal.dirty


@pytest.mark.parametrize(("term", "is_rejected"), [(0, False), (1, True)])
def test_a_log_may_lack_its_vote_only_before_the_first_term(term, is_rejected):
    files = MemoryFiles()
    journal = Journal(files, DIRECTORY)
    for index, entry_term in ((1, 0), (2, 0), (3, term)):
        journal.append(b"", index, entry_term)
    journal.sync()
    if is_rejected:
        with pytest.raises(CorruptionError, match="could vote twice"):
            Journal(files.killed(), DIRECTORY)
    else:
        assert Journal(files.killed(), DIRECTORY).last_index == 3


@pytest.mark.parametrize("count", [1, 2])
def test_the_loss_of_the_newest_segment_prevents_startup(count):
    files = MemoryFiles()
    journal_of(range(5, 5 + count), files, segment_bytes=1)
    files.remove(segments(files)[-1])
    with pytest.raises(CorruptionError, match="newest segment is missing"):
        Journal(files.killed(), DIRECTORY)


@pytest.mark.parametrize("marker", [None, b"short", b"NRSY" + b"\xff" * 20])
def test_without_a_usable_marker_nothing_counts_as_durable(marker):
    files = MemoryFiles()
    files.make_directory(DIRECTORY)
    if marker:
        files.append(SYNCED).write(marker)
    assert Journal(files, DIRECTORY).entries == []


@pytest.mark.parametrize("damage", [b"?", b"?NRB1", b"?NRB1?NRB1"])
def test_a_batch_after_damaged_bytes_is_not_dropped_as_a_torn_write(damage):
    files = MemoryFiles()
    journal_of([5, 6], files)
    copy = copy_of(files)
    (path,) = segments(copy)
    data = copy.read(path)
    start = data.rindex(b"NRB1")
    copy.truncate(path, start)
    copy.append(path).write(damage + data[start:])
    with pytest.raises(CorruptionError, match="a valid record follows"):
        Journal(copy, DIRECTORY)


def test_a_truncation_that_reaches_into_a_deleted_segment_voids_every_remaining_entry():
    files = MemoryFiles()
    journal = journal_of([5, 6, 7, 8], files, segment_bytes=1)
    journal.truncate_from(6)
    journal.append(b"new", 6, 90)
    journal.sync()
    for path in segments(files)[:2]:
        files.remove(path)
    assert Journal(files.killed(), DIRECTORY).entries == [(b"new", 6, 90)]


@pytest.mark.parametrize("written", [[], [5]])
def test_closing_a_journal_releases_its_files(written):
    journal = journal_of(written)
    journal.close()
    assert (journal._file, journal._note) == (None, None)
