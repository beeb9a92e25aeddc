"""Work out how far each backup can be replayed with the WAL that the archive has. Pure.

PostgreSQL takes a missing segment for the end of the archive, so it never reports a gap itself.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import NamedTuple

from .local import Json, MemberError

SEGMENT_BYTES = 16 << 20
SEGMENT = re.compile(r"[0-9A-F]{24}")
Lineage = dict[int, int]
"""A timeline and its ancestors, each with the LSN at which it begins."""


class Chain(NamedTuple):
    """A backup and the consecutive segments that follow it. missing: the segment that keeps it from reaching the newest WAL, or ""."""

    backup: Json
    lineage: Lineage
    last: int
    missing: str

    @property
    def start_s(self) -> int:
        """The earliest time that it restores. pgBackRest rounds the backup's end down."""
        return int(self.backup["timestamp"]["stop"]) + 1

    @property
    def last_name(self) -> str:
        """The name of its last segment."""
        return segment_name(self.lineage, self.last)


def parse_lsn(text: str) -> int:
    """Convert a position such as 1/A0000028 to bytes."""
    high, _, low = text.partition("/")
    return (int(high, 16) << 32) + int(low, 16)


def segment_number(name: str) -> int:
    """Return a segment's position in the WAL, whatever its timeline."""
    return (int(name[-16:-8], 16) << 8) + int(name[-8:], 16)


def segment_name(lineage: Lineage, number: int) -> str:
    """The segment in which a timeline begins belongs to it, and starts with a copy of its parent's records."""
    timeline = max(key for key, begin in lineage.items() if begin // SEGMENT_BYTES <= number)
    return f"{timeline:08X}{number >> 8:08X}{number & 255:08X}"


def parse_history(timeline: int, text: str) -> Lineage:
    """Read a timeline's history file, which lists where each ancestor ended."""
    rows = re.findall(r"^(\d{1,10})\t([0-9A-F]+/[0-9A-F]+)", text, re.MULTILINE)
    timelines = [*(int(parent) for parent, _ in rows), timeline]
    return dict(zip(timelines, [0, *(parse_lsn(end) for _, end in rows)], strict=True))


def chains(backups: list[Json], segments: set[str], newest: Lineage) -> list[Chain]:
    """Return the usable backups, oldest first. newest: from the archive's last history file, or empty."""
    result = []
    for backup in backups:
        first, stop = backup["archive"]["start"], backup["archive"]["stop"]
        timeline = int(stop[:8], 16)
        lineage = newest if timeline <= max(newest, default=0) else {timeline: 0}
        end = parse_lsn(backup["lsn"]["stop"])
        if timeline != max(key for key, begin in lineage.items() if begin < end):
            continue  # A primary finished it after it had been replaced.
        number = segment_number(first)
        while (missing := segment_name(lineage, number)) in segments:
            number += 1
        if number > segment_number(stop):
            has_later_wal = any(_is_later(name, lineage, number) for name in segments)
            result.append(Chain(backup, lineage, number - 1, missing if has_later_wal else ""))
    return result


def _is_later(name: str, lineage: Lineage, number: int) -> bool:
    position = segment_number(name)
    is_descendant = position > number and name == segment_name(lineage, position)
    return is_descendant or int(name[:8], 16) > max(lineage)


def choose(usable: list[Chain], target_s: float) -> Chain:
    """Return the newest backup before a time, or an older one that gets as far without damaged pages. Raises MemberError."""
    if not usable:
        raise MemberError("the location has no backup with the WAL that it needs")
    if not (earlier := [chain for chain in usable if chain.start_s <= target_s]):
        raise MemberError(f"the earliest time that can be restored is {stamp(usable[0].start_s)}")
    clean = [c for c in earlier if c.last == earlier[-1].last and not c.backup.get("error")]
    return (clean or earlier)[-1]


def shortfall(usable: list[Chain], chain: Chain, server_log: str, *, has_target: bool) -> str:
    """Return why a recovery is short of what was requested, or ""."""
    ends = re.findall(r"redo done at ([0-9A-F]+/[0-9A-F]+)", server_log)
    end = parse_lsn(ends[-1]) if ends else 0
    # Past a gap, PostgreSQL may follow the abandoned end of a former primary's timeline.
    has_strayed = chain.missing and end // SEGMENT_BYTES > chain.last
    if has_target and "recovery stopping" in server_log and not has_strayed:
        return ""
    reached_s = max(last_commit_s(server_log), chain.start_s)
    has_read_all = (
        f'restored log file "{chain.last_name}"' in server_log
        and end // SEGMENT_BYTES >= chain.last - 1
    )
    if has_read_all and not chain.missing:
        return (
            f"the archive has no commit after that time, and ends at {stamp(reached_s)}. "
            "Omit -to to restore all that it has"
            if has_target
            else ""
        )
    cause = f"{chain.missing} is missing" if has_read_all else "a segment is missing or damaged"
    problem = f"the WAL archive has a gap ({cause}), so the commits after {stamp(reached_s)}"
    if later := [other.start_s for other in usable if other.start_s > reached_s]:
        return f"{problem} and before {stamp(later[0])} cannot be restored. Choose another time"
    return (
        f"{problem} cannot be restored. Pass that time with -to, or if the source still runs, "
        "take a new backup with `nomadpy postgres backup`"
    )


def last_commit_s(server_log: str) -> int:
    """Return the time of the last commit that a recovery replayed, or 0 if there was none."""
    times = re.findall(
        r"last completed transaction was at log time ([\d-]+ [\d:.]+[+-][\d:]+)", server_log
    )
    return int(datetime.fromisoformat(times[-1]).timestamp()) if times else 0


def stamp(time_s: float) -> str:
    """Format a time as -to accepts it."""
    return f"{datetime.fromtimestamp(time_s, UTC):%Y-%m-%dT%H:%M:%SZ}"
