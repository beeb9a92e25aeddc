"""The verdict of the `year` benchmark."""

from bench.year import Sample, still_growing


def test_steady_growth_is_reported_but_a_plateau_is_not():
    samples = [Sample(100 + day, min(day, 30), 200 + day % 7, 5, 5, 64) for day in range(100)]
    assert still_growing(samples) == ["memory_mb"]


def test_a_raft_log_is_reported_only_if_its_segments_are_never_deleted():
    compacted = [Sample(1, 1, 1, 1, 1, 80 + 3 * (day % 11)) for day in range(100)]
    growing = [Sample(1, 1, 1, 1, 1, 80 + 3 * day) for day in range(100)]
    assert still_growing(compacted) == []
    assert still_growing(growing) == ["raft_mb"]
