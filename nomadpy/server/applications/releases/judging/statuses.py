"""Classify the HTTP statuses that a release's checks and visitors get. Pure."""

from http import HTTPStatus

from nomadpy.models.network.requests import CLIENT_CLOSED
from nomadpy.models.stacks.calls import NO_RESPONSE, PORT_CLOSED, REDIRECT_LOOP

GATEWAY_ERRORS = frozenset({502, 503, 504, NO_RESPONSE, PORT_CLOSED})
"""A proxy also returns these while the service behind it starts."""
STARTING_S = 60
"""How long a service that is starting may cause gateway errors."""
RESPONSE_S = 15
"""How long a page that worked before may take to respond. A slow response is not a failure."""
_DELIBERATE = frozenset({HTTPStatus.GONE, HTTPStatus.TOO_MANY_REQUESTS, CLIENT_CLOSED})
"""The 4xx statuses that a mistake in a release is unlikely to cause."""


def is_error(status: int, *, counts_client_errors: bool = True) -> bool:
    """Whether a status counts against a page that used to work."""
    return status >= 500 or (counts_client_errors and status >= 400 and status not in _DELIBERATE)


def describe_status(status: int) -> str:
    """Return the rest of a sentence about a page, in the past tense."""
    texts = {
        NO_RESPONSE: "did not respond",
        PORT_CLOSED: "could not connect",
        REDIRECT_LOOP: "redirected in a loop",
    }
    return texts.get(status, f"returned status {status}")
