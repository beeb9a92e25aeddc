"""Kinds of release, shapes of application and histories, and the verdict that visitors would expect for each combination."""

import itertools
from typing import NamedTuple

from nomadpy.models.stacks.calls import NO_RESPONSE

GOOD = ("good", "slow-start")
EVERY_PAGE = ("5xx", "4xx", "hanging")
KINDS = (*GOOD, *EVERY_PAGE, "one-path", "crashing-worker")
"""The one path is a POST, which only visitors send."""
SHAPES = ("one-replica", "four-replicas", "own-proxy", "volume", "published-port")
HISTORIES = ("clean", "after-failure", "background-errors", "outside-outage")
"""The outage begins when the first new instance is placed."""
WARM_UP_S = 25
OUTAGE_S = 40
VISITS = (("GET", "/"), ("GET", "/"), ("GET", "/list"), ("POST", "/orders"))
_SOON_S = 14
"""This is after a trial, and before the end of a watch."""


def own_status(kind, uptime_s, method, path, chance):
    """Return what an instance of some kind responds with if everything that it depends on works."""
    match kind:
        case "slow-start" if uptime_s < WARM_UP_S:
            return 503
        case "one-path" | "one-path-4xx" if method == "POST":
            return 500 if kind == "one-path" else 403
        case "one-page" if path == "/list":
            return 404
        case "fails-soon" if uptime_s > _SOON_S:
            return 500
        case "half-fails-soon" if uptime_s > _SOON_S and chance.random() < 0.5:
            return 500
        case "half-of-one-path" if method == "POST" and chance.random() < 0.5:
            return 500
        case "fails-later" if uptime_s > 60:
            return 500
    return {"5xx": 500, "4xx": 400, "hanging": NO_RESPONSE}.get(kind, 200)


class Case(NamedTuple):
    kind: str
    shape: str
    history: str

    def __str__(self):
        return "/".join(self)

    @property
    def replicas(self):
        return 4 if self.shape == "four-replicas" else 1

    @property
    def overlaps(self):
        return self.shape != "volume"

    @property
    def verdict(self):
        """The release's status, or None where nothing that the cluster can see tells good and bad apart."""
        if self.kind in GOOD:
            # Without an old instance to compare with, an outage fails the release.
            return None if self.history == "outside-outage" and not self.overlaps else "deployed"
        # Requests to a published port are not logged.
        return None if (self.kind, self.shape) == ("one-path", "published-port") else "failed"


CASES = [Case(*parts) for parts in itertools.product(KINDS, SHAPES, HISTORIES)]


class Visit(NamedTuple):
    """is_own_error: the instance's version caused it, and not the background errors or the outage."""

    instance: str
    version: int
    is_own_error: bool


def check(case, version, status, running, visits):
    """Compare a release's status with what runs and what visitors saw. running: the versions of each service."""
    assert status == case.verdict or case.verdict is None
    if status == "deployed":
        assert running == {"web": [version] * case.replicas, "worker": [version]}
    elif case.overlaps:
        assert running == {"web": [1] * case.replicas, "worker": [1]}
    served = [visit for visit in visits if visit.version == version]
    failing = {visit.instance for visit in served if visit.is_own_error}
    if case.kind in GOOD and status == "deployed":
        assert served
    if case.overlaps and case.kind in (*GOOD, *EVERY_PAGE):
        assert not failing
    assert len(failing) <= 1
