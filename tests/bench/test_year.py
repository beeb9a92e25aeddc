"""The verdict of the `year` benchmark, and how it keeps its simulated nodes running."""

from bench.year import Sample, kept_running, still_growing
from nomadpy.demo.client import until


def test_steady_growth_is_reported_but_a_plateau_is_not():
    samples = [Sample(100 + day, min(day, 30), 200 + day % 7, 5, 5, 64) for day in range(100)]
    assert still_growing(samples) == ["memory_mb"]


def test_a_raft_log_is_reported_only_if_its_segments_are_never_deleted():
    compacted = [Sample(1, 1, 1, 1, 1, 80 + 3 * (day % 11)) for day in range(100)]
    growing = [Sample(1, 1, 1, 1, 1, 80 + 3 * day) for day in range(100)]
    assert still_growing(compacted) == []
    assert still_growing(growing) == ["raft_mb"]


def test_a_failed_command_is_restarted(tmp_path):
    output = tmp_path / "output"
    with output.open("w") as log, kept_running(["sh", "-c", "echo started; exit 1"], log):
        until(lambda: output.read_text().count("started") > 1, seconds=60, what="a restart")
