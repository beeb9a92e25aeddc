"""Compare the real requests that a service's new and old instances serve at the same time.

Background errors, scanners and an outside outage affect both alike, as long as they get the same kinds of requests.
"""

import math
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field

from nomadpy.models.stacks.observations import Tally

_PATIENCE_S = ((0.002, 45), (0.05, 20))
"""How long a comparison continues while the new instances' errors are at most this likely to be chance."""
_BUSY_PATH = 10
_GAP_S = 13
"""The same while a path that has had _BUSY_PATH requests on the old instances has had none on the new ones."""
_CERTAIN = 1e-4
"""The chance below which they are worse. It is this low because each path is tested every second."""
_MIN_ERRORS = 3
_MIN_SPAN_S = 3
"""Errors must go on for this long, because an instance's first requests may fail while it connects to its database."""
_RATIO_MARGIN = 0.05


@dataclass(slots=True)
class _Side:
    requests: int = 0
    errors: int = 0
    visitors: set[str] = field(default_factory=set)
    is_comparable: bool = False
    error_times_s: list[float] = field(default_factory=list)

    def merge(self, other: _Side) -> None:
        self.requests += other.requests
        self.errors += other.errors
        self.visitors |= other.visitors
        self.is_comparable |= other.is_comparable
        self.error_times_s += other.error_times_s


class Comparison:
    """The requests of one job, by path and all together."""

    def __init__(self, job_id: str) -> None:
        self._job_id = job_id
        self._paths: dict[str, tuple[_Side, _Side]] = defaultdict(lambda: (_Side(), _Side()))

    @property
    def new_requests(self) -> int:
        """How many requests the new instances have served."""
        return sum(new.requests for new, _ in self._paths.values())

    def old_errors(self, path: str | None) -> int:
        """Return the old instances' errors on one path, or on all of them."""
        return sum(old.errors for name, (_, old) in self._paths.items() if path in (None, name))

    def add(self, tallies: Iterable[Tally], now_s: float) -> None:
        """Count those of the tallies that belong to this job."""
        for tally in (tally for tally in tallies if tally.job_id == self._job_id):
            new, old = self._paths[tally.path]
            side = old if tally.is_old else new
            side.requests += tally.requests
            if tally.errors:
                side.errors += tally.failed
                side.visitors.update(tally.errors)
                side.is_comparable |= tally.is_comparable
                side.error_times_s.append(now_s)

    def result(self) -> tuple[str | None, float]:
        """Return why the new instances are worse, if they are, and otherwise how many seconds the comparison should get."""
        least_chance = 1.0
        for path, (new, old) in (*self._paths.items(), ("", self._comparable_total())):
            if not (old.requests and new.errors and _is_clearly_higher(new, old)):
                continue
            chance = _chance_of(new, old)
            least_chance = min(least_chance, chance)
            has_lasted = max(new.error_times_s) - min(new.error_times_s) >= _MIN_SPAN_S
            # One visitor whose requests all go to the same instance raises doubt, but proves nothing.
            is_comparable = len(new.visitors) > 1 or new.is_comparable
            if chance <= _CERTAIN and has_lasted and is_comparable and new.errors >= _MIN_ERRORS:
                subject = f"requests for {path}" if path else "requests"
                return (
                    f'{new.errors} of {new.requests} {subject} failed on a new instance of "{self._job_id}", '
                    f"compared with {old.errors} of {old.requests} on the old ones"
                ), 0
        sides = self._paths.values()
        has_gap = any(old.requests >= _BUSY_PATH and not new.requests for new, old in sides)
        usual_s = _GAP_S if has_gap else 0
        return None, next((s for limit, s in _PATIENCE_S if least_chance <= limit), usual_s)

    def _comparable_total(self) -> tuple[_Side, _Side]:
        """Leave out the paths that fail on both, and the busy ones that only the new instances have served.

        Round-robin can send every request for a path to the same instance, if a client repeats a cycle of requests.
        """
        totals = (_Side(), _Side())
        for new, old in self._paths.values():
            is_one_sided = not old.requests and new.requests >= _MIN_ERRORS
            fails_on_both = old.errors and new.requests and not _is_clearly_higher(new, old)
            if not (is_one_sided or fails_on_both):
                totals[0].merge(new)
                totals[1].merge(old)
        return totals


def clearly_above(ratio: float, margin: float) -> float:
    """Return the lowest share of errors that is clearly worse than `ratio`. A high ratio cannot double."""
    doubled = 2 * ratio
    halfway_to_all = (1 + ratio) / 2
    return min(doubled, halfway_to_all) + margin


def _is_clearly_higher(new: _Side, old: _Side) -> bool:
    """With enough requests, even a tiny difference is not chance."""
    return new.errors / new.requests >= clearly_above(old.errors / old.requests, _RATIO_MARGIN)


def _chance_of(new: _Side, old: _Side) -> float:
    """Return the chance that equal instances split the errors at least this unevenly: a one-sided Fisher's exact test."""
    errors = new.errors + old.errors
    total = _log_choose(new.requests + old.requests, errors)
    return sum(
        math.exp(
            _log_choose(new.requests, count) + _log_choose(old.requests, errors - count) - total
        )
        for count in range(new.errors, min(errors, new.requests) + 1)
    )


def _log_choose(items: int, chosen: int) -> float:
    return math.lgamma(items + 1) - math.lgamma(chosen + 1) - math.lgamma(items - chosen + 1)
