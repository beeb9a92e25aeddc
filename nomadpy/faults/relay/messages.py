"""The JSON messages between an exploration and a relay. None of them contains the application's payloads."""

from typing import Literal

import msgspec

DROP = "drop"
LOSE_REPLY = "lose-reply"
SHORT_REPLY = "short-reply"
NO_REPLY = "no-reply"
HOLD = "hold"
"""Keeps the call from arriving, until the next window begins."""
DELAY_CALL = "delay-call"
DELAY_REPLY = "delay-reply"
DELAYS = (DELAY_REPLY, DELAY_CALL)
"""The failures that hold a call or its reply until `Release`, and then deliver it."""
STATUSES = ("500", "503", "429")
"""The failures that answer an HTTP request with this status, instead of passing it on."""

MAX_MARKERS = 512
MAX_WATCHED = 128
MAX_EXCHANGES = 5000
"""The number of exchanges that a relay reports in one window."""

IdPlace = Literal["", "request", "reply"]


class Rule(msgspec.Struct, frozen=True, kw_only=True):
    """Selects the calls to fail.

    id_place: where the call must carry a request's ID, if anywhere. occurrence: which of the window's matching calls fails,
    starting at 1. is_lasting: whether all later ones fail too. failures: applied to those calls in rotation.
    awaits_id: whether calls match only after a reply has brought a request's ID, because until then a worker is busy with
    earlier requests.
    """

    addresses: frozenset[str]
    port: int
    label: str
    id_place: IdPlace = ""
    occurrence: int = 1
    is_lasting: bool = False
    awaits_id: bool = False
    failures: tuple[str, ...]


class Begin(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Starts a window. The previous one's stalled connections are reset, and its delays end.

    markers: the encodings of its requests' IDs. watched: the encodings of each ID that exchanges should be traced to.
    """

    window: int
    markers: tuple[bytes, ...] = ()
    watched: tuple[tuple[bytes, ...], ...] = ()
    rules: tuple[Rule, ...] = ()


class Release(msgspec.Struct, frozen=True, tag=True):
    """Delivers what the window has delayed, and delays nothing more."""


class Flush(msgspec.Struct, frozen=True, tag=True):
    """Requests a `Confirmed`, which follows all earlier events. with_listeners: whether it should count them, which is slow."""

    with_listeners: bool = False


class Ready(msgspec.Struct, frozen=True, tag=True):
    """New connections now pass through the relay, and `reset` older ones have been aborted."""

    reset: int


class Confirmed(msgspec.Struct, frozen=True, tag=True):
    """Answers a `Begin` or a `Flush`.

    time_ns: the node's Unix time. listeners: how many TCP ports are open, which shows when a restarted server is ready.
    """

    time_ns: int
    listeners: int | None = None


class Exchange(msgspec.Struct, frozen=True, kw_only=True, tag=True, omit_defaults=True):
    """A call and its reply. The relay sends it again whenever it changes.

    started_ns: the node's Unix time. id_reply_ns: when its reply brought a request's ID, or 0.
    is_pushed: whether the call began before the window, so that only its reply belongs to it.
    failure: the failure that has been applied. is_abandoned: whether the caller closed the connection while it waited.
    is_error: whether the reply was an HTTP error. watched: the position, from 1, of a watched ID that it carries, or 0.
    """

    window: int
    number: int
    started_ns: int
    address: str
    port: int
    protocol: str
    label: str
    request_has_id: bool = False
    id_reply_ns: int = 0
    is_pushed: bool = False
    is_answered: bool = False
    failure: str = ""
    is_abandoned: bool = False
    is_error: bool = False
    watched: int = 0


Order = Begin | Release | Flush
Event = Ready | Confirmed | Exchange
