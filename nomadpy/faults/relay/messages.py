"""The JSON messages between an exploration and a relay. None of them contains the application's payloads."""

from typing import Literal

import msgspec

DROP = "drop"
LOSE_REPLY = "lose-reply"
SHORT_REPLY = "short-reply"
NO_REPLY = "no-reply"
HOLD = "hold"
"""Keeps the call from arriving, until the next window begins."""
STATUSES = ("500", "503", "429")
"""The failures that answer an HTTP request with this status, instead of passing it on."""

MAX_MARKERS = 512
MAX_EXCHANGES = 5000
"""The number of exchanges that a relay reports in one window."""

IdPlace = Literal["", "request", "reply"]


class Rule(msgspec.Struct, frozen=True, kw_only=True):
    """Selects the calls to fail.

    id_place: where the call must carry a request's ID, if anywhere. occurrence: which of the window's matching calls fails,
    starting at 1, or 0 for all of them. failures: applied to those calls in rotation. awaits_id: whether calls match only
    after a reply has brought a request's ID, because until then a worker is busy with earlier requests.
    """

    addresses: frozenset[str]
    port: int
    label: str
    id_place: IdPlace = ""
    occurrence: int = 1
    awaits_id: bool = False
    failures: tuple[str, ...]


class Begin(msgspec.Struct, frozen=True, kw_only=True):
    """Starts a window, and resets the connections that the previous one holds. markers: the encodings of its requests' IDs."""

    window: int
    markers: tuple[bytes, ...] = ()
    rule: Rule | None = None


class Ready(msgspec.Struct, frozen=True, tag=True):
    """New connections now pass through the relay, and `reset` older ones have been aborted."""

    reset: int


class Begun(msgspec.Struct, frozen=True, tag=True):
    """Confirms a `Begin`. listeners: how many TCP ports are open, which shows when a restarted server is ready."""

    window: int
    listeners: int


class Exchange(msgspec.Struct, frozen=True, kw_only=True, tag=True, omit_defaults=True):
    """A call and its reply. The relay sends it again whenever it changes.

    started_ns: the node's Unix time. id_reply_ns: when its reply brought a request's ID, or 0.
    is_pushed: whether the call began before the window, so that only its reply belongs to it.
    failure: the failure that has been applied. is_abandoned: whether the caller closed the connection while it waited.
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


Event = Ready | Begun | Exchange
