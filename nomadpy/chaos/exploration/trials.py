"""The ways in which an exploration fails a call, which of them apply to it, and how -replay spells them. Pure."""

import re
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from nomadpy.chaos.exploration.calls import Step
from nomadpy.faults.relay import protocols
from nomadpy.faults.relay.messages import (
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

_CLAUSES = {
    DROP: "{label} never reached {callee}",
    LOSE_REPLY: "the reply to {label} was lost",
    SHORT_REPLY: "the reply to {label} was cut short",
    NO_REPLY: "the reply to {label} never came",
    **{status: f"{{label}} returned {status}" for status in STATUSES},
    REPEAT: "{label} kept failing",
    KILL: "{caller} was killed right after {label}",
    KILL_BEFORE: "{caller} was killed right before {label}",
}
_REPEATABLE = (DROP, LOSE_REPLY, SHORT_REPLY, *STATUSES)
FAILURES = (*_CLAUSES, *(f"{REPEAT}-{failure}" for failure in _REPEATABLE))
_REPLY_FAILURES = (LOSE_REPLY, SHORT_REPLY, NO_REPLY)
_SQL_PREPARATIONS = re.compile(r"BEGIN|START|SET|PING|PREPARE [^,]+")
_MAX_OPAQUE = 20
MAX_SPEC = 300


class Trial(NamedTuple):
    """One failure of one call of a request. A full volume has a `service` instead of a `step`."""

    request: str
    failure: str
    step: Step | None = None
    service: str = ""

    @property
    def spec(self) -> str:
        """The value of -replay that selects it."""
        return f"{self.failure}={self.step or self.service}"

    @property
    def is_repeated(self) -> bool:
        """Whether it takes many requests."""
        return self.failure.startswith(REPEAT) or self.failure == VOLUME_FULL

    @property
    def clause(self) -> str:
        """What happened, as it follows "when"."""
        if self.step is None:
            return f"the volumes of {self.service} were full"
        label = self.step.call.label
        if label in (protocols.CONNECT, protocols.OPAQUE):
            noun = "a login" if label == protocols.CONNECT else "a call"
            label = f"{noun} from {self.step.call.caller}"
            if self.failure != DROP:
                label += f" to {self.step.call.callee}"
        single = self.failure.removeprefix(f"{REPEAT}-")
        text = _CLAUSES[single].format(**self.step.call._asdict() | {"label": label})
        return text if single == self.failure else f"{text} many times"

    @property
    def relay_failures(self) -> tuple[str, ...]:
        """What the relay does to the selected calls, in rotation."""
        if self.failure != REPEAT:
            single = self.failure.removeprefix(f"{REPEAT}-")
            return ({KILL: NO_REPLY, KILL_BEFORE: HOLD}.get(single, single),)
        # An error status and a broken connection often take different paths through the caller.
        is_http = self.step and self.step.sighting.exchange.protocol == protocols.HTTP
        return ("503", DROP) if is_http else (DROP,)

    def as_repeated(self) -> Trial | None:
        """Return the trial that repeats this one's failure, if there is one."""
        if self.failure not in _REPEATABLE:
            return None
        return self._replace(failure=f"{REPEAT}-{self.failure}")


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
    totals = Counter(step.call for step in steps)
    callers = set[str]()
    for step in steps:
        is_opaque = step.call.label == protocols.OPAQUE
        is_sampled = step.ordinal <= (_MAX_OPAQUE if is_opaque else 2) or bool(step.id_place)
        if not is_sampled and step.ordinal < totals[step.call]:
            reason = "of many identical calls, only the first ones and the last are failed"
            omissions.append(Omission(request, str(step), (), reason))
            continue
        failures, impossible, reason = _failures_of(step)
        if with_kills and _is_preparation(step):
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


def _is_preparation(step: Step) -> bool:
    """Return whether a call's effect ends with its connection. That depends on the protocol: in Redis, SET is a write."""
    label = step.call.label
    protocol = step.sighting.exchange.protocol
    if label == protocols.CONNECT:
        return True
    if protocol in (protocols.POSTGRES, protocols.MYSQL):
        return bool(_SQL_PREPARATIONS.fullmatch(label))
    return protocol == protocols.REDIS and label == "PING"


def _failures_of(step: Step) -> tuple[list[str], tuple[str, ...], str]:
    """Return the failures to try, those that cannot be tried, and the reason for that."""
    exchange = step.sighting.exchange
    repeats = [REPEAT] if step.ordinal == 1 else []
    if step.id_place == "reply":
        reason = "a poll belongs to the request only once its reply has the ID"
        return list(_REPLY_FAILURES), (DROP, REPEAT), reason
    if _is_preparation(step):
        return [DROP, *repeats], _REPLY_FAILURES, "the call only prepares a connection"
    if not exchange.is_answered:
        return [DROP, *repeats], _REPLY_FAILURES, "the call has no reply"
    if exchange.protocol in (protocols.TLS, protocols.HTTP2):
        reason = f"the relay does not rewrite {exchange.protocol}"
        return [DROP, LOSE_REPLY, NO_REPLY, *repeats], (SHORT_REPLY, *STATUSES), reason
    statuses = STATUSES if exchange.protocol == protocols.HTTP else ()
    return [DROP, *_REPLY_FAILURES, *statuses, *repeats], (), ""


def parse_spec(text: str) -> tuple[str, str]:
    """Return the failure and the subject of a value of -replay. Raises ValueError."""
    failure, _, subject = text.removeprefix("\ufeff").strip().partition("=")
    subject = " ".join(subject.split()).removesuffix(" #1")
    pattern = r"[\w.-]+" if failure == VOLUME_FULL else r"[\w.-]+/\S+ \S.*"
    if len(text) > MAX_SPEC or not re.fullmatch(pattern, subject):
        raise ValueError(
            f"-replay \"{text[:80]}\" must be FAILURE=CALLER/CALLEE CALL, such as 'lose-reply=web/db COMMIT'. "
            "Copy it from the output of -explore."
        )
    if failure not in (*FAILURES, VOLUME_FULL):
        known = ", ".join((*_CLAUSES, VOLUME_FULL))
        raise ValueError(f'-replay has the unknown failure "{failure[:40]}". Use one of: {known}')
    return failure, subject
