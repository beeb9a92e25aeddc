"""Check the stored writes and the invariant, and blame each problem on an attempt.

A problem counts if it is still there at the end, so all attempts share one wait for background work. `await_consistency`
looks for the problems that a later request would hide.
"""

import asyncio
import contextlib
import itertools
from collections import Counter
from collections.abc import Collection, Sequence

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
from nomadpy.chaos.exploration.violations import (
    MIN_CANARIES,
    Violations,
    distinct,
    excerpts_of,
    shape_of,
)
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import one_line

_CLOCK = SystemClock()
_POLL_S = 0.5
_FIRST_POLL_S = 0.1
_CONCURRENCY = 4
_MAX_DIAGNOSIS = 200
_MIN_RECHECKS = 2
"""A check can fail by chance, for example on a connection that an earlier failure broke."""
_TIMEOUT = "timeout"
_CHECKED_IDS = 3
"""An invariant with $CHAOS_ID runs for this many of an attempt's first requests, and for its last."""


class Judge:
    """Judges the attempts on one deployment. `violations` follows an invariant that covers all data."""

    def __init__(self, ledger: CommandLedger | None, invariant: Invariant | None) -> None:
        self._ledger = ledger
        self._invariant = invariant
        self._attempts: list[Attempt] = []
        self._observed_s: dict[Attempt, float] = {}
        self._by_id: dict[int, Attempt] = {}
        self._stored = Counter[int]()
        self._ever_stored: set[int] = set()
        self._removed_by: dict[int, Attempt] = {}
        self._diagnoses: dict[Attempt, list[str]] = {}
        self._canaries: dict[Attempt, int] = {}
        self._erased_by: dict[Attempt, Attempt] = {}
        self._erased_ids: dict[Attempt, int] = {}
        self._failure = ""
        self._lines: set[str] = set()
        self._earlier_lines: dict[Attempt, set[str]] = {}
        self._verify_error = ""
        self._unchecked: set[Attempt] = set()
        self._is_invariant_late = False
        self.violations = Violations[Attempt]()

    @property
    def error(self) -> str:
        """Why the latest check has no result, or ""."""
        if self._verify_error:
            return f"-verify failed ({self._verify_error})"
        return "-invariant timed out" if self._is_invariant_late or self._unchecked else ""

    @property
    def has_global_invariant(self) -> bool:
        """Whether the invariant covers all data, so that only timing and its output attribute a violation."""
        return self._invariant is not None and not self._invariant.takes_id

    @property
    def needs_quiet(self) -> bool:
        """Whether an attempt's background work must end before the next attempt, for its damage to be attributed."""
        return self.has_global_invariant and not self.violations.names_ids

    @property
    def is_masked(self) -> bool:
        """Whether such an invariant fails now, which can hide the next violation."""
        return bool(self._failure)

    @property
    def may_hide_kinds(self) -> bool:
        """Whether such an invariant may stop at the first kind of problem, because it has never shown two."""
        return self.has_global_invariant and not self.violations.lists_kinds

    def violated_for_s(self) -> float:
        """Return the age of the oldest attempt that the invariant still fails for, or 0."""
        times_s = [self._observed_s[a] for a in self._attempts if a.trial and self.has_violated(a)]
        return _CLOCK.monotonic() - min(times_s) if times_s else 0.0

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

    async def await_repair(self, patience_s: float, *, only_invariant: bool = False) -> bool:
        """Return whether the problems went away within `patience_s` of the attempts that they are blamed on.

        The wait starts over whenever fewer remain than before, because a worker is then catching up.
        """
        started_s = _CLOCK.monotonic()
        progress_s = 0.0
        fewest = self._problem_count()
        for rechecks in itertools.count():
            suspects = self.suspects()
            if not (self.is_masked if only_invariant else suspects or self.error):
                return True
            if (count := self._problem_count()) < fewest:
                fewest = count
                progress_s = _CLOCK.monotonic()
            times_s = [self._observed_s[attempt] for attempt in suspects]
            since_s = max(times_s) if times_s and not (only_invariant or self.error) else started_s
            is_overdue = _CLOCK.monotonic() >= max(since_s, progress_s) + patience_s
            if is_overdue and rechecks >= _MIN_RECHECKS:
                break
            await asyncio.sleep(_POLL_S)
            await self._check(list(dict.fromkeys([*suspects, *self._unchecked])))
        return False

    async def await_consistency(self, attempt: Attempt, patience_s: float) -> Symptom | None:
        """Return what is still wrong with the requests that met the failure after `patience_s`. This blames no attempt."""
        self._earlier_lines.setdefault(attempt, self._lines)
        deadline_s = _CLOCK.monotonic() + patience_s
        pause_s = _FIRST_POLL_S
        while (symptom := await self._staleness(attempt)) and _CLOCK.monotonic() < deadline_s:
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, _POLL_S)
        return symptom

    async def spoils_later_requests(self, attempt: Attempt, patience_s: float) -> bool:
        """Return whether an invariant with $CHAOS_ID keeps failing even for an attempt's last request, which met no failure.

        It then checks shared data too, such as a total, and would blame every later attempt.
        """
        if not self._diagnoses.get(attempt):
            return False
        deadline_s = _CLOCK.monotonic() + patience_s
        while await self._violations_of(attempt.ids[-1]):
            if _CLOCK.monotonic() >= deadline_s:
                return True
            await asyncio.sleep(_POLL_S)
        return False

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
        if self._ledger and not self._verify_error:
            if attempt.acknowledged - self._ever_stored:
                symptoms.append(Symptom(LOST, "an acknowledged write was lost"))
            elif attempt in self._removed_by.values():
                symptoms.append(Symptom(LOST, "writes that had been stored were lost"))
            unique_ids = set(attempt.ids) - attempt.repeatable
            if (copies := max(map(self._stored.__getitem__, unique_ids), default=0)) > 1:
                times = "twice" if copies == 2 else f"{copies} times"
                symptoms.append(Symptom(DUPLICATED, f"a write was stored {times}"))
        if not self._is_erased(attempt):
            lines = self._diagnoses.get(attempt) or self.violations.diagnoses(attempt)
            symptoms += [Symptom(VIOLATED, f"the invariant failed: {one_line(s)}") for s in lines]
        return symptoms

    def _problem_count(self) -> int:
        missing = sum(len(attempt.acknowledged - self._ever_stored) for attempt in self._attempts)
        return missing + len(self.violations.ids) + len(self.suspects())

    async def _staleness(self, attempt: Attempt) -> Symptom | None:
        ids = attempt.ids[: attempt.subjects]
        if self._ledger and (written := attempt.acknowledged.intersection(ids)):
            # `observe` reports a -verify that keeps failing.
            with contextlib.suppress(CommandError):
                if not written.issubset(await self._ledger.stored()):
                    return Symptom(STALE, "-verify missed the write until the next request")
        if self._invariant is None:
            return None
        if self._invariant.takes_id:
            lines = [line for number in ids for line in await self._violations_of(number) or ()]
        else:
            failure, output = await self._invariant.report()
            lines = (output.strip() or failure).splitlines() if failure != _TIMEOUT else []
            lines = _new_lines(lines, ids, self._by_id, self._earlier_lines[attempt])
        if not lines:
            return None
        diagnosis = one_line(lines[0][:_MAX_DIAGNOSIS])
        return Symptom(STALE, f"the invariant failed until the next request: {diagnosis}")

    async def _violations_of(self, request_id: int) -> list[str] | None:
        """Return a line for each kind of problem with one request, or None if the invariant timed out."""
        assert self._invariant is not None
        failure, output = await self._invariant.report(request_id)
        if failure == _TIMEOUT:
            return None
        lines = output.strip().splitlines()
        named = (text for line in lines for text in excerpts_of(line, [request_id]).values())
        shown = distinct(list(named)) or [line[:_MAX_DIAGNOSIS] for line in lines[:1]]
        return [f"{failure}: {line}" for line in shown] or ([failure] if failure else [])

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
        failure, output = await self._invariant.report()
        self._is_invariant_late = failure == _TIMEOUT
        if self._is_invariant_late:
            return set()
        self._failure = failure
        output = output.strip() or failure
        self._lines = set(map(shape_of, output.splitlines()))
        canaries = [attempt.ids[-1] for attempt in self._attempts[:-1] if attempt.ids]
        return self.violations.update(output, self._attempts[-1], self._by_id, canaries)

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
            if not await self._violations_of(self._canaries[attempt]):
                return
        self._erased_by.update(dict.fromkeys(intact, latest))
        self._erased_ids[latest] = self._canaries[intact[-1]]

    def _is_erased(self, attempt: Attempt) -> bool:
        return self._erased_by.get(attempt) in self._erased_ids

    async def _check_ids(self, attempt: Attempt, slots: asyncio.Semaphore) -> None:
        violations: list[str] | None = []
        async with slots:
            self._canaries.pop(attempt, None)
            self._unchecked.discard(attempt)
            if erased_id := self._erased_ids.get(attempt):
                if violations := await self._violations_of(erased_id):
                    self._diagnoses[attempt] = violations
                    return
                del self._erased_ids[attempt]
            for request_id in dict.fromkeys([*attempt.ids[:_CHECKED_IDS], *attempt.ids[-1:]]):
                if (violations := await self._violations_of(request_id)) is None:
                    self._unchecked.add(attempt)
                    return
                if violations:
                    # The last request had no failure, so its background work is probably just unfinished.
                    if request_id != attempt.ids[-1]:
                        self._canaries.pop(attempt, None)
                    break
                self._canaries[attempt] = request_id
        self._diagnoses[attempt] = violations or []

    async def _read_writes(self) -> None:
        if self._ledger is None:
            return
        try:
            self._stored = Counter(await self._ledger.stored())
        except CommandError as error:
            self._verify_error = str(error)
            return
        self._verify_error = ""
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


def _new_lines(
    lines: Sequence[str], ids: Collection[int], all_ids: Collection[int], earlier: Collection[str]
) -> list[str]:
    """Return the lines that name one of `ids`, or else those of a new shape. earlier: the shapes before the attempt."""
    if named := [line for line in lines if excerpts_of(line, ids)]:
        return named
    # What is wrong with an earlier request is blamed on that request's own attempt.
    return [
        line
        for line in lines
        if shape_of(line) not in earlier and not (earlier and excerpts_of(line, all_ids))
    ]
