"""What an exploration is asked to do, and what it tells the user while it runs."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from nomadpy.chaos.experiment.run import Settings
from nomadpy.chaos.exploration import combinations
from nomadpy.chaos.exploration.requests import Request

MAX_ATTEMPTS = 3
"""A trial is repeated until it has shown a symptom twice, up to this many attempts in all."""


@dataclass(frozen=True, kw_only=True)
class Scope:
    """What to explore, and how long to wait.

    replays: the failures and subjects to try instead of all. settle_s: the longest pause in a request's background work.
    patience_s: how long background work gets to repair the data. time_limit_s: when to start no more trials, or 0.
    """

    requests: Sequence[Request]
    settings: Settings
    setup: Request | None = None
    replays: Sequence[tuple[str, str]] = ()
    with_kills: bool = False
    timeout_s: float
    settle_s: float
    patience_s: float
    time_limit_s: float = 0.0

    @property
    def checks(self) -> combinations.Checks:
        """What the user has given to judge the data by."""
        return combinations.Checks(
            has_invariant=bool(self.settings.invariant), has_ledger=bool(self.settings.ledger)
        )


@dataclass
class Progress:
    """What the user sees of a running exploration."""

    activity: str = "Starting the relays"
    report: Callable[[str], object] = lambda _: None
    """Receives the milestones."""
