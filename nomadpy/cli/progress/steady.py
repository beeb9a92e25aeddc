"""Read on while the agent is away or the servers have no leader: what is followed goes on meanwhile."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

from nomadpy.cli.client import Client, Query
from nomadpy.cli.errors import ApiError, CliError
from nomadpy.clock import SystemClock

AWAY_S = 60.0
"""An agent that does not answer for longer is not waited for."""
_PAUSE_S = 1.0
_PASSING = (502, 503, 504)


class SteadyReader:
    """Blocking reads that survive restarts and elections. tell: is told once of each interruption, and of its end."""

    def __init__(self, client: Client, tell: Callable[[str], None]) -> None:
        self._client = client
        self._tell = tell
        self._now = SystemClock().monotonic

    def get_indexed(self, path: str, query: Query | None = None, *, doing: str) -> tuple[Any, int]:
        """As Client.get_indexed. Raises CliError when the trouble lasts, or is none that passes."""
        since_s: float | None = None
        while True:
            try:
                found = self._client.get_indexed(path, query, doing=doing)
            except CliError as error:
                if not passes(error):
                    raise
                now_s = self._now()
                if since_s is None:
                    since_s = now_s
                    self._tell(f"{str(error).splitlines()[0]} Trying again for {AWAY_S:.0f}s")
                if now_s - since_s >= AWAY_S:
                    raise
                # The index of an agent that has lost its state says nothing any more.
                query = {**(query or {}), "index": None}
                threading.Event().wait(_PAUSE_S)
                continue
            if since_s is not None:
                self._tell("The agent answers again")
            return found

    def get(self, path: str, *, doing: str) -> Any:
        """The same without an index."""
        return self.get_indexed(path, doing=doing)[0]


def passes(error: CliError) -> bool:
    """Whether the same request may well succeed a little later."""
    if isinstance(error, ApiError):
        return error.code in _PASSING or error.body == "No cluster leader"
    return error.away
