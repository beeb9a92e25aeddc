"""Decide from direct requests whether a service's new instances work as its old ones do. Pure: times are inputs."""

from collections.abc import Iterable
from http import HTTPStatus
from typing import Literal, NamedTuple

from nomadpy.models.stacks.calls import PORT_CLOSED
from nomadpy.models.stacks.trial import Page
from nomadpy.server.applications.releases.judging import (
    GATEWAY_ERRORS,
    STARTING_S,
    describe_status,
    is_error,
)

ERROR_S = 20
"""How long a page may return an error other than a gateway error. Waiting costs visitors nothing."""
OUTAGE_S = 120
"""How long a page may fail on the old instance too."""
_MAX_DOUBT_S = OUTAGE_S + STARTING_S
"""The limit for a page whose kind of failure keeps changing."""

Kind = Literal["error", "starting", "outage"]
_PATIENCE_S: dict[Kind, int] = {"error": ERROR_S, "starting": STARTING_S, "outage": OUTAGE_S}


class Doubt(NamedTuple):
    """A page that fails on a new instance."""

    kind: Kind
    page: Page
    status: int

    def describe(self, job_id: str) -> str:
        """Return a clause."""
        subject = self.page.url or f"GET {self.page.path}"
        old = "the old ones fail too" if self.kind == "outage" else "it works on the old ones"
        problem = describe_status(self.status)
        return f'{subject} {problem} on a new instance of "{job_id}", and {old}'


def fails(page: Page, status: int) -> bool:
    """Whether a new instance's status for a page that worked is a problem."""
    is_removed = status in (HTTPStatus.NOT_FOUND, PORT_CLOSED)
    return is_error(status) and not (page.may_be_unused and is_removed)


def doubt_of(results: Iterable[tuple[Page, int, int]]) -> Doubt | None:
    """Return the clearest doubt. results: each failing page, with its status on a new and on an old instance.

    A page that now returns a client error on the old instance too is gone for another reason.
    """
    doubts = []
    for page, new, old in results:
        if old < HTTPStatus.BAD_REQUEST:
            doubts.append(Doubt("starting" if new in GATEWAY_ERRORS else "error", page, new))
        elif old >= HTTPStatus.INTERNAL_SERVER_ERROR:
            doubts.append(Doubt("outage", page, new))
    return min(doubts, key=lambda doubt: _PATIENCE_S[doubt.kind], default=None)


class Patience:
    """Measures how long one job has been in doubt."""

    def __init__(self) -> None:
        self._kind: Kind | None = None
        self._first_s = 0.0
        self._since_s = 0.0

    def reset(self) -> None:
        """Start over with the next doubt."""
        self._kind = None

    def has_run_out(self, doubt: Doubt, now_s: float, extra_s: float = 0) -> bool:
        """Note a doubt, and return whether it has lasted too long."""
        if self._kind is None:
            self._first_s = now_s
        if doubt.kind != self._kind:
            self._kind = doubt.kind
            self._since_s = now_s
        deadline_s = min(self._since_s + _PATIENCE_S[doubt.kind], self._first_s + _MAX_DOUBT_S)
        return now_s >= deadline_s + extra_s
