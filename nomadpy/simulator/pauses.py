"""Freeze a simulated process, as SIGSTOP does: its tasks stop, but its clocks and connections do not."""

import asyncio
import contextvars
from collections.abc import Callable
from typing import Any

from nomadpy.simulator.loop import PROCESS, VirtualLoop


class PausingLoop(VirtualLoop):
    """Holds back the callbacks of paused processes. Timers still fire, so watchdogs and scripted tasks continue."""

    def __init__(self) -> None:
        self._held: dict[str, list[Callable[[], object]]] = {}
        super().__init__()

    def call_soon(  # type: ignore[override]
        self,
        callback: Callable[..., object],
        *args: Any,
        context: contextvars.Context | None = None,
    ) -> asyncio.Handle:
        """See asyncio."""
        held = self._held.get(context.get(PROCESS, "")) if context else None
        if held is None:
            return super().call_soon(callback, *args, context=context)
        held.append(lambda: self.call_soon(callback, *args, context=context))
        return asyncio.Handle(callback, args, self, context)

    async def pause(self, host: str, seconds: float) -> None:
        """Freeze the host's agent, and return when it has resumed."""
        self._held[host] = []
        try:
            await asyncio.sleep(seconds)
        finally:
            for resume in self._held.pop(host):
                resume()
