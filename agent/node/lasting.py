"""Tell a lasting change in a node's load from noise. Pure."""

import collections

from nomadpy.models.nodes.outside_load import Load

WINDOWS = Load(cpu=9, memory=5, disk=5)
"""In samples, which are 15 seconds apart. A change must last about one minute, or two for CPU, which is burstier."""
STEPS_PERCENT = Load(cpu=10, memory=3, disk=5)
"""The smallest change that is reported, as a percentage of the node's total."""


class Lasting:
    """Follows a series of samples, but only when about three quarters of a window agree that it has changed. Pure."""

    def __init__(self, window: int, first: int) -> None:
        self._samples = collections.deque([first] * window, maxlen=window)
        self.value = 0

    def add(self, sample: int, step: float) -> None:
        """step: the smallest change to follow, and the smallest value other than 0."""
        self._samples.append(sample)
        ordered = sorted(self._samples)
        outliers = len(ordered) // 4
        if not ordered[outliers] - step < self.value < ordered[-1 - outliers] + step:
            median = ordered[len(ordered) // 2]
            self.value = median if median >= step else 0
