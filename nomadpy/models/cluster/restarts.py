"""Announced restarts: the periods in which a host is expected to be away."""

import msgspec

AGENT_RESTART_GRACE_S = 120
"""The longest that an agent's restart delays marking a node down."""
REBOOT_GRACE_S = 600
MAX_GRACE_S = 3600
SETTLE_S = 60
"""How long a grace period continues after the host is back, while its tasks start."""


RESTARTS_FORMAT = 16
"""The first log format with a table for announced restarts. Earlier ones store them as alert silences."""


class AnnouncedRestart(msgspec.Struct, frozen=True, kw_only=True):
    """A period in which a host's absence is no problem. Times are Unix nanoseconds."""

    id: str
    host: str
    """The name of the node or server."""
    end_time: int
    start_time: int = 0
    """When an operator announced it, or 0 if the host did."""
    keeps_tasks: bool = False
    """Whether only the agent restarts, so that rescheduling waits too."""
    comment: str = ""
