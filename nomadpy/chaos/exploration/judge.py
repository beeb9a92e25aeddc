"""Check the stored writes and the invariant, and blame each problem on an attempt.

A problem counts if it is still there at the end, so all attempts share one wait for background work. `await_consistency`
looks for the problems that a later request would hide.
"""

import asyncio
import contextlib
from collections import Counter
from collections.abc import Iterable, Sequence

from nomadpy.chaos.experiment.invariant import Invariant
from nomadpy.chaos.experiment.ledger import CommandError, CommandLedger
from nomadpy.chaos.exploration.attempts import (
    DUPLICATED,
    LOST,
    STALE,
    VIOLATED,
    Attempt,
    Symptom,
)
from nomadpy.chaos.exploration.violations import MIN_CANARIES, Violations
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import one_line

_CLOCK = SystemClock()
_POLL_S = 0.5
_FIRST_POLL_S = 0.1
_CONCURRENCY = 4
_MAX_DIAGNOSIS = 200
_CHECKED_IDS = 3
"""An invariant with $CHAOS_ID runs for this many of an attempt's first requests, and for its last."""


class Judge:
    """Judges the attempts on one deployment. `error` is why the writes could not be read the last time, or ""."""

    def __init__(self, ledger: CommandLedger | None, invariant: Invariant | None) -> None:
        self._ledger = ledger
        self._invariant = invariant
        self._attempts: list[Attempt] = []
        self._observed_s: dict[Attempt, float] = {}
        self._by_id: dict[int, Attempt] = {}
        self._stored = Counter[int]()
        self._ever_stored: set[int] = set()
        self._removed_by: dict[int, Attempt] = {}
        self._diagnoses: dict[Attempt, str] = {}
        self._canaries: dict[Attempt, int] = {}
        self._erased_by: dict[Attempt, Attempt] = {}
        self._erased_ids: dict[Attempt, int] = {}
        self._violations = Violations[Attempt]()
        self._failure = ""
        self.error = ""

    @property
    def has_global_invariant(self) -> bool:
        """Whether the invariant covers all data, so that only timing and its output attribute a violation."""
        return self._invariant is not None and not self._invariant.takes_id

    @property
    def needs_quiet(self) -> bool:
        """Whether an attempt's background work must end before the next attempt, for its damage to be attributed."""
        return self.has_global_invariant and not self._violations.names_ids

    @property
    def is_masked(self) -> bool:
        """Whether such an invariant fails now, which can hide the next violation."""
        return bool(self._failure)

    @property
    def violating_ids(self) -> frozenset[int]:
        """The requests that such an invariant names now."""
        return self._violations.ids

    async def observe(self, attempt: Attempt) -> set[str]:
        """Check the data after an attempt. Return the shapes that changed in the invariant's output."""
        if attempt not in self._attempts[-1:]:
            self._attempts.append(attempt)
        self._observed_s[attempt] = _CLOCK.monotonic()
        self._by_id.update(dict.fromkeys(attempt.ids, attempt))
        await self._check_canaries(attempt)
        return await self._check([attempt])

    async def review(self) -> None:
        """Check all attempts again, because damage can appear late."""
        await self._check(self._attempts)

    def ignore(self, shapes: Iterable[str]) -> None:
        """Stop blaming attempts for changes to these parts of the invariant's output."""
        self._violations.noise.update(shapes)

    async def await_repair(self, patience_s: float, *, only_invariant: bool = False) -> bool:
        """Return whether the problems went away within `patience_s` of the attempts that they are blamed on."""
        started_s = _CLOCK.monotonic()
        while True:
            suspects = self.suspects()
            if not (self.is_masked if only_invariant else suspects or self.error):
                return True
            times_s = [self._observed_s[attempt] for attempt in suspects]
            since_s = max(times_s) if times_s and not only_invariant else started_s
            if _CLOCK.monotonic() >= since_s + patience_s:
                return False
            await asyncio.sleep(_POLL_S)
            await self._check(suspects)

    async def await_consistency(self, attempt: Attempt, patience_s: float) -> Symptom | None:
        """Return what is still wrong with an attempt's first request after `patience_s`. This blames no attempt."""
        deadline_s = _CLOCK.monotonic() + patience_s
        pause_s = _FIRST_POLL_S
        while (symptom := await self._staleness(attempt)) and _CLOCK.monotonic() < deadline_s:
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, _POLL_S)
        return symptom

    def conclude(self) -> list[Symptom]:
        """Move the remaining problems into the attempts, whose data will not be checked again, and return them."""
        remaining = self.all_symptoms()
        for attempt in self._attempts:
            attempt.symptoms += self.symptoms(attempt)
        self._attempts = []
        return remaining

    def suspects(self) -> list[Attempt]:
        """Return the attempts that have a problem now."""
        return [attempt for attempt in self._attempts if self.symptoms(attempt)]

    def has_violated(self, attempt: Attempt) -> bool:
        """Return whether an attempt is to blame for the invariant's failure, according to the latest check."""
        return any(symptom.kind == VIOLATED for symptom in self.symptoms(attempt))

    def all_symptoms(self) -> list[Symptom]:
        """Return the problems of all attempts."""
        return [symptom for attempt in self._attempts for symptom in self.symptoms(attempt)]

    def symptoms(self, attempt: Attempt) -> list[Symptom]:
        """Return an attempt's problems according to the latest check."""
        if not attempt.ids or self._by_id.get(attempt.ids[0]) is not attempt or not self._attempts:
            return []
        symptoms = []
        if self._ledger and not self.error:
            if attempt.acknowledged - self._ever_stored:
                symptoms.append(Symptom(LOST, "an acknowledged write was lost"))
            elif attempt in self._removed_by.values():
                symptoms.append(Symptom(LOST, "writes that had been stored were lost"))
            if (copies := max(self._stored[write_id] for write_id in attempt.ids)) > 1:
                times = "twice" if copies == 2 else f"{copies} times"
                symptoms.append(Symptom(DUPLICATED, f"a write was stored {times}"))
        diagnosis = self._diagnoses.get(attempt) or self._violations.diagnosis(attempt)
        if diagnosis and not self._is_erased(attempt):
            symptoms.append(Symptom(VIOLATED, f"the invariant failed: {one_line(diagnosis)}"))
        return symptoms

    async def _staleness(self, attempt: Attempt) -> Symptom | None:
        request_id = attempt.ids[0]
        if self._ledger and request_id in attempt.acknowledged:
            # `observe` reports a -verify that keeps failing.
            with contextlib.suppress(CommandError):
                if request_id not in await self._ledger.stored():
                    return Symptom(STALE, "-verify missed the write until the next request")
        if self._invariant is None:
            return None
        if self._invariant.takes_id:
            diagnosis = await self._invariant.violation(request_id)
        else:
            failure, output = await self._invariant.report()
            lines = (output.strip() or failure).splitlines() if failure else []
            if self.is_masked:
                lines = [line for line in lines if str(request_id) in line]
            diagnosis = lines[0][:_MAX_DIAGNOSIS] if lines else ""
        if not diagnosis:
            return None
        return Symptom(STALE, f"the invariant failed until the next request: {one_line(diagnosis)}")

    async def _check(self, attempts: Sequence[Attempt]) -> set[str]:
        if not self._attempts:
            return set()
        await self._read_writes()
        if self._invariant is None:
            return set()
        if self._invariant.takes_id:
            slots = asyncio.Semaphore(_CONCURRENCY)
            await asyncio.gather(*(self._check_ids(attempt, slots) for attempt in attempts))
            return set()
        self._failure, output = await self._invariant.report()
        output = (output.strip() or self._failure) if self._failure else ""
        canaries = [attempt.ids[-1] for attempt in self._attempts[:-1] if attempt.ids]
        return self._violations.update(output, self._attempts[-1], self._by_id, canaries)

    async def _check_canaries(self, latest: Attempt) -> None:
        """Blame the latest attempt if an invariant with $CHAOS_ID now fails for the earlier ones, which it had passed."""
        if self._invariant is None or not self._invariant.takes_id:
            return
        intact = [
            attempt
            for attempt in self._attempts[:-1]
            if attempt in self._canaries and not self._is_erased(attempt)
        ]
        if len(intact) < MIN_CANARIES:
            return
        for attempt in intact[-MIN_CANARIES:]:
            if not await self._invariant.violation(self._canaries[attempt]):
                return
        self._erased_by.update(dict.fromkeys(intact, latest))
        self._erased_ids[latest] = self._canaries[intact[-1]]

    def _is_erased(self, attempt: Attempt) -> bool:
        return self._erased_by.get(attempt) in self._erased_ids

    async def _check_ids(self, attempt: Attempt, slots: asyncio.Semaphore) -> None:
        assert self._invariant is not None
        violation = ""
        async with slots:
            self._canaries.pop(attempt, None)
            if erased_id := self._erased_ids.get(attempt):
                if violation := await self._invariant.violation(erased_id):
                    self._diagnoses[attempt] = violation
                    return
                del self._erased_ids[attempt]
            for request_id in dict.fromkeys([*attempt.ids[:_CHECKED_IDS], *attempt.ids[-1:]]):
                if violation := await self._invariant.violation(request_id):
                    # The last request had no failure, so its background work is probably just unfinished.
                    if request_id != attempt.ids[-1]:
                        self._canaries.pop(attempt, None)
                    break
                self._canaries[attempt] = request_id
        self._diagnoses[attempt] = violation

    async def _read_writes(self) -> None:
        if self._ledger is None:
            return
        try:
            self._stored = Counter(await self._ledger.stored())
        except CommandError as error:
            self.error = str(error)
            return
        self.error = ""
        acknowledged = (
            write_id
            for write_id, attempt in self._by_id.items()
            if write_id in attempt.acknowledged
        )
        self._ever_stored.update(filter(self._stored.__contains__, acknowledged))
        self._removed_by = {
            write_id: self._removed_by.get(write_id, self._attempts[-1])
            for write_id in self._ever_stored - self._stored.keys()
        }
