"""Fix `asyncio.timeout` during the cleanup of a canceled task, on Python before 3.11.3.

Those versions raise CancelledError instead of TimeoutError, so "wait a second, then kill it" never kills. Debian 12 ships
Python 3.11.2. Entry points call `repair_timeouts` first.
"""

from __future__ import annotations

import asyncio
import sys
from types import TracebackType
from typing import Self


def _cancellations() -> int:
    task = asyncio.current_task()
    return task.cancelling() if task else 0


class _Timeout(asyncio.Timeout):  # type: ignore[misc]
    async def __aenter__(self) -> Self:
        self._before = _cancellations()
        await super().__aenter__()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await super().__aexit__(kind, error, trace)
        if kind is asyncio.CancelledError and self.expired() and _cancellations() <= self._before:
            raise TimeoutError from error


def repair_timeouts() -> None:
    """Patch `asyncio.timeout` for the whole process. Does nothing on later Python versions."""
    if sys.version_info[:3] < (3, 11, 3):
        asyncio.timeouts.Timeout = _Timeout  # type: ignore[misc]
