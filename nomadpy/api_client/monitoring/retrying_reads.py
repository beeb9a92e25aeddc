"""Retries reads through agent restarts and leader elections so that monitoring can continue."""

import itertools
import threading
from collections.abc import Callable
from typing import Any

from nomadpy.api_client.client import Client, Query
from nomadpy.api_client.errors import CliError
from nomadpy.runtime.clock import SystemClock

AWAY_S = 60.0
"""How long to keep retrying an unresponsive agent."""
_PAUSE_S = 1.0


class RetryingReader:
    """Blocking reads that survive restarts and elections. `report` is called once per outage and once on recovery."""

    def __init__(self, client: Client, report: Callable[[str], None]) -> None:
        self._client = client
        self._report = report
        self._now = SystemClock().monotonic

    def get_indexed(self, path: str, query: Query | None = None, *, doing: str) -> tuple[Any, int]:
        """Like Client.get_indexed. Raises CliError if the error is permanent or lasts too long."""
        # After an outage, the index is meaningless if the agent has lost its state.
        queries = itertools.chain([query], itertools.repeat({**(query or {}), "index": None}))
        return self.retry(lambda: self._client.get_indexed(path, next(queries), doing=doing))

    def retry[T](self, read: Callable[[], T]) -> T:
        """Call a function that changes nothing, until the agent responds. Raises like `get_indexed`."""
        since_s: float | None = None
        while True:
            try:
                result = read()
            except CliError as error:
                if not error.is_temporary:
                    raise
                now_s = self._now()
                if since_s is None:
                    since_s = now_s
                    self._report(f"{str(error).splitlines()[0]} Retrying for up to {AWAY_S:.0f}s")
                if now_s - since_s >= AWAY_S:
                    raise
                threading.Event().wait(_PAUSE_S)
                continue
            if since_s is not None:
                self._report("Reconnected to the agent")
            return result

    def get(self, path: str, *, doing: str) -> Any:
        """Like `get_indexed`, without the index."""
        return self.get_indexed(path, doing=doing)[0]


def passes(error: CliError) -> bool:
    """Return whether an error is likely to be temporary."""
    return error.is_temporary
