"""The capacity on one node that batch jobs must leave to waiting work. scheduler/waiting_work.py decides how much."""

from typing import NamedTuple

from nomadpy.models.frameworks.framework import ZERO, Size


class KeptRoom(NamedTuple):
    """The total size and number of the waiting allocations, and whether they need cores or devices.

    is_for_turns: all of them have the same rank as the job that leaves the capacity.
    """

    size: Size = ZERO
    allocs: int = 0
    has_cores: bool = False
    has_devices: bool = False
    is_for_turns: bool = False


KeptRooms = dict[str, KeptRoom]
"""By node ID."""
