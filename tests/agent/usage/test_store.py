"""The usage store: downsampling, retention, its size limit, clock jumps and corruption."""

import contextlib
import sqlite3

import pytest

from nomadpy.agent.usage.meters import NODE, Source, Totals
from nomadpy.agent.usage.store import UsageStore
from nomadpy.models.usage import NodeUsageRequest, Window
from nomadpy.runtime.errors import InvalidRequestError

MIB = 1 << 20
HOUR, DAY = 3600, 86400
START = 1_800_000_000


def task(job="web", namespace="default", alloc="a1", parent=""):
    return Source("task", namespace, job, parent, "g", "t", alloc)


def record(store, time_s, sources, *, seconds=15, mhz=100, restarts=0):
    ms = seconds * 1000
    used = Totals(task_ms=ms, cpu=mhz * ms, restarts=restarts, memory_peak_kib=mhz)
    points = [(NODE, Totals(observed_ms=ms)), *((source, used) for source in sources)]
    store.append([(time_s, points)], time_s + seconds)


def query(store, window, metric="CPUMHz", by="job", namespaces=None, **kwargs):
    request = NodeUsageRequest(
        window=Window(*window), by=by, metrics=(metric,), namespaces=namespaces, **kwargs
    )
    return {
        series.key.job_id or series.key.namespace: series.columns[0]
        for series in store.query(request)
    }


def size_of(directory):
    return sum(file.stat().st_size for file in directory.iterdir())


@pytest.fixture
def store(tmp_path):
    opened = UsageStore(tmp_path / "usage.db", 4 * MIB)
    yield opened
    opened.close()


def test_the_last_hour_is_fine_grained_and_downsampling_keeps_averages_counts_and_peaks(store):
    for step in range(2 * 240):
        record(store, START + 15 * step, [task()], mhz=(100, 300)[step % 2], restarts=1)
    assert query(store, (START + HOUR, 15, 240)) == {"web": [100, 300] * 120}
    assert query(store, (START, 15, 40)) == {"web": [200]}
    assert query(store, (START, 600, 12)) == {"web": [200] * 12}
    assert query(store, (START, 600, 12), "Restarts") == {"web": [40] * 12}
    assert query(store, (START, 600, 1), "MemoryPeakBytes") == {"web": [300 * 1024]}
    assert query(store, (START, 2 * HOUR, 1), totals=True) == {"web": [400]}


def test_history_is_kept_for_a_week_and_then_deleted(store):
    for time_s in range(START, START + 9 * DAY, 600):
        record(store, time_s, [task("old" if time_s < START + DAY else "web")], seconds=600)
    assert query(store, (START + 2 * DAY, DAY, 7)) == {"web": [100] * 7}
    assert query(store, (START, 47 * HOUR, 1)) == {}


def test_a_replaced_allocation_is_not_counted_twice_and_downtime_is_not_a_dip(store):
    record(store, START, [task(alloc="before")])
    record(store, START + 300, [task(alloc="after")])
    assert query(store, (START, 600, 1)) == {"web": [100]}


def test_a_clock_that_is_set_back_does_not_double_the_usage(store):
    for _ in range(2):
        record(store, START, [task()], restarts=1)
    assert query(store, (START, 15, 1)) == {"web": [100]}
    assert query(store, (START, 15, 1), "Restarts") == {"web": [2]}


@pytest.mark.parametrize("jump_s", [365 * DAY, -START])
def test_a_clock_that_is_briefly_far_off_does_not_erase_the_history(store, jump_s):
    for time_s in range(START, START + DAY, 600):
        record(store, time_s, [task()], seconds=600)
    for step in range(8):
        record(store, START + jump_s + 15 * step, [task()])
    record(store, START + DAY, [task()])
    assert query(store, (START, HOUR, 24)) == {"web": [100] * 24}


def test_child_jobs_count_toward_their_parent_unless_they_are_requested(store):
    runs = [task(f"backup/periodic-{n}", alloc=str(n), parent="backup") for n in (1, 2)]
    record(store, START, [*runs, task()])
    window = (START, 15, 1)
    assert query(store, window) == {"backup": [200], "web": [100]}
    assert query(store, window, jobs=("backup",)) == {"backup": [200]}
    assert query(store, window, jobs=("backup/periodic-2",)) == {"backup/periodic-2": [100]}
    assert query(store, window, jobs=("",)) == {}


def test_only_the_listed_namespaces_are_returned(store):
    record(store, START, [task(namespace="red"), task(namespace="blue")])
    window = (START, 15, 1)
    assert query(store, window, by="namespace", namespaces=("red",)) == {"red": [100]}
    assert query(store, window, by="namespace", namespaces=()) == {}


@pytest.mark.slow
@pytest.mark.parametrize(("tasks", "name_length"), [(300, 18), (2, 7000)])
def test_a_namespace_that_fills_the_store_loses_only_its_own_oldest_history(
    store, tmp_path, tasks, name_length
):
    steady = [task(alloc=str(n)) for n in range(5)]
    for step in range(100):
        flood = [task(f"run-{step}", "busy", f"{step:018}{n:0{name_length}}") for n in range(tasks)]
        record(store, START + 600 * step, [*steady, *flood], seconds=600)
        assert size_of(tmp_path) <= 4 * MIB
    history = query(store, (START, 600, 100))
    assert history["web"] == [500] * 100
    assert "run-99" in history
    assert "run-0" not in history


@pytest.mark.slow
def test_lowering_the_limit_shrinks_the_file(tmp_path):
    large = UsageStore(tmp_path / "usage.db", 64 * MIB)
    for step in range(30):
        record(large, START + 15 * step, [task(alloc=f"{step:018}{n:018}") for n in range(1000)])
    large.close()
    assert size_of(tmp_path) > 4 * MIB
    small = UsageStore(tmp_path / "usage.db", 4 * MIB)
    assert query(small, (START + 15 * 29, 15, 1)) == {"web": [100_000]}
    assert size_of(tmp_path) <= 4 * MIB
    small.close()


def test_a_corrupt_file_is_replaced(store, tmp_path, caplog):
    (tmp_path / "usage.db").write_bytes(b"not a database" * 1000)
    record(store, START, [task()])
    assert query(store, (START, 15, 1)) == {"web": [100]}
    assert "usage history is corrupt" in caplog.text


def test_other_users_cannot_read_the_files(store, tmp_path):
    record(store, START, [task()])
    assert {file.stat().st_mode & 0o777 for file in tmp_path.iterdir()} == {0o600}


def test_a_query_that_matches_too_much_is_rejected(store):
    record(store, START, [task(alloc=str(n)) for n in range(1001)])
    with pytest.raises(InvalidRequestError, match="more than 1,000,000 values"):
        query(store, (START, 600, 1000), by="task")
    assert query(store, (START, 600, 1000)) == {"web": [100_100]}


def test_a_file_without_the_newest_columns_keeps_its_history(store, tmp_path):
    record(store, START, [task()])
    store.close()
    with contextlib.closing(sqlite3.connect(tmp_path / "usage.db")) as database:
        database.execute("ALTER TABLE points DROP COLUMN ingress_latency_ms")
    record(store, START + 15, [task()], mhz=200)
    assert query(store, (START, 15, 2)) == {"web": [100, 200]}
