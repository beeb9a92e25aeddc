"""A saturated disk. tests/host/small_host.py has the same on a real kernel."""

import pytest

from nomadpy.agent.protection import share
from nomadpy.agent.protection.disk import DiskWatch


@pytest.mark.parametrize(
    ("stalled", "host_mb", "expected"), [(90, 700, 20), (20, 700, None), (90, 5000, None)]
)
def test_a_task_is_blamed_only_for_most_of_a_saturated_disks_io(
    tmp_path, stalled, host_mb, expected
):
    (tmp_path / "io").write_text(f"some avg10=99.00 avg60={stalled}.25 avg300=1.00 total=1\n")
    watch = DiskWatch(str(tmp_path / "io"), str(tmp_path / "host"))
    tasks = [str(tmp_path / name) for name in ("db", "writer", "exited")]

    def busiest(now_s, **written_mb):
        for name, mb in written_mb.items():
            (tmp_path / name).mkdir(exist_ok=True)
            (tmp_path / name / "io.stat").write_text(f"254:0 rbytes=0 wbytes={mb << 20} dbytes=9\n")
        return watch.busiest(now_s, tasks)

    assert busiest(0, host=9000, db=8000, writer=0) is None
    assert busiest(30, host=9000 + host_mb, db=8010, writer=600) == (
        expected and (tasks[1], expected)
    )


@pytest.mark.parametrize(
    ("total_mb", "before", "after"),
    [(960, "20\n", "5"), (960, "40\n", "40\n"), (960, "0\n", "0\n"), (8000, "20\n", "20\n")],
)
def test_a_small_host_buffers_fewer_writes_unless_its_owner_chose(
    tmp_path, monkeypatch, total_mb, before, after
):
    (tmp_path / "ratio").write_text(before)
    monkeypatch.setattr(share, "_DIRTY_RATIO", tmp_path / "ratio")
    monkeypatch.setattr(share, "host_memory_mb", lambda: total_mb)
    share.limit_dirty_pages()
    assert (tmp_path / "ratio").read_text() == after
