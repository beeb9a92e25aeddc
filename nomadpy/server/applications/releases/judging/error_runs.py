"""Follow the errors of one path, or of all of a service's paths together. One rule decides when there are too many."""

from collections import Counter, deque
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field

from nomadpy.models.stacks.observations import Tally
from nomadpy.server.applications.releases.judging.statuses import GATEWAY_ERRORS, STARTING_S

LASTING_ERRORS = 10
_LASTING_CLIENT_ERRORS = 15
"""A path may have rejected up to half of its requests before, so chance alone can produce ten in a row."""
_SUSPICIOUS_CLIENT_ERRORS = 4
_LASTING_S = 8
_LASTING_EXCESS = 5
_SUSPICIOUS_EXCESS = 2
_RECOVERED_EXCESS = -1
"""An excess is the number of errors above the limit. Chance alone produces a small one."""
_RECOVERY_ERRORS = 10
"""Recovery is judged by as many of the latest requests as held this many errors so far. Rare errors take longer to rule out."""
_STRAY_ERRORS = 2
_STRAY_S = 30
_TOTAL_SHARE = 0.8


@dataclass(slots=True)
class ErrorRun:
    """The requests since errors began. The run is over once they are back within the limit."""

    limit: float
    """The share of requests that may get a server error."""
    client_limit: float
    """The same for a run that consists mostly of client errors."""
    requests: int = 0
    statuses: Counter[int] = field(default_factory=Counter)
    streak: int = 0
    """How many of the latest requests have all failed."""
    last_error_s: float = 0.0
    _proven_s: list[float] = field(default_factory=list)
    """The time of each error that a single visitor cannot have provoked."""
    _latest: deque[tuple[int, int]] = field(default_factory=deque)
    """The requests and errors of the fewest observations that can show a recovery."""

    @property
    def errors(self) -> int:
        """The number of errors."""
        return self.statuses.total()

    @property
    def is_total(self) -> bool:
        """Whether every request has failed, apart from those at the very start."""
        return self.streak >= _TOTAL_SHARE * self.errors

    @property
    def status(self) -> int:
        """The most frequent status among the errors."""
        return max(self.statuses, key=self.statuses.__getitem__, default=0)

    def add(
        self, tallies: Sequence[Tally], now_s: float, noisiest: str | None, working: Collection[str]
    ) -> None:
        """Count an observation's tallies. Unless noted below, the errors of the `noisiest` visitor are left out."""
        requests = 0
        errors = 0
        for tally in tallies:
            unproven = tally.errors.get(noisiest, 0) if noisiest else 0
            # All requests may come from one CDN, or from the only user of a quiet application.
            is_alone = tally.status >= 500 and tally.has_one_visitor
            is_down = tally.status >= 500 and all(t.failed == t.requests for t in tallies)
            if (is_alone or is_down) and tally.path in working:
                unproven = 0
            ignored = 0 if is_alone else unproven
            requests += tally.requests - ignored
            errors += tally.failed - ignored
            self.statuses[tally.status] += tally.failed - ignored
            self._proven_s += [now_s] * (tally.failed - unproven)
        if not requests:
            return
        self.requests += requests
        self.streak = self.streak + errors if errors == requests else 0
        if errors:
            self.last_error_s = now_s
        self._latest.append((requests, errors))
        needed = _RECOVERY_ERRORS * self.requests / max(self.errors, 1)
        while sum(count for count, _ in self._latest) - self._latest[0][0] >= needed:
            self._latest.popleft()

    def is_over(self, now_s: float) -> bool:
        """Whether the errors have stopped. Time alone does not clear a path whose latest requests have all failed."""
        is_stale = now_s - self.last_error_s >= _STRAY_S and self.streak <= _STRAY_ERRORS
        requests = sum(count for count, _ in self._latest)
        errors = sum(count for _, count in self._latest)
        return is_stale or not errors or self._excess(requests, errors) <= _RECOVERED_EXCESS

    def is_suspicious(self) -> bool:
        """Whether the watch has to wait for more requests."""
        has_just_failed = self.streak >= (1 if self.status >= 500 else _SUSPICIOUS_CLIENT_ERRORS)
        return has_just_failed or self._excess(self.requests, self.errors) >= _SUSPICIOUS_EXCESS

    def is_lasting(self, now_s: float) -> bool:
        """Whether the errors still occur, and have gone on for long enough to act on."""
        needed = LASTING_ERRORS if self.status >= 500 else _LASTING_CLIENT_ERRORS
        if len(self._proven_s) < needed or now_s - self.last_error_s > _LASTING_S:
            return False
        # Stray errors before and after a short burst must not make it look long.
        span_s = self._proven_s[-1 - _STRAY_ERRORS] - self._proven_s[_STRAY_ERRORS]
        is_clear = self.is_total or self._excess(self.requests, self.errors) >= _LASTING_EXCESS
        return is_clear and span_s >= (STARTING_S if self.status in GATEWAY_ERRORS else _LASTING_S)

    def _excess(self, requests: int, errors: int) -> float:
        return errors - requests * (self.limit if self.status >= 500 else self.client_limit)
