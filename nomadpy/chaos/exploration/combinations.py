"""Plan the trials in which two things happen: a resend, a race, or a second failure. Pure.

Combinations multiply, so each function also leaves out those that cannot differ from one that it has planned.
"""

from collections.abc import Hashable, Iterable, Iterator, Sequence
from typing import NamedTuple

from nomadpy.chaos.exploration.attempts import Attempt, Recording, outer_retry
from nomadpy.chaos.exploration.calls import Call, Step
from nomadpy.chaos.exploration.requests import Request
from nomadpy.chaos.exploration.trials import (
    KILL,
    KILL_BEFORE,
    REPEAT,
    RESEND,
    RESEND_CONCURRENTLY,
    SEND,
    STAMPEDE,
    Omission,
    Sequel,
    Trial,
    failures_of,
    sampled,
)
from nomadpy.faults.relay import protocols
from nomadpy.faults.relay.messages import (
    DELAY_CALL,
    DELAY_REPLY,
    DELAYS,
    DROP,
    LOSE_REPLY,
    SHORT_REPLY,
    STATUSES,
)

_FIRST_FAILURES = (DROP, LOSE_REPLY, SHORT_REPLY, *STATUSES, REPEAT, KILL, KILL_BEFORE)
_SECOND_FAILURES = (DROP, LOSE_REPLY, SHORT_REPLY, "500")
_MAX_NEW_STEPS = 10
_MAX_STAMPEDES = 3
_DATABASES = (protocols.POSTGRES, protocols.MYSQL, protocols.REDIS)

Plan = tuple[list[Trial], list[Omission]]


class Checks(NamedTuple):
    """What the user has given to judge the data by."""

    has_invariant: bool = False
    has_ledger: bool = False

    def judge_resends(self, request: Request) -> bool:
        """Return whether a resend can be judged. Without an idempotency key, a write may be meant to repeat."""
        return request.takes_id and (self.has_invariant or request.has_key)


def plan_overlaps(recording: Recording, rivals: Sequence[Recording], checks: Checks) -> Plan:
    """Return the resends, races and stampedes for a request. rivals: the usual recording of each request."""
    name = recording.name
    trials = [Trial(name, STAMPEDE, step) for step in _fetches(recording)[:_MAX_STAMPEDES]]
    omissions = []
    can_resend = checks.judge_resends(recording.request)
    if can_resend and not recording.prelude:
        trials += [Trial(name, RESEND), Trial(name, RESEND_CONCURRENTLY)]
    elif recording.request.is_write and not recording.prelude:
        reason = "a write may be meant to repeat, so add -invariant or -header 'Idempotency-Key: $CHAOS_ID'"
        omissions.append(Omission(name, name, (RESEND,), reason))
    if not (checks.has_invariant or checks.has_ledger):
        return trials, [*omissions, Omission(name, name, DELAYS, "nothing checks the data")]
    for delay, step in _delays(list(dict.fromkeys([*recording.own_steps, *recording.misses]))):
        for rival in rivals:
            trial = Trial(name, delay, step, then=Sequel(SEND, request=rival.name))
            if rival.request.entry and rival.services.isdisjoint(recording.services):
                reason = "the two requests have no service in common"
                omissions.append(Omission(name, trial.cell[0], (delay,), reason))
            else:
                trials.append(trial)
        if can_resend:
            trials.append(Trial(name, delay, step, then=Sequel(RESEND)))
    return trials, omissions


def may_conflict(recording: Recording, rival: Recording) -> bool:
    """Return whether two requests seem to use the same data. Those that do not are raced last."""
    if rival.request.name in (recording.request.name, recording.prelude and recording.prelude.name):
        return True
    return not _data_of(recording).isdisjoint(_data_of(rival))


def plan_misses(recording: Recording) -> list[Trial]:
    """Return the failures of the calls that only a cache miss makes, unless they are among the usual steps."""
    steps = [step for step in recording.misses if step not in recording.own_steps]
    return [
        Trial(recording.name, failure, step)
        for step in sampled(steps)
        for failure in failures_of(step)[0]
        if failure in (*_SECOND_FAILURES, REPEAT)
    ]


def deserves_new_preview(trial: Trial, recording: Recording) -> bool:
    """Return whether a trial is worth a deployment, if only empty caches cause its call."""
    return trial.failure in (STAMPEDE, REPEAT) and [trial.step] == _fetches(recording)[:1]


