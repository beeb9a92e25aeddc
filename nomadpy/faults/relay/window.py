"""Track the exchanges of one window, and decide which of them fail."""

import asyncio
import re
from collections.abc import Callable, Iterable

from msgspec.structs import replace

from nomadpy.faults.relay.messages import (
    DELAYS,
    MAX_EXCHANGES,
    MAX_MARKERS,
    MAX_WATCHED,
    Begin,
    Exchange,
    IdPlace,
    Rule,
)


class Window:
    """The time between two `Begin` messages. `report` receives each new state of an exchange.

    released: set when its delays end.
    """

    def __init__(self, begin: Begin, report: Callable[[Exchange], None]) -> None:
        self.number = begin.window
        self.released = asyncio.Event()
        self._rules = begin.rules
        self._report = report
        self._markers = _any_of(begin.markers[:MAX_MARKERS])
        self._positions = {
            marker: position
            for position, markers in enumerate(begin.watched[:MAX_WATCHED], 1)
            for marker in markers
        }
        self._watched = _any_of(self._positions)
        self._exchanges = 0
        self._matches = [0] * len(begin.rules)
        self._has_received_id = False

    def has_id(self, data: bytes) -> bool:
        """Return whether the bytes contain the ID of one of the window's requests."""
        return bool(self._markers and self._markers.search(data))

    def watched_in(self, data: bytes) -> int:
        """Return the position of the first watched ID that the bytes contain, or 0."""
        match = self._watched.search(data) if self._watched else None
        return self._positions[match[0]] if match else 0

    def add(self, exchange: Exchange) -> Exchange:
        """Number an exchange, and report it."""
        self._exchanges += 1
        return self.update(exchange, window=self.number, number=self._exchanges)

    def update(self, exchange: Exchange, **changes: object) -> Exchange:
        """Return the exchange with these changes, and report them if it belongs to this window."""
        changed = replace(exchange, **changes)
        if changed.window == self.number and changed.id_reply_ns:
            self._has_received_id = True
        is_reported = changed.window == self.number and changed.number <= MAX_EXCHANGES
        if changed != exchange and is_reported:
            self._report(changed)
        return changed

    def failure_for(self, exchange: Exchange, stage: IdPlace) -> str:
        """Return the failure for an exchange, or "". Call it once when the call is sent, and once if its reply has an ID."""
        failure = ""
        for index, rule in enumerate(self._rules):
            if not self._selects(rule, exchange, stage):
                continue
            self._matches[index] += 1
            repetition = self._matches[index] - rule.occurrence
            if repetition == 0 or (rule.is_lasting and repetition > 0):
                failure = failure or rule.failures[repetition % len(rule.failures)]
        return "" if failure in DELAYS and self.released.is_set() else failure

    def _selects(self, rule: Rule, exchange: Exchange, stage: IdPlace) -> bool:
        if not rule.failures or (stage == "reply") != (rule.id_place == "reply"):
            return False
        is_same_call = (exchange.port, exchange.label) == (rule.port, rule.label)
        if not is_same_call or exchange.address not in rule.addresses:
            return False
        if rule.id_place == "request" and not exchange.request_has_id:
            return False
        return self._has_received_id or not rule.awaits_id


def _any_of(markers: Iterable[bytes]) -> re.Pattern[bytes] | None:
    pattern = b"|".join(map(re.escape, markers))
    return re.compile(pattern) if pattern else None
