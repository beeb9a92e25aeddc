"""Name the callers that the proxy rejects in its log, without letting them fill it."""

import asyncio
import contextlib
import os
from datetime import UTC, datetime

from nomadpy.agent.proxy.table import Resident
from nomadpy.models.nodes.proxy import ProxiedService
from nomadpy.runtime.clock import SystemClock

REPEAT_S = 600.0
MAX_LINES = 100
"""In each period of REPEAT_S."""
_STDERR = 2


class DenialLog:
    """Writes one line for each service, caller and reason in a period."""

    def __init__(self) -> None:
        self._logged: set[str] = set()
        self._reset_s = 0.0

    def add(self, service: ProxiedService, caller: Resident | None, reason: str) -> None:
        """caller: None if the connection is not from an allocation's own network."""
        if (now_s := asyncio.get_running_loop().time()) >= self._reset_s:
            self._logged.clear()
            self._reset_s = now_s + REPEAT_S
        job = f"{caller.namespace}/{caller.job}" if caller else "unidentified"
        text = f"denied a connection service={service.namespace}/{service.name} job={job!r} reason={reason!r}"
        if text in self._logged or len(self._logged) >= MAX_LINES:
            return
        self._logged.add(text)
        time = datetime.fromtimestamp(SystemClock.now_ns() / 1e9, UTC)
        # A full disk must not stop the proxy.
        with contextlib.suppress(OSError):
            os.write(_STDERR, f"{time:%Y-%m-%dT%H:%M:%SZ} {text}\n".encode())
