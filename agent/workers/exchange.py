"""The interface between a node and the task of one worker."""

from collections.abc import Callable
from typing import Protocol

from nomadpy.agent.hooks.base import HookedTask
from nomadpy.models.calls.runs import Assignment
from nomadpy.models.jobs.run import Workers
from nomadpy.models.jobs.workers import Outcome, workers_of


class UnsentError(Exception):
    """The worker did not accept a connection, so it never saw the run."""


class BrokenError(Exception):
    """The worker got the run, and no complete response came back."""


class Exchange(Protocol):
    """Carries runs to a task, and their outcomes back."""

    async def probe(self) -> str:
        """Return why the task is not ready, or ""."""
        ...

    async def fetch_inputs(self, assignment: Assignment) -> str:
        """Bring a run's inputs to this node. Returns why that failed, or ""."""
        ...

    async def send(self, assignment: Assignment) -> Outcome:
        """Execute a run. The outcome's files are only on this node. Raises UnsentError or BrokenError."""
        ...

    async def store(self, outcome: Outcome) -> Outcome:
        """Return the outcome once its files have their second copy, or the failure to store them.

        It can be repeated, and works after `close`.
        """
        ...

    async def close(self) -> None:
        """Close the connections."""
        ...


OpenExchange = Callable[[HookedTask], Exchange]


def settings_of(task: HookedTask) -> Workers:
    """Return a worker's settings, which can change while it runs."""
    settings = workers_of(task.alloc.job)
    assert settings is not None
    return settings
