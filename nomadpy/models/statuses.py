"""Sets of statuses, such as the terminal ones. Each set is defined only here."""

CLIENT_TERMINAL = frozenset({"complete", "failed", "lost"})
"""Allocations that their client reports as finished, or that are lost."""
CLIENT_ENDED = frozenset({"complete", "failed"})
"""Allocations that their client reports as finished. A lost one may still run on a node that has returned."""
DESIRED_TERMINAL = frozenset({"stop", "evict"})
"""Allocations that the servers want stopped."""
EVAL_TERMINAL = frozenset({"complete", "failed", "canceled"})
DEPLOYMENT_TERMINAL = frozenset({"successful", "failed", "cancelled"})
DEPLOYMENT_ACTIVE = frozenset(
    {"initializing", "pending", "blocked", "unblocking", "running", "paused"}
)
DEPLOYMENT_WAITING = frozenset({"pending", "blocked"})
"""Deployments that are waiting for other regions, before or after their own rollout."""


AUTO_REVERTED = " - rolling back to job version "
"""Part of a failed deployment's description if its job was reverted."""
NOT_PLACED = 2
"""The result of following a job that is waiting for capacity. 0 is success, and 1 is failure."""

REBOOTING = "rebooting"
"""The state that a placement's explanation reports for a node that `cluster reboot` has taken out of service."""

PLACED_DESPITE = "placed despite"
"""The start of the desired description of an allocation for which no node had real capacity."""
