"""The ways in which an exploration fails a call, which of them apply to it, and how -replay spells them. Pure."""

import re
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from nomadpy.chaos.exploration.calls import Step
from nomadpy.faults.relay import protocols
from nomadpy.faults.relay.messages import (
    DELAY_CALL,
    DELAY_REPLY,
    DELAYS,
    DROP,
    HOLD,
    LOSE_REPLY,
    NO_REPLY,
    SHORT_REPLY,
    STATUSES,
)
from nomadpy.models.faults import VOLUME_FULL

REPEAT = "repeat"
"""Fails every such call of many requests. As the prefix `repeat-`, it repeats another failure."""
KILL = "kill"
KILL_BEFORE = "kill-before"
RESEND = "resend"
"""Sends a request again with the same ID."""
RESEND_CONCURRENTLY = "resend-concurrently"
SEND = "send"
"""Sends another request, with its own ID."""
STAMPEDE = "stampede"
AND = " + "
"""Separates the two parts of a value of -replay."""

_CLAUSES = {
    DROP: "{label} never reached {callee}",
    LOSE_REPLY: "the reply to {label} was lost",
    SHORT_REPLY: "the reply to {label} was cut short",
    NO_REPLY: "the reply to {label} never came",
    **{status: f"{{label}} returned {status}" for status in STATUSES},
    REPEAT: "{label} kept failing",
    KILL: "{caller} was killed right after {label}",
    KILL_BEFORE: "{caller} was killed right before {label}",
    DELAY_CALL: "{label} was delayed",
    DELAY_REPLY: "the reply to {label} was delayed",
    STAMPEDE: "more requests arrived while {caller} was waiting for {label}",
}
_REPEATABLE = (DROP, LOSE_REPLY, SHORT_REPLY, *STATUSES)
FAILURES = (*_CLAUSES, *(f"{REPEAT}-{failure}" for failure in _REPEATABLE))
_REPLY_FAILURES = (LOSE_REPLY, SHORT_REPLY, NO_REPLY)
_RESEND_CLAUSES = {
    RESEND: "the client sent {request} again",
    RESEND_CONCURRENTLY: "the client sent the same {request} several times concurrently",
}
_SECOND_FAILURES = (DROP, LOSE_REPLY, SHORT_REPLY, *STATUSES, REPEAT)
_CALL = r"[\w.-]+/\S+ \S.*"
_MAX_OPAQUE = 20
MAX_SPEC = 1000


class Sequel(NamedTuple):
    """What happens after a trial's failure, or during its delay: RESEND, SEND with a `request`, or a failure of a `step`."""

    action: str
    step: Step | None = None
    request: str = ""

    def __str__(self) -> str:
        return (
            self.action if self.action == RESEND else f"{self.action}={self.step or self.request}"
        )


class Trial(NamedTuple):
    """One failure of one call of a request. A full volume has a `service` instead of a `step`, and a resend has neither.

    request: the name of its recording.
    """

    request: str
    failure: str
    step: Step | None = None
    service: str = ""
    then: Sequel | None = None

    @property
    def subject(self) -> str:
        """The call, service or request that fails."""
        return str(self.step or self.service or self.request)

    @property
    def spec(self) -> str:
        """The value of -replay that selects it."""
        first = f"{self.failure}={self.subject}"
        return f"{first}{AND}{self.then}" if self.then else first

    @property
    def cell(self) -> tuple[str, str]:
        """Its row and its entry in a table of trials."""
        if self.then is None:
            return self.subject, self.failure
        if self.then.action == SEND:
            return f"{self.subject}, during {self.then.request}", self.failure
        row = f"{self.subject}, then {self.then.step}" if self.then.step else self.subject
        return row, f"{self.failure}+{self.then.action}"

    @property
    def is_repeated(self) -> bool:
        """Whether it fails many requests."""
        return self.then is None and (
            self.failure.startswith(REPEAT) or self.failure == VOLUME_FULL
        )

    @property
    def is_overlap(self) -> bool:
        """Whether its requests run concurrently, and no call fails."""
        return self.failure in (*DELAYS, STAMPEDE, RESEND_CONCURRENTLY)

    @property
    def resends(self) -> bool:
        """Whether it sends the same request more than once."""
        return self.failure in _RESEND_CLAUSES or self.then == Sequel(RESEND)

    @property
    def clause(self) -> str:
        """What happened, as it follows "when"."""
        if self.failure in _RESEND_CLAUSES:
            return _RESEND_CLAUSES[self.failure].format(request=self.request)
        if self.step is None:
            return f"the volumes of {self.service} were full"
        first = _clause(self.failure, self.step)
        if self.then is None:
            return first
        if self.then.step:
            return f"{first} and then {_clause(self.then.action, self.then.step)}"
        if self.then.action == SEND:
            return f"{first} while a second request ({self.then.request}) ran"
        return f"{first} {'while' if self.is_overlap else 'and'} the client sent the request again"

    def as_repeated(self) -> Trial | None:
        """Return the trial that repeats this one's failure, if there is one."""
        if self.failure not in _REPEATABLE:
            return None
        return self._replace(failure=f"{REPEAT}-{self.failure}", then=None)


