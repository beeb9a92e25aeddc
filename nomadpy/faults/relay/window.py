"""Track the exchanges of one window, and decide which of them fail. Pure."""

import re
from collections.abc import Callable

from msgspec.structs import replace

from nomadpy.faults.relay.messages import MAX_EXCHANGES, MAX_MARKERS, Begin, Exchange, IdPlace


class Window:
    """The time between two `Begin` messages. `report` receives each new state of an exchange."""

    def __init__(self, begin: Begin, report: Callable[[Exchange], None]) -> None:
        self.number = begin.window
        self._rule = begin.rule
        self._report = report
        markers = b"|".join(map(re.escape, begin.markers[:MAX_MARKERS]))
        self._markers = re.compile(markers) if markers else None
        self._exchanges = 0
        self._matches = 0
        self._has_received_id = False

    def has_id(self, data: bytes) -> bool:
        """Return whether the bytes contain the ID of one of the window's requests."""
        return bool(self._markers and self._markers.search(data))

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
        rule = self._rule
        if rule is None or not rule.failures or (stage == "reply") != (rule.id_place == "reply"):
            return ""
        is_same_call = (exchange.port, exchange.label) == (rule.port, rule.label)
        if not is_same_call or exchange.address not in rule.addresses:
            return ""
        if rule.id_place == "request" and not exchange.request_has_id:
            return ""
        if rule.awaits_id and not self._has_received_id:
            return ""
        self._matches += 1
        if rule.occurrence not in (0, self._matches):
            return ""
        return rule.failures[(self._matches - 1) % len(rule.failures)]
