"""Execute a schedule of sequential or overlapping faults, and revert each one even if others fail."""

import contextlib
from collections.abc import Callable, Iterator, Sequence

from jepsen_style.checkers.fault_effects import UNVERIFIED
from jepsen_style.nemesis.base import (
    Nemesis,
    NothingToStrikeError,
    RecoverableError,
    VerificationError,
)
from nomadpy.faults.schedule import Step, chance

COMBINED = "combined"

Record = Callable[[str, Step, str, int], None]
"""Records an event ("start", "stop", "missed" or UNVERIFIED) with its step, description and time."""


class Strikes:
    """Starts and ends scheduled faults in time order, on one thread."""

    def __init__(
        self, seed: int, make: Callable[[str], Nemesis], now_ns: Callable[[], int], record: Record
    ) -> None:
        """make: creates a nemesis by name. now_ns: the run's clock."""
        self._seed = seed
        self._now_ns = now_ns
        self._make = make
        self._record = record
        self._active: dict[str, tuple[Step, Nemesis]] = {}

    def run(self, steps: Sequence[Step], wait: Callable[[float], bool]) -> None:
        """Execute all steps.

        wait: blocks until a time in the run, and returns False if the run is over. Every started fault is always
        reverted. Errors from reverting are raised after all have been attempted.
        """
        try:
            for time_s, step, is_start in _timeline(steps):
                if not wait(time_s):
                    return
                try:
                    if is_start:
                        self._begin(step)
                    else:
                        self._end(step)
                except VerificationError as error:
                    # The cluster is in an unknown state, so later faults would prove nothing.
                    self._record(UNVERIFIED, step, str(error), self._now_ns())
                    return
        finally:
            self._end_all()

    def _begin(self, step: Step) -> None:
        nemesis = self._make(step.nemesis)
        # Record the fault first, so that a partial injection is also reverted.
        self._active[step.seed] = (step, nemesis)
        started_at = self._now_ns()
        try:
            words = nemesis.begin(chance(self._seed, step.seed))
        except (NothingToStrikeError, RuntimeError, TimeoutError) as error:
            if len(self._active) == 1 and not isinstance(error, NothingToStrikeError):
                raise
            # There was no target, or another active fault prevented this one.
            del self._active[step.seed]
            nemesis.end()
            self._record("missed", step, str(error), started_at)
            return
        self._record("start", step, words, started_at)

    def _end(self, step: Step) -> None:
        if step.seed not in self._active:
            return
        _, nemesis = self._active.pop(step.seed)
        try:
            nemesis.end()
        except RecoverableError as error:
            self._record(UNVERIFIED, step, str(error), self._now_ns())
        self._record("stop", step, "", self._now_ns())

    def _end_all(self) -> None:
        failures: list[Exception] = []
        for step, _ in reversed(list(self._active.values())):
            try:
                # The run is already invalid or interrupted.
                with contextlib.suppress(VerificationError):
                    self._end(step)
            except Exception as error:  # noqa: BLE001 - the others must be undone too; raised below
                failures.append(error)
        if len(failures) == 1:
            raise failures[0]
        if failures:
            raise ExceptionGroup("faults could not be undone", failures)


def _timeline(steps: Sequence[Step]) -> Iterator[tuple[float, Step, bool]]:
    """Return (time, step, is_start) events. Ends sort before starts at the same time."""
    events = [(s.end_s, 0, n, s) for n, s in enumerate(steps)]
    events += [(s.start_s, 1, n, s) for n, s in enumerate(steps)]
    for time_s, is_start, _, step in sorted(events, key=lambda f: f[:3]):
        yield time_s, step, bool(is_start)
