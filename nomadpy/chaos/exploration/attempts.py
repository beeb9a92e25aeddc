"""The record of one attempt at a trial, and the symptoms that its calls alone reveal. Pure."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from nomadpy.chaos.exploration.calls import RELEASED, Call, Step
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
CRASH = "crash"
STAMPEDED = "stampede"

STORM_CALLS = 8
"""Two layers that each try twice stay below this. Three such layers, or two that try three times, reach it."""
STAMPEDE_CALLS = 5
"""From one replica. Each of a few worker processes may have a cache of its own."""
_BUSY_LOOP_CALLS = 40
"""Per second. A worker may retry for as long as it takes, but not without a pause."""


class Symptom(NamedTuple):
    """What went wrong. `text` is a clause, and `subject` is the service or link that it is about, if any."""

    kind: str
    text: str
    subject: str = ""


UNEXPECTED_TEXT = Symptom(WRONG_BODY, "the request succeeded without the text of -expect-body")


@dataclass
class Recording:
    """What a request does without failures. response_s, work_s: the time until its response, and until its last call.

    prelude: a request that is sent first, because this one then makes other calls. misses: the calls that it makes
    only after the prelude, or else only when a cache is empty or has expired.
    """

    request: Request
    steps: list[Step] = field(default_factory=list)
    varying: list[Step] = field(default_factory=list)
    response_s: float = 0.0
    work_s: float = 0.0
    prelude: Request | None = None
    misses: list[Step] = field(default_factory=list)

    @property
    def name(self) -> str:
        """The name by which trials refer to it."""
        return (
            f"{self.request.name} after {self.prelude.name}" if self.prelude else self.request.name
        )

    @property
    def own_steps(self) -> list[Step]:
        """The steps that its trials are for. The recording without the prelude covers the others."""
        return self.misses if self.prelude else self.steps

    @property
    def services(self) -> set[str]:
        """The services that take part."""
        steps = (*self.steps, *self.misses)
        return {self.request.entry, *(service for step in steps for service in step.call[:2])} - {
            ""
        }

    def awaits_miss(self, step: Step | None) -> bool:
        """Return whether a step happens only when a cache has expired, which nothing is known to cause."""
        return self.prelude is None and step in self.misses


class Rival(NamedTuple):
    """An attempt's second request. response: why it failed, or "". is_finished: whether it ended before any delay did."""

    name: str
    entry: str
    response: str
    is_finished: bool = True


@dataclass(eq=False)
class Attempt:
    """One run of a trial, or of a request without a failure.

    ids: those of all its requests, including the ones that check the recovery. acknowledged: the successful writes among them.
    response, steps: why its first request failed, or "", and the calls that this request caused.
    stale: a problem with the data that lasted until the next request, which may be a coincidence.
    subjects: how many of the first IDs met the failure. repeatable: the IDs that were sent again without an idempotency key.
    """

    trial: Trial | None
    ids: list[int] = field(default_factory=list)
    acknowledged: set[int] = field(default_factory=set)
    response: str = ""
    steps: list[Step] = field(default_factory=list)
    is_injected: bool = False
    symptoms: list[Symptom] = field(default_factory=list)
    stale: Symptom | None = None
    subjects: int = 1
    repeatable: set[int] = field(default_factory=set)
    rival: Rival | None = None


def resent(steps: Sequence[Step], recorded: Sequence[Step]) -> Counter[Call]:
    """Return how many more times than usual each of the recorded calls was made."""
    usual = Counter(step.call for step in recorded)
    return Counter(step.call for step in steps if step.call in usual) - usual


def outer_retry(step: Step | None, steps: Sequence[Step], recorded: Sequence[Step]) -> Call | None:
    """Return the call with which another service made the caller of a step start over, if any."""
    retries = resent(steps, recorded)
    return next((call for call in retries if step and call.callee == step.call.caller), None)


def stampede(step: Step, steps: Sequence[Step]) -> Symptom | None:
    """Judge the calls of concurrent requests, during which the replies to a cache miss were delayed."""
    copies = Counter(
        other.sighting.alloc_id
        for other in steps
        if other.call == step.call and other.sighting.phase != RELEASED
    )
    most = max(copies.values(), default=0)
    if most < STAMPEDE_CALLS:
        return None
    text = f"{step.call.caller} sent it {most} times instead of sharing one result, which is a cache stampede"
    return Symptom(STAMPEDED, text, str(step.call))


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
