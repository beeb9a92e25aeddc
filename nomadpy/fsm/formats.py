"""Log formats: which format introduced each command, and whether a server can read a log.

A cluster's log has one format, a number in the state that only rises (`LogFormatSet`). Each server reports the formats it
supports. The leader writes a command only when the log has its format, and raises the format only when the upgrade is
finalized (server/cluster/peers/log_format.py). Until then, the previous version can read everything that servers store.

To add a format, add its first tag to FIRST_TAGS and raise HIGHEST. Changing the effect of an existing command also needs a
new format: the handler checks `Reads.log_format`. So does a new field of a row, because an older server drops the field
when it decodes the command and still lacks it after its upgrade. Code that sets the field checks the format first, and
rejects the request with `needs_finalization`.

A leader raises an older log to PREVIOUS before it does anything else. So when a format is released, raise PREVIOUS and
delete the format's checks, except in the state machine, which still replays old logs.

Restoring a snapshot never lowers the format, since the log still holds newer entries.
"""

import functools

from nomadpy.fsm.commands import Command
from nomadpy.runtime.errors import InvalidRequestError, LogFormatError
from nomadpy.version import PREVIOUS_RELEASE

LOWEST = 1
PREVIOUS = 15
"""The format of the previous release, which is the oldest that a rolling upgrade can start from."""
HIGHEST = 16

FIRST_TAGS = {
    1: 1,
    2: 37,
    3: 39,
    4: 43,
    5: 43,
    6: 61,
    7: 63,
    8: 63,
    9: 67,
    10: 83,
    11: 110,
    12: 119,
    13: 123,
    14: 124,
    15: 142,
    16: 149,
}
"""Tags are assigned in order, so a command belongs to the newest format whose first tag is not above its own."""

Formats = tuple[int, int]
"""The lowest and the highest format that a server supports."""

OWN: Formats = (LOWEST, HIGHEST)


def format_of_tag(tag: int) -> int:
    """Return the format that introduced a command's tag."""
    return max(version for version, first in FIRST_TAGS.items() if first <= tag)


def tag_of(kind: type[Command]) -> int:
    """Return the number that identifies a command in the log."""
    tag = kind.__struct_config__.tag
    assert isinstance(tag, int)
    return tag


@functools.cache
def format_of(kind: type[Command]) -> int:
    """Return the format that introduced a command."""
    return format_of_tag(tag_of(kind))


def needs_finalization(feature: str, needed: int, current: int) -> str:
    """Return the error message for a feature that the cluster's log format does not support yet."""
    return (
        f"{feature} requires log format {needed}, but the cluster uses format {current}: upgrade every server, then run "
        "`nomadpy cluster finalize`"
    )


def too_old_to_upgrade(reason: str) -> str:
    """Return the error message for a cluster that is behind the previous release."""
    return (
        f"{reason}, and a rolling upgrade can start only from {PREVIOUS_RELEASE}. Upgrade every host to {PREVIOUS_RELEASE} "
        "and run `nomadpy cluster finalize` first, or stop every agent, install this version and start them again"
    )


def check_readable(version: int, reads: Formats, what: str) -> None:
    """Raise LogFormatError if `what` has a format that this server does not support."""
    lowest, highest = reads
    if not lowest <= version <= highest:
        raise LogFormatError(
            f"{what} has log format {version}, but this server supports formats {lowest} to {highest}. Install the version "
            "that the other servers run. To downgrade a finalized cluster, restore a snapshot from before the finalization "
            "into new servers"
        )


def require_format(feature: str, needed: int, current: int) -> None:
    """Raise InvalidRequestError if the cluster's log format is too old for a feature."""
    if current < needed:
        raise InvalidRequestError(needs_finalization(feature, needed, current))
