"""Searching a node's logs: order, timestamps, filters, rotation, and what tasks can do to their log directory."""

import os
import re
import tempfile
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nomadpy.agent.alloc_dir.task_dir import HostDirectories
from nomadpy.agent.task_logs.cursor import MAX_LINE_BYTES
from tests.support.task_logs import NODE, NOON, SECOND, LogNode

pytestmark = pytest.mark.real_time


@pytest.fixture
def node(tmp_path):
    return LogNode(tmp_path)


def numbered(numbers):
    return b"".join(b"line %d\n" % number for number in numbers)


def test_lines_of_all_streams_and_children_are_merged_by_time_with_their_source(node):
    first = node.place("web", tasks=("main", "side"))
    child = node.place("web/periodic-1", parent_id="web")
    node.write(first, b"one\n", 1)
    node.write(child, b"two\n", 2.5, "main.stderr")
    node.write(first, b"three\n", 3, "side.stdout")
    node.write(first, b"four\n", 4)
    lines = node.search().lines()
    assert [line["Message"] for line in lines] == ["one", "two", "three", "four"]
    assert lines[1] == {
        "Time": "2026-01-01T12:00:02.500000Z",
        "Namespace": "default",
        "JobID": "web/periodic-1",
        "TaskGroup": "group",
        "Task": "main",
        "AllocID": child.alloc_id,
        "NodeID": NODE.id,
        "NodeName": "node-1",
        "Stream": "stderr",
        "Message": "two",
    }
    assert node.messages("web/periodic-1") == ["two"]
    assert node.messages(task="side") == ["three"]
    assert node.messages(alloc_prefix=child.alloc_id[:8]) == ["two"]
    assert (node.logs(first) / "main.stdout.0").read_bytes() == b"one\nfour\n"
    assert sorted(os.listdir(node.logs(first))) == ["main.stdout.0", "side.stdout.0"]


def test_stdout_and_stderr_keep_their_order_within_a_millisecond(node):
    source = node.place()
    out, err = node.writer(source), node.writer(source, "main.stderr")
    for number, writer in enumerate((out, err, out, err)):
        writer.write(b"%d\n" % number, NOON + number * 1000)
    assert node.messages() == ["0", "1", "2", "3"]


async def test_other_jobs_namespaces_and_deleted_namespaces_of_the_same_name_are_excluded(node):
    for text, source in {
        b"mine\n": node.place(create_index=20),
        b"other namespace\n": node.place(namespace="red", create_index=20),
        b"longer name\n": node.place("web-2", create_index=20),
        b"named like a child\n": node.place("web/periodic-1", create_index=20),
        b"previous tenant\n": node.place(create_index=5),
    }.items():
        node.write(source, text)
    assert node.messages(min_create_index=10) == ["mine"]
    for live_logs in list(node.live.values()):
        await node.collect(live_logs.source)
    assert node.messages(min_create_index=10) == ["mine"]


@settings(max_examples=60, deadline=None)
@given(
    writes=st.lists(st.text("ab\n", min_size=1, max_size=12), min_size=1, max_size=12),
    max_bytes=st.integers(3, 40),
    window=st.tuples(st.integers(0, 12), st.integers(1, 12)),
    grep=st.sampled_from(["", "^a", "b$", "^$", r"\Aab", "a[^b]"]),
)
def test_a_line_has_the_time_of_its_first_byte_however_writes_and_files_cut_it(
    writes, max_bytes, window, grep
):
    seconds = [second for second, text in enumerate(writes, 1) for _ in text]
    expected = [
        (f"2026-01-01T12:00:{seconds[line.start()]:02d}.000000Z", line[0].removesuffix("\n"))
        for line in re.finditer(r".*\n|.+", "".join(writes))
        if window[0] <= seconds[line.start()] <= window[1]
        and re.search(grep, line[0].removesuffix("\n"))
    ]
    with tempfile.TemporaryDirectory() as directory:
        node = LogNode(Path(directory))
        source = node.place()
        for second, text in enumerate(writes, 1):
            node.write(source, text.encode(), second, max_bytes=max_bytes, max_files=1000)
        since_ns, until_ns = (NOON + second * SECOND for second in window)
        lines = node.search(since_ns=since_ns, until_ns=until_ns, grep=grep).lines()
    assert [(line["Time"], line["Message"]) for line in lines] == expected


