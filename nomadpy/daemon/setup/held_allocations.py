"""Look up this node's allocations when authorizing client RPCs."""

from collections.abc import Mapping

from nomadpy.agent.runner.alloc_runner import AllocRunner
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.rpc.authorization import NoObjects


class HeldAllocations(NoObjects):
    """Looks up allocations locally instead of querying a server. No other object types are
    available.
    """

    def __init__(self, runners: Mapping[str, AllocRunner]) -> None:
        """runners: the agent's own table, by allocation ID."""
        self._runners = runners

    def alloc(self, alloc_id: str) -> Allocation | None:
        """Look up an allocation by its full ID."""
        runner = self._runners.get(alloc_id)
        return None if runner is None else runner.alloc
