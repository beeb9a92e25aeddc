"""Whether an allocation is terminal, according to its client and the servers.

The status sets are in statuses.py.
"""

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.statuses import CLIENT_TERMINAL, DESIRED_TERMINAL


def client_terminal(alloc: Allocation) -> bool:
    """Whether the client status is terminal."""
    return alloc.client_status in CLIENT_TERMINAL


def server_terminal(alloc: Allocation) -> bool:
    """Whether the desired status is terminal."""
    return alloc.desired_status in DESIRED_TERMINAL


def terminal(alloc: Allocation) -> bool:
    """Whether the allocation no longer counts against its node."""
    return alloc.desired_status in DESIRED_TERMINAL or alloc.client_status in CLIENT_TERMINAL


def stopping(alloc: Allocation) -> bool:
    """Whether the desired status is terminal but the client status is not yet."""
    return server_terminal(alloc) and not client_terminal(alloc)
