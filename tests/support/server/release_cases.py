"""Kinds of release, shapes of application and histories, and the verdict that visitors would expect for each combination."""

import itertools
from typing import NamedTuple

GOOD = ("good", "slow-start")
EVERY_PAGE = ("5xx", "4xx", "hanging")
KINDS = (*GOOD, *EVERY_PAGE, "one-path", "crashing-worker")
"""The one path is a POST, which only visitors send."""
SHAPES = ("one-replica", "four-replicas", "own-proxy", "volume", "published-port")
HISTORIES = ("clean", "after-failure", "background-errors", "outside-outage")
"""The outage begins when the first new instance is placed."""
WARM_UP_S = 25
OUTAGE_S = 40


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
            # The old instance has stopped by the time that the outage shows.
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