def _clause(failure: str, step: Step) -> str:
    label = step.call.label
    if label in (protocols.CONNECT, protocols.OPAQUE):
        noun = "a login" if label == protocols.CONNECT else "a call"
        label = f"{noun} from {step.call.caller}"
        if failure != DROP:
            label += f" to {step.call.callee}"
    single = failure.removeprefix(f"{REPEAT}-")
    text = _CLAUSES[single].format(**step.call._asdict() | {"label": label})
    return text if single == failure else f"{text} many times"


def relay_failures(failure: str, step: Step) -> tuple[str, ...]:
    """Return what the relay does to the selected calls, in rotation."""
    if failure != REPEAT:
        single = failure.removeprefix(f"{REPEAT}-")
        return ({KILL: NO_REPLY, KILL_BEFORE: HOLD, STAMPEDE: DELAY_REPLY}.get(single, single),)
    # An error status and a broken connection often take different paths through the caller.
    return ("503", DROP) if step.sighting.exchange.protocol == protocols.HTTP else (DROP,)


class Omission(NamedTuple):
    """Something that was not tried, and why."""

    request: str
    subject: str
    failures: tuple[str, ...]
    reason: str


def plan_trials(
    request: str, steps: Sequence[Step], *, with_kills: bool
) -> tuple[list[Trial], list[Omission]]:
    """Return the trials for a request's calls, and what they leave out."""
    trials, omissions = list[Trial](), list[Omission]()
    callers = set[str]()
    selected = sampled(steps)
    for step in steps:
        if step not in selected:
            reason = "of many identical calls, only the first ones and the last are failed"
            omissions.append(Omission(request, str(step), (), reason))
            continue
        failures, impossible, reason = failures_of(step)
        if with_kills and step.is_preparation:
            impossible += (KILL,)
        elif with_kills:
            # Before any later call, the caller is in the state that it had after the previous one.
            if step.call.caller not in callers and step.id_place != "reply":
                failures.append(KILL_BEFORE)
            if step.sighting.exchange.is_answered:
                failures.append(KILL)
            callers.add(step.call.caller)
        if impossible:
            omissions.append(Omission(request, str(step), impossible, reason))
        trials += [Trial(request, failure, step) for failure in failures]
    return trials, omissions


def sampled(steps: Sequence[Step]) -> list[Step]:
    """Return the steps without the middle of many identical calls."""
    totals = Counter(step.call for step in steps)
    return [
        step
        for step in steps
        if step.id_place
        or step.ordinal <= (_MAX_OPAQUE if step.call.label == protocols.OPAQUE else 2)
        or step.ordinal >= totals[step.call]
    ]


def failures_of(step: Step) -> tuple[list[str], tuple[str, ...], str]:
    """Return the failures to try, those that cannot be tried, and the reason for that."""
    exchange = step.sighting.exchange
    repeats = [REPEAT] if step.ordinal == 1 else []
    if step.id_place == "reply":
        reason = "a poll belongs to the request only once its reply has the ID"
        return list(_REPLY_FAILURES), (DROP, REPEAT), reason
    if step.is_preparation:
        return [DROP, *repeats], _REPLY_FAILURES, "the call only prepares a connection"
    if not exchange.is_answered:
        return [DROP, *repeats], _REPLY_FAILURES, "the call has no reply"
    if exchange.protocol in (protocols.TLS, protocols.HTTP2):
        reason = f"the relay does not rewrite {exchange.protocol}"
        return [DROP, LOSE_REPLY, NO_REPLY, *repeats], (SHORT_REPLY, *STATUSES), reason
    statuses = STATUSES if exchange.protocol == protocols.HTTP else ()
    return [DROP, *_REPLY_FAILURES, *statuses, *repeats], (), ""


def parse_spec(text: str) -> tuple[str, str]:
    """Return the first failure of a value of -replay, and the rest in its standard form. Raises ValueError."""
    failure, _, rest = " ".join(text.removeprefix("\ufeff").split()).partition("=")
    subject, *sequels = (part.removesuffix(" #1") for part in rest.strip().split(AND))
    patterns = {VOLUME_FULL: r"[\w.-]+", RESEND: r"\S.*", RESEND_CONCURRENTLY: r"\S.*"}
    if len(text) > MAX_SPEC or not re.fullmatch(patterns.get(failure, _CALL), subject):
        raise ValueError(
            f"-replay \"{text[:80]}\" must be FAILURE=CALLER/CALLEE CALL, such as 'lose-reply=web/db COMMIT'. "
            "Copy it from the output of -explore."
        )
    if failure not in (*FAILURES, *patterns):
        known = ", ".join((*_CLAUSES, *patterns))
        raise ValueError(f'-replay has the unknown failure "{failure[:40]}". Use one of: {known}')
    if failure in DELAYS:
        allowed = rf"{RESEND}|{SEND}=\S.*"
        advice = f'needs "{AND}{RESEND}" or "{AND}{SEND}=REQUEST" after its call'
    elif failure in (*patterns, STAMPEDE):
        allowed = ""
        advice = "takes no second part"
    else:
        allowed = rf"|{RESEND}|(?:{'|'.join(_SECOND_FAILURES)})={_CALL}"
        advice = f'can be followed only by "{AND}{RESEND}", or by one of {", ".join(_SECOND_FAILURES)} and a call'
    if len(sequels) > 1 or not re.fullmatch(allowed, "".join(sequels)):
        raise ValueError(f'In -replay "{text[:80]}", {failure} {advice}.')
    return failure, AND.join([subject, *sequels])
