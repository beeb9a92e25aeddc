"""The interfaces between leases, watchdogs and task runners."""

from collections.abc import Container
from typing import NamedTuple, Protocol


class Deadline(NamedTuple):
    """The times of the tasks' kill signal and of SIGKILL, on the host's monotonic clock."""

    signal_s: float
    kill_s: float


class Watchdogs(Protocol):
    """Timers outside the agent that kill an allocation's tasks. They outlive the agent, but not a reboot."""

    def deadline(self, alloc_id: str) -> Deadline | None:
        """Return the deadline that was last set."""
        ...

    async def arm(self, alloc_id: str, deadline: Deadline) -> None:
        """Set the deadline, and start the timer unless it is running. Raises OSError."""
        ...

    def covers(self, alloc_id: str, task: str, attempt: int) -> bool:
        """Whether the timer can kill this running task."""
        ...

    def disarm(self, alloc_id: str) -> None:
        """Cancel the timer. Raises OSError."""
        ...

    def retire(self, keep: Container[str]) -> None:
        """Let the timers of all other allocations exit as soon as they have nothing left to kill."""
        ...


class StartGate(Protocol):
    """A task's view of its allocation's lease."""

    @property
    def allows_start(self) -> bool:
        """Whether a task may start now."""
        ...

    async def wait(self) -> None:
        """Wait until a task may start."""
        ...