def test_crlf_invalid_utf8_nul_and_a_missing_final_newline_are_all_readable(node):
    node.write(node.place(), b"dos\r\n\xff\xfe caf\xc3\xa9\n\x00\x00\n\nlast")
    assert node.messages() == ["dos", r"\xff\xfe café", "\0\0", "", "last"]
    assert node.messages(grep="^dos$") == ["dos"]


def test_a_very_long_line_is_split_between_characters_and_can_be_joined_again(node):
    text = "€" * MAX_LINE_BYTES
    node.write(node.place(), f"{text}\nnext\n".encode(), max_bytes=100_000)
    *parts, last = node.search().lines()
    assert "".join(part["Message"] for part in parts) == text
    assert [part.get("Partial", False) for part in parts] == [True] * (len(parts) - 1) + [False]
    assert last["Message"] == "next"


def test_a_flood_of_empty_lines_is_returned_in_bounded_batches(node):
    node.write(node.place(), b"\n" * 20_000)
    reading = node.search()
    first = reading.lines(steps=1)
    assert len(first) <= 2048
    assert len(first) + len(reading.lines()) == 20_000


def test_files_without_a_time_index_use_their_modification_time(node):
    """A supervisor of an earlier version writes no index."""
    source = node.place()
    for number, second in enumerate((10, 20)):
        file = node.logs(source) / f"main.stdout.{number}"
        file.write_bytes(b"old %d\n" % number)
        os.utime(file, ns=(0, NOON + second * SECOND))
    [line] = node.search(since_ns=NOON + 15 * SECOND).lines()
    assert (line["Message"], line["Time"][11:19], line["Approximate"]) == (
        "old 1",
        "12:00:20",
        True,
    )
    node.write(source, b"new\n", 30)
    messages = [(line["Message"], "Approximate" in line) for line in node.search().lines()]
    assert messages == [("old 0", True), ("old 1", True), ("new", False)]


def test_following_continues_through_rotation_without_losing_or_repeating_lines(node):
    source, reading, seen = node.place(), node.search(follow=True), []
    for start in range(0, 300, 10):
        node.write(source, numbered(range(start, start + 10)), start, max_bytes=64, max_files=4)
        seen += reading.messages()
    assert seen == [f"line {number}" for number in range(300)]
    assert reading.warnings == []
    assert len(os.listdir(node.logs(source).parents[1] / ".nomadpy" / "log-times")) == 4


def test_a_follower_that_falls_behind_rotation_is_notified(node):
    source, reading = node.place(), node.search(follow=True)
    node.write(source, b"first\n", max_bytes=64, max_files=2)
    assert reading.messages() == ["first"]
    node.write(source, numbered(range(100)), 1, max_bytes=64, max_files=2)
    assert reading.messages()[-1] == "line 99"
    assert reading.warnings == [
        "part of main.stdout of allocation 00000001 is missing: rotated away"
    ]


def test_a_follower_waits_for_the_end_of_a_line_until_the_task_is_dead(node):
    source, reading = node.place(), node.search(follow=True)
    node.write(source, b'{"half":')
    assert reading.messages() == []
    node.write(source, b" true}\nbye", 1)
    assert reading.messages() == ['{"half": true}']
    node.finish(source)
    assert reading.messages() == ["bye"]


def test_a_follower_continues_after_the_task_truncates_its_log(node):
    source, reading = node.place(), node.search(follow=True)
    writer = node.writer(source)
    writer.write(b"before\n", NOON)
    writer.write(b"more\n", NOON + SECOND)
    assert reading.messages() == ["before", "more"]
    os.truncate(node.logs(source) / "main.stdout.0", 0)
    writer.write(b"after\n", NOON + 9 * SECOND)
    assert [(x["Time"][17:19], x["Message"]) for x in reading.lines()] == [("09", "after")]


