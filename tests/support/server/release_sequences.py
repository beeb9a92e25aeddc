"""Random sequences of releases and trouble, and an observer that checks their verdicts by what visitors saw.

The observer knows what each version really does, and reads none of the servers' observations.
"""

import random
from collections import Counter
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.support.server.release_cases import GOOD, SHAPES

BAD = (
    "5xx",
    "4xx",
    "one-path",
    "fails-soon",
    "half-fails-soon",
    "half-of-one-path",
    "crashing-worker",
)
ROTATION_S = 5
"""How long requests fail while a password is rotated and the instances restart."""


class Event(NamedTuple):
    """kind: `outage`, `form-outage`, `rotation`, `scale` or `election`. Times are since the release was submitted."""

    kind: str
    at_s: float
    length_s: float = 0
    count: int = 0


class Round(NamedTuple):
    """One release. patience_s: when the next one overtakes it, or None to wait for its verdict."""

    kind: str
    pause_s: float
    patience_s: float | None
    events: list[Event]


class Sequence(NamedTuple):
    seed: int
    shape: str
    error_ratio: float
    rounds: list[Round]
    visitors: int = 20
    """Behind a CDN, or with one API client, all requests have the same address."""

    @property
    def replicas(self):
        return 4 if self.shape == "four-replicas" else 1

    @property
    def overlaps(self):
        return self.shape != "volume"


def sequence(seed):
    chance = random.Random(f"releases-{seed}")

    def event():
        kind = chance.choice(("outage", "outage", "form-outage", "rotation", "scale", "election"))
        length_s = ROTATION_S if kind == "rotation" else chance.choice((3, 12, 25, 60, 220))
        return Event(kind, chance.uniform(0, 35), length_s, chance.choice((1, 2, 3)))

    def one_round():
        kind = chance.choice(chance.choice((("good",), ("good", *GOOD), BAD, BAD)))
        events = sorted((event() for _ in range(chance.choice((0, 1, 1, 2)))), key=lambda e: e.at_s)
        patience_s = chance.uniform(5, 30) if chance.random() < 0.15 else None
        return Round(kind, chance.choice((0, 5, 20)), patience_s, events)

    rounds = [one_round() for _ in range(chance.choice((2, 3)))]
    rounds[-1] = rounds[-1]._replace(patience_s=None)
    shape = chance.choice(SHAPES)
    error_ratio = chance.choice((0, 0, 0.02))
    return Sequence(seed, shape, error_ratio, rounds, visitors=chance.choice((20, 20, 1)))


@dataclass
class Outcome:
    """What happened to one release. The first one has version 1."""

    version: int
    kind: str
    submitted_s: float
    decided_s: float = 0.0
    verdict: str = ""
    reason: str = ""
    is_overtaken: bool = False
    running: set[int] = field(default_factory=set)
    """The versions of the web service that ran once it had ended."""


@dataclass
class Truth:
    """What really happened, in seconds."""

    outcomes: list[Outcome] = field(default_factory=list)
    outages: list[tuple[float, float]] = field(default_factory=list)
    own_errors: list[tuple[float, int]] = field(default_factory=list)
    """When a version caused an error in the access log or on a front page, and which version."""
    crashes: list[tuple[float, int]] = field(default_factory=list)

    def had_outage(self, since_s, until_s):
        return any(start_s < until_s and end_s > since_s for start_s, end_s in self.outages)


def violations(plan, truth):
    """Yield a sentence for each wrong verdict."""
    passed = 1
    for outcome in truth.outcomes:
        name = f"seed {plan.seed} ({plan.shape}): the {outcome.kind} version {outcome.version}"
        window = (outcome.submitted_s, outcome.decided_s)
        is_disturbed = truth.had_outage(outcome.submitted_s - 30, outcome.decided_s)
        if (
            outcome.verdict == "pass"
            and outcome.kind in BAD
            and (evidence := _evidence(truth, outcome))
        ):
            yield f"{name} passed despite {evidence}"
        must_stay = outcome.kind in GOOD and (plan.overlaps or not truth.had_outage(*window))
        if must_stay and outcome.verdict == "fail":
            yield f"{name} failed: {outcome.reason}"
        # Without a log of which instance served a request, errors that only some requests get cannot be attributed.
        is_unattributed = plan.shape in ("own-proxy", "published-port")
        # Nor can they fail a release without an experiment if they all belong to one visitor.
        is_unattributed |= plan.visitors == 1 and not plan.overlaps
        is_obscure = outcome.kind.startswith("half-") and is_unattributed
        if outcome.verdict == "unknown" and not (
            is_disturbed or is_obscure or outcome.is_overtaken
        ):
            yield f"{name} got no verdict, although nothing was in the way: {outcome.reason}"
        is_reverted = outcome.verdict == "fail" and plan.overlaps
        expected = {passed if is_reverted else outcome.version}
        if not outcome.is_overtaken and outcome.running != expected:
            yield f"{name} got the verdict {outcome.verdict}, but versions {outcome.running} run"
        if outcome.verdict == "pass":
            passed = outcome.version


def _evidence(truth, outcome):
    """Return what a person who watched until a moment before the verdict would have held against the release."""

    def seen(entries):
        return [
            time_s
            for time_s, version in entries
            if version == outcome.version and time_s < outcome.decided_s - 3
        ]

    if len(seen(truth.crashes)) >= 3:
        return "three crashes"
    errors = seen(truth.own_errors)
    has_lasted = len(errors) >= 5 and errors[-1] - errors[0] >= 3
    return f"{len(errors)} errors" if has_lasted else None


def tally(truths):
    """Count the outcomes by the kind of version and the verdict, to show that a run reaches each combination."""
    return Counter(
        ("good" if outcome.kind in GOOD else "bad", outcome.verdict)
        for truth in truths
        for outcome in truth.outcomes
    )
