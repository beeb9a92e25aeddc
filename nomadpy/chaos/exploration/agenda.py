"""Order an exploration's trials, and decide when its time is up. Pure."""

import heapq
from collections.abc import Iterable

from nomadpy.chaos.exploration.trials import (
    KILL,
    KILL_BEFORE,
    REPEAT,
    RESEND,
    RESEND_CONCURRENTLY,
    STAMPEDE,
    Trial,
)
from nomadpy.faults.relay.messages import (
    DELAY_CALL,
    DELAY_REPLY,
    DROP,
    LOSE_REPLY,
    NO_REPLY,
    SHORT_REPLY,
)
from nomadpy.models.faults import VOLUME_FULL

COMBINATIONS_S = 300.0
"""Without -time-limit, the time for the trials other than single failures of the usual calls."""
OUT_OF_TIME = "the time limit was reached, which -time-limit can raise"

_SECOND_FAILURE = "second failure"
_RESEND_AFTER_FAILURE = "resend after a failure"
_UNLIKELY = "race of unrelated requests"
_ORDER = (
    (DROP, LOSE_REPLY, "500"),
    (RESEND,),
    (DELAY_REPLY, STAMPEDE),
    (_SECOND_FAILURE,),
    (_RESEND_AFTER_FAILURE,),
    (REPEAT, "503"),
    (SHORT_REPLY, "429", NO_REPLY),
    (DELAY_CALL,),
    (RESEND_CONCURRENTLY, _UNLIKELY),
    (KILL, KILL_BEFORE),
    (VOLUME_FULL,),
)
"""Everyday events come first, among the single failures and among the combinations. A database may take long to recover from a full volume."""
_RANKS = {failure: rank for rank, failures in enumerate(_ORDER) for failure in failures}


def rank_of(trial: Trial) -> int:
    """Return a trial's position in the order of likelihood."""
    if trial.then and not trial.is_overlap:
        return _RANKS[_RESEND_AFTER_FAILURE if trial.resends else _SECOND_FAILURE]
    return _RANKS.get(trial.failure, _RANKS[REPEAT])


class Agenda:
    """The trials that remain. limit_s: the value of -time-limit, or 0. unlikely: races that can wait."""

    def __init__(self, limit_s: float) -> None:
        self._limit_s = limit_s
        self._heap: list[tuple[int, int, Trial]] = []
        self._numbers: dict[Trial, int] = {}
        self._combinations_s = 0.0
        self._started_s = 0.0
        self.unlikely: set[Trial] = set()

    def __len__(self) -> int:
        return len(self._heap)

    def add(self, trials: Iterable[Trial], *, is_last: bool = False) -> None:
        """Add trials. Those of the same rank keep the order in which they were first added."""
        for trial in trials:
            number = self._numbers.setdefault(trial, len(self._numbers))
            rank = _RANKS[_UNLIKELY] if trial in self.unlikely else rank_of(trial)
            heapq.heappush(self._heap, (len(_ORDER) if is_last else rank, number, trial))

    def pop(self) -> Trial:
        """Remove and return the most likely trial."""
        return heapq.heappop(self._heap)[-1]

    def start(self, now_s: float) -> None:
        """Start the time limit."""
        self._started_s = now_s

    def charge(self, duration_s: float) -> None:
        """Count an attempt at a combination."""
        self._combinations_s += duration_s

    def has_time(self, now_s: float, *, is_basic: bool) -> bool:
        """Return whether a trial may start. is_basic: whether it is a single failure of a usual call."""
        if self._limit_s:
            return now_s - self._started_s <= self._limit_s
        return is_basic or self._combinations_s <= COMBINATIONS_S
