"""The interface between sequences and the cluster under test."""

from typing import Any, Protocol

import msgspec

Row = dict[str, Any]
"""An object in the API's JSON form."""
KILL_TIMEOUT_S = 1200
"""Longer than any sequence, so that a signaled task runs until it is told to exit."""
KILLED = -1


class RejectedError(Exception):
    """The API returned an error."""


class TaskRun(msgspec.Struct, kw_only=True):
    """One process, as it reported itself.

    It appends its version to its disk when it starts, and "." when it exits. `disk` is what it found there. `alongside`
    has the IDs of the processes that were running when it started. `exit_code` is KILLED if it was stopped.
    """

    id: str
    job_id: str
    alloc_id: str
    index: int
    node: str
    version: str
    disk: str
    alongside: frozenset[str]
    signals: list[str] = []
    exit_code: int | None = None


class Target(Protocol):
    """A server and up to three clients. Client N is named cN, and is alone in datacenter dcN."""

    task: Row
    """The driver and config of a task that reports TaskRuns. It exits when told to, or immediately if $BROKEN is set."""

    async def request(self, method: str, path: str, body: Row | None = None) -> Any:
        """Call the HTTP API. Raises RejectedError."""
        ...

    def runs(self) -> list[TaskRun]:
        """Return every process so far, in the order in which they started."""
        ...

    def end(self, run: TaskRun, exit_code: int) -> None:
        """Tell a process to exit."""
        ...

    async def start_agent(self, node: int) -> None:
        """Start a client unless it is running, and wait until it responds."""
        ...

    async def stop_agent(self, node: int, *, power_off: bool) -> None:
        """Stop a client. With `power_off`, kill it and its tasks."""
        ...
