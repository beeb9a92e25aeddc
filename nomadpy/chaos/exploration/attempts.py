"""The record of one attempt at a trial, and the symptoms that its calls alone reveal. Pure."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from nomadpy.chaos.exploration.calls import Call, Step
from nomadpy.chaos.exploration.requests import Request
from nomadpy.chaos.exploration.trials import Trial
from nomadpy.runtime.units import SECOND

LOST = "lost-write"
DUPLICATED = "duplicated-write"
VIOLATED = "invariant"
STALE = "stale-data"
WRONG_BODY = "unexpected-body"
HANG = "hang"
STORM = "retry-storm"
STUCK = "no-recovery"

STORM_CALLS = 8
"""Two layers that each try twice stay below this. Three such layers, or two that try three times, reach it."""
_BUSY_LOOP_CALLS = 40
"""Per second. A worker may retry for as long as it takes, but not without a pause."""


class Symptom(NamedTuple):
    """What went wrong. `text` is a clause, and `subject` is the service or link that it is about, if any."""

    kind: str
    text: str
    subject: str = ""


@dataclass
class Recording:
    """What a request does without failures. response_s, work_s: the time until its response, and until its last call."""

    request: Request
    steps: list[Step] = field(default_factory=list)
    varying: list[Step] = field(default_factory=list)
    response_s: float = 0.0
    work_s: float = 0.0


@dataclass(eq=False)
class Attempt:
    """One run of a trial, or of a request without a failure.

    ids: those of all its requests, including the ones that check the recovery. acknowledged: the successful writes among them.
    response, steps: why its first request failed, or "", and the calls that this request caused.
    stale: a problem with the data that lasted until the next request, which may be a coincidence.
    """

    trial: Trial | None
    ids: list[int] = field(default_factory=list)
    acknowledged: set[int] = field(default_factory=set)
    response: str = ""
    steps: list[Step] = field(default_factory=list)
    is_injected: bool = False
    symptoms: list[Symptom] = field(default_factory=list)
    stale: Symptom | None = None


def resent(steps: Sequence[Step], recorded: Sequence[Step]) -> Counter[Call]:
    """Return how many more times than usual each of the recorded calls was made."""
    usual = Counter(step.call for step in recorded)
    return Counter(step.call for step in steps if step.call in usual) - usual


def storm(steps: Sequence[Step], recorded: Sequence[Step]) -> Symptom | None:
    """Judge the retries of a single request, during which one call kept failing."""
    failed = [step for step in steps if step.sighting.exchange.failure]
    if not failed:
        return None
    call = failed[0].call
    link = f"{call.caller}/{call.callee}"
    usual = sum(step.call == call for step in recorded)
    if len(failed) < STORM_CALLS * max(1, usual):
        return None
    outer = [other.caller for other in resent(steps, recorded) if other.callee == call.caller]
    if outer and not failed[0].is_late:
        layers = f"{outer[0]} and {call.caller} both retry"
        return Symptom(
            STORM, f"it was sent {len(failed)} times for one request, because {layers}", link
        )
    times_ns = [step.sighting.exchange.started_ns for step in failed]
    count = STORM_CALLS if not failed[-1].is_late else _BUSY_LOOP_CALLS
    spans_ns = (last - first for first, last in zip(times_ns, times_ns[count - 1 :], strict=False))
    if any(span_ns < SECOND for span_ns in spans_ns):
        text = f"{call.caller} sent it {len(failed)} times for one request, without backoff"
        return Symptom(STORM, text, link)
    return None