class Sequels:
    """Plans what to try after a first failure, from what the application did about it."""

    def __init__(self, checks: Checks) -> None:
        self._checks = checks
        self._planned: set[Hashable] = set()
        self._followers: dict[tuple[str, Step], set[Call]] = {}
        """The new calls that a single failure of each request's step has led to."""

    def after(self, attempt: Attempt, recording: Recording) -> Plan:
        """Return a resend if the request failed, and failures of the calls that it does not usually make."""
        trial = attempt.trial
        if not (trial and trial.step and attempt.is_injected):
            return [], []
        if trial.then or trial.failure not in _FIRST_FAILURES:
            return [], []
        failed = [step for step in attempt.steps if step.sighting.exchange.failure]
        # Failures lead to the same state if the same calls took effect, and the request ended in the same way.
        arrived = (step for step in attempt.steps if step.has_arrived and not step.is_preparation)
        effects = frozenset((step.call, step.ordinal) for step in arrived)
        is_killed = trial.failure in (KILL, KILL_BEFORE)
        state = trial.request, trial.step.call, effects, bool(attempt.response), is_killed
        sequels: list[Sequel] = []
        if failed and not is_killed:
            sequels += self._new_second_failures(
                trial, _second_failures(attempt, recording, failed[0])
            )
        is_resent = bool(attempt.response) and not trial.is_repeated
        if is_resent and self._checks.judge_resends(recording.request):
            sequels.append(Sequel(RESEND))
        trials = [trial._replace(then=sequel) for sequel in sequels]
        if state in self._planned and trials:
            reason = "another failure of the call led to the same calls, and was combined instead"
            return [], [Omission(trial.request, trial.subject, (f"{trial.failure}+ANY",), reason)]
        if trials:
            self._planned.add(state)
        return trials, []

    def _new_second_failures(self, trial: Trial, sequels: Iterable[Sequel]) -> Iterator[Sequel]:
        """A repeated failure costs 25 requests, so it is combined only with the calls that one failure does not cause."""
        assert trial.step is not None
        followers = self._followers.setdefault((trial.request, trial.step), set())
        for sequel in sequels:
            assert sequel.step is not None
            if not trial.is_repeated:
                followers.add(sequel.step.call)
            elif sequel.step.call in followers:
                continue
            yield sequel


def without_retry(attempt: Attempt, recording: Recording) -> Trial | None:
    """Return the trial with another service's retry blocked, because the damage of that retry can hide other damage."""
    trial = attempt.trial
    if trial is None or trial.then or trial.is_repeated or trial.failure not in _FIRST_FAILURES:
        return None
    call = outer_retry(trial.step, attempt.steps, recording.steps)
    retries = (step for step in attempt.steps if step.call == call and step not in recording.steps)
    retry = next(retries, None)
    return trial._replace(then=Sequel(REPEAT, retry)) if retry else None


def repeats_cause(trial: Trial, recording: Recording, damaging: Iterable[Trial]) -> bool:
    """Return whether a trial would most likely show the same bug as one of those that have damaged the data."""
    others = [other for other in damaging if other.request == trial.request and other != trial]
    if trial.failure == RESEND_CONCURRENTLY:
        return any(other.resends for other in others)
    if trial.then is None or trial.step is None:
        return False
    if trial.then.step:
        return any(other.then and other.then.step == trial.then.step for other in others)
    if not trial.is_overlap:
        return False
    # Delays of neighboring calls are in the same unprotected section.
    calls = [step for step in recording.steps if step.call.caller == trial.step.call.caller]
    position = calls.index(trial.step) if trial.step in calls else 0
    nearby = calls[max(0, position - 1) : position + 1]
    return any(o.is_overlap and o.then == trial.then and o.step in nearby for o in others)


def _second_failures(attempt: Attempt, recording: Recording, failed: Step) -> Iterator[Sequel]:
    """A retry and the calls that it causes are not new, because other trials already fail them."""
    usual = {step.call for step in recording.steps}
    starts_over = failed.is_late or outer_retry(failed, attempt.steps, recording.steps)

    def is_new(step: Step) -> bool:
        if step in recording.steps or step.call == failed.call or step.is_preparation:
            return False
        # A fallback can have the same name as a usual call, as a Redis GET does.
        return step.call not in usual or (
            step.call.caller == failed.call.caller and not starts_over
        )

    new_steps = list(filter(is_new, attempt.steps[attempt.steps.index(failed) + 1 :]))
    for step in sampled(new_steps)[:_MAX_NEW_STEPS]:
        # A fallback must cope with an outage. A compensation is only expected to survive one failure.
        wanted = (
            (*_SECOND_FAILURES, REPEAT)
            if step.is_read or not attempt.response
            else _SECOND_FAILURES
        )
        yield from (Sequel(failure, step) for failure in failures_of(step)[0] if failure in wanted)


def _delays(steps: Sequence[Step]) -> Iterator[tuple[str, Step]]:
    callers = set[str]()
    for step in sampled(steps):
        if step.is_preparation or not step.sighting.exchange.is_answered:
            continue
        yield DELAY_REPLY, step
        # Delaying a later read is the same as delaying the reply before it.
        is_later_read = step.call.caller in callers and _is_database_read(step)
        if step.id_place != "reply" and not is_later_read:
            yield DELAY_CALL, step
        callers.add(step.call.caller)


def _data_of(recording: Recording) -> set[tuple[str, str]]:
    """Return the tables that a request uses, and the services whose calls name no table."""
    data = set()
    for step in (*recording.steps, *recording.misses):
        if step.sighting.exchange.protocol not in (protocols.POSTGRES, protocols.MYSQL):
            data.add((step.call.callee, ""))
        elif " " in step.call.label:
            data.add((step.call.callee, step.call.label.split()[-1]))
    return data


def _is_database_read(step: Step) -> bool:
    return step.is_read and step.sighting.exchange.protocol in _DATABASES


def _fetches(recording: Recording) -> list[Step]:
    """Return the misses that may fetch a value, and not those that store it or take a lock."""
    return [
        step
        for step in recording.misses
        if step.sighting.exchange.is_answered
        and (step.is_read or step.sighting.exchange.protocol not in _DATABASES)
    ]
