"""The interface between a node and the task of one worker."""

from collections.abc import Callable
from typing import NamedTuple, Protocol

from nomadpy.agent.hooks.base import HookedTask
from nomadpy.models.calls.runs import Assignment
from nomadpy.models.jobs.run import Workers
from nomadpy.models.jobs.workers import Outcome, workers_of


class UnsentError(Exception):
    """The worker did not accept a connection, so it never saw the run."""


class BrokenError(Exception):
    """The worker got the run, and no complete response came back."""


class Reply(NamedTuple):
    """The outcomes of a request's runs, in their order. Their files are only on this node."""

    outcomes: list[Outcome]
    wants_restart: bool = False


OnOutput = Callable[[bytes], None]


class Exchange(Protocol):
    """Carries runs to a task, and their outcomes back."""

    keeps_results: bool
    """Whether the last probe showed that sending an execution again returns its result, and does not repeat it."""

    async def probe(self) -> str:
        """Return why the task is not ready, or ""."""
        ...

    async def is_frozen(self) -> bool:
        """Whether a task that normally responds while it is busy neither responds nor computes."""
        ...

    async def fetch_inputs(self, assignment: Assignment) -> str:
        """Bring a run's inputs to this node. Returns why that failed, or ""."""
        ...

    async def send(self, assignments: list[Assignment], on_output: OnOutput) -> Reply:
        """Execute a run or a batch. on_output: gets a streamed response as it arrives. Raises UnsentError or BrokenError."""
        ...

    async def interrupt(self, assignment: Assignment) -> None:
        """Ask the task to stop an execution, if it supports that."""
        ...

    def forget(self, outcome: Outcome) -> None:
        """Note that the servers have recorded an outcome, so the task no longer needs to keep it."""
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
