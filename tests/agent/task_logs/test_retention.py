"""Logs outlive garbage collection, within limits that one tenant cannot use against another."""

import os
import shutil
import zipfile

import pytest

from nomadpy.config.task_logs import Retention
from tests.support.task_logs import NOON, SECOND, LogNode

pytestmark = pytest.mark.real_time

DAY = 86_400 * SECOND
SMALL = Retention(max_size="1MiB", min_free_percent=0)


async def run_task(node, data, job_id="web", **fields):
    source = node.place(job_id, **fields)
    node.write(source, data)
    await node.collect(source)
    return source


def archives(node):
    return sorted((node.folder / "client" / "task-logs").glob("*.zip*"))


async def test_retained_logs_are_compressed_private_and_found_after_a_restart(tmp_path):
    node = LogNode(tmp_path)
    source = node.place()
    data = b"a line that repeats\n" * 5000
    node.write(source, data, 1)
    node.write(source, b"the end", 5, "main.stderr")
    before = node.search().lines()
    await node.collect(source)
    node.start()
    await node.store.load()
    assert node.search().lines() == before
    assert node.messages(since_ns=NOON + 2 * SECOND) == ["the end"]
    assert node.messages(since_ns=NOON + 6 * SECOND) == []
    [archive] = archives(node)
    assert archive.stat().st_size < len(data) / 10
    assert (archive.stat().st_mode & 0o777, archive.parent.stat().st_mode & 0o777) == (0o600, 0o700)
    assert zipfile.ZipFile(archive).read("logs/main.stdout.0") == data


async def test_logs_are_deleted_after_seven_days(tmp_path):
    node = LogNode(tmp_path)
    await run_task(node, b"old\n")
    node.clock.ns += 7 * DAY - SECOND
    await run_task(node, b"new\n")
    assert sorted(node.messages()) == ["new", "old"]
    node.clock.ns += 2 * SECOND
    await node.store.prune()
    assert node.messages() == ["new"]
    assert len(archives(node)) == 1


async def test_a_noisy_namespace_or_job_evicts_only_its_own_logs(tmp_path):
    node = LogNode(tmp_path, SMALL)
    await run_task(node, b"backup ok\n", "backup", namespace="quiet")
    await run_task(node, b"report ok\n", "report")
    for number in range(8):
        await run_task(node, os.urandom(200_000), f"flood/dispatch-{number}", parent_id="flood")
    assert node.messages("report") == ["report ok"]
    for number in range(40):
        await run_task(node, b"tiny\n", f"many-{number}")
    assert node.messages("backup", namespace="quiet") == ["backup ok"]
    assert node.messages("many-39") == ["tiny"]
    assert sum(path.stat().st_size for path in archives(node)) <= 1 << 20
    assert len(archives(node)) <= 32
    assert node.metric("evicted_allocations") == 50 - len(archives(node))


async def test_oversized_logs_keep_the_end_of_each_stream(tmp_path):
    node = LogNode(tmp_path, SMALL)
    source = node.place()
    node.write(source, b"fatal\n", 0, "main.stderr")
    node.write(source, b"".join(b"line %d\n" % n for n in range(100_000)), 1, max_bytes=200_000)
    await node.collect(source)
    reading = node.search()
    fatal, *lines = reading.messages()
    assert fatal == "fatal"
    assert 20_000 < len(lines) < 30_000
    assert lines == [f"line {n}" for n in range(100_000 - len(lines), 100_000)]
    assert "only its end was retained" in reading.warnings[0]


async def test_a_huge_sparse_file_does_not_hold_up_garbage_collection(tmp_path):
    node = LogNode(tmp_path, SMALL)
    source = node.place()
    node.write(source, b"start\n")
    os.truncate(node.logs(source) / "main.stdout.0", 1 << 40)
    await node.collect(source)
    assert zipfile.ZipFile(archives(node)[0]).getinfo("logs/main.stdout.0").file_size == 1 << 18


async def test_logs_are_evicted_when_the_disk_runs_low(tmp_path, monkeypatch):
    node = LogNode(tmp_path, Retention())
    usage = shutil.disk_usage(tmp_path)._replace(total=10**9, used=5 * 10**8, free=5 * 10**8)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    await run_task(node, b"old\n")
    await run_task(node, b"new\n")
    usage = usage._replace(used=9 * 10**8 + 1000, free=10**8 - 1000)
    await node.store.prune()
    assert node.messages() == ["new"]


async def test_a_failure_to_retain_is_counted_and_does_not_stop_garbage_collection(tmp_path):
    node = LogNode(tmp_path)
    (tmp_path / "client").write_text("not a directory")
    await run_task(node, b"lost\n")
    assert node.metric("retention_failures") == 1


async def test_nothing_is_stored_with_retention_off_or_without_output(tmp_path):
    await run_task(LogNode(tmp_path / "off", Retention(max_age=0)), b"text\n")
    await run_task(LogNode(tmp_path / "silent"), b"")
    assert not list(tmp_path.glob("*/client"))


async def test_an_interrupted_removal_does_not_replace_the_archive_with_what_is_left(tmp_path):
    node = LogNode(tmp_path)
    source = node.place()
    node.write(source, b"out\n")
    node.write(source, b"err\n", 1, "main.stderr")
    await node.store.retain(source)
    (node.logs(source) / "main.stdout.0").unlink()
    node.start()
    await node.store.load()
    await node.collect(source)
    assert node.messages() == ["out", "err"]


async def test_corrupt_and_unfinished_archives_do_not_hide_the_others(tmp_path):
    node = LogNode(tmp_path)
    for data in (b"truncated\n", b"damaged\n" * 100, b"whole\n"):
        await run_task(node, data)
    truncated, damaged, intact = archives(node)
    os.truncate(truncated, 10)
    content = bytearray(damaged.read_bytes())
    content[70:80] = b"\xff" * 10
    damaged.write_bytes(content)
    intact.with_suffix(".zip.new").write_bytes(b"unfinished")
    node.start()
    await node.store.load()
    reading = node.search()
    assert reading.messages() == ["whole"]
    assert "the archive is corrupt" in reading.warnings[0]
    assert not intact.with_suffix(".zip.new").exists()


async def test_a_clock_that_was_ahead_neither_erases_logs_nor_keeps_them_for_good(tmp_path):
    node = LogNode(tmp_path)
    for skew_ns in (0, 365 * DAY, 0):
        node.clock.skew_ns = skew_ns
        await run_task(node, b"line\n")
    assert len(archives(node)) == 3
    node.clock.ns += 8 * DAY
    await node.store.prune()
    assert not archives(node)