async def test_a_search_continues_in_the_archive_when_the_allocation_is_collected(node):
    source = node.place()
    node.write(source, numbered(range(30_000)), max_bytes=100_000)
    reading = node.search()
    seen = reading.messages(steps=2)
    assert 0 < len(seen) < 30_000
    await node.collect(source)
    assert seen + reading.messages() == [f"line {number}" for number in range(30_000)]
    assert reading.warnings == []


def test_a_resumed_search_starts_after_the_last_line_that_was_sent(node):
    source, reading = node.place(), node.search(follow=True)
    node.write(source, b"one\ntw")
    assert reading.messages() == ["one"]
    node.write(source, b"o\n")
    assert node.messages(resume=reading.positions) == ["two"]


@pytest.mark.parametrize("plant", ["symlink", "hard link", "fifo", "directory"])
async def test_links_and_special_files_are_neither_read_nor_retained(node, tmp_path, plant):
    secret = tmp_path / "secret"
    secret.write_text("secret\n")
    source = node.place()
    node.write(source, b"honest\n")
    {
        "symlink": lambda path: path.symlink_to(secret),
        "hard link": lambda path: path.hardlink_to(secret),
        "fifo": os.mkfifo,
        "directory": Path.mkdir,
    }[plant](node.logs(source) / "main.stdout.1")
    reading = node.search()
    assert reading.messages() == ["honest"]
    assert "main.stdout.1 is unreadable: it is a link or a special file" in reading.warnings[0]
    await node.collect(source)
    assert node.messages() == ["honest"]


async def test_a_log_directory_that_was_replaced_by_a_link_is_not_followed(node):
    victim, source = node.place(namespace="red"), node.place()
    node.write(victim, b"secret\n")
    node.logs(source).rmdir()
    node.logs(source).symlink_to(node.logs(victim))
    reading = node.search()
    assert reading.messages() == []
    assert reading.warnings[0].startswith("cannot read main.stdout of allocation 00000002")
    await node.collect(source)
    assert node.messages() == []


def test_a_task_that_writes_single_bytes_cannot_inflate_its_time_index(node):
    source = node.place()
    writer = node.writer(source)
    for number in range(20_000):
        writer.write(b"\n", NOON + number * 2_000_000)
    index = node.logs(source).parents[1] / ".nomadpy" / "log-times" / "main.stdout.0"
    assert index.stat().st_size < 70_000
    assert node.search().lines()[-1]["Time"] >= "2026-01-01T12:00:38.9"


async def test_time_indexes_do_not_count_toward_the_ephemeral_disk(node):
    source, directories = node.place(), HostDirectories(node.folder / "alloc")
    node.write(source, b"line\n")
    before = await directories.used_bytes(source.alloc_id)
    index = node.logs(source).parents[1] / ".nomadpy" / "log-times" / "main.stdout.0"
    index.write_bytes(os.urandom(1 << 20))
    assert await directories.used_bytes(source.alloc_id) <= before + 16_384


@pytest.mark.parametrize("ending", [b"", b"unfinished"])
@pytest.mark.parametrize("tail", [1, 5, 20_000, 50_000])
def test_a_tail_skips_the_lines_before_it(node, tail, ending):
    source = node.place()
    node.write(source, numbered(range(30_000)) + ending, 1)
    everything = node.messages()
    assert len(everything) == 30_000 + bool(ending)
    assert node.messages(tail=tail) == everything[-tail - bool(ending) :]


def test_a_tail_spans_files_that_cut_a_line(node):
    source = node.place()
    node.write(source, b"one\ntwo\nthr", 1)
    (node.logs(source) / "main.stdout.1").write_bytes(b"ee\nfour\n")
    assert node.messages(tail=3) == ["two", "three", "four"]
