"""Sets of statuses, such as the terminal ones. Each set is defined only here."""

from __future__ import annotations

CLIENT_TERMINAL = frozenset({"complete", "failed", "lost"})
"""Allocations whose tasks have ended, as their client says, or are given up."""
CLIENT_ENDED = frozenset({"complete", "failed"})
"""Allocations whose tasks have ended, as their client says. What counts as lost may run on a node that has returned."""
DESIRED_TERMINAL = frozenset({"stop", "evict"})
"""Allocations that servers want to end."""
EVAL_TERMINAL = frozenset({"complete", "failed", "canceled"})
DEPLOYMENT_TERMINAL = frozenset({"successful", "failed", "cancelled"})
DEPLOYMENT_ACTIVE = frozenset(
    {"initializing", "pending", "blocked", "unblocking", "running", "paused"}
)
DEPLOYMENT_WAITING = frozenset({"pending", "blocked"})
"""Deployments that wait for other regions: before their turn, and after it."""
