"""The verdict of the `year` benchmark."""

from bench.year import Sample, still_growing


def test_steady_growth_is_reported_but_a_plateau_is_not():
    samples = [Sample(100 + day, min(day, 30), 200 + day % 7, 5, 5, day) for day in range(100)]
    assert still_growing(samples) == ["memory_mb"]
