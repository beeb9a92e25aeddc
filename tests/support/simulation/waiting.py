"""Wait for a state of a simulated cluster."""

import asyncio
from collections.abc import Callable


async def until(condition: Callable[[], bool], *, timeout_s: float = 60) -> None:
    """Raises TimeoutError after `timeout_s` virtual seconds."""
    async with asyncio.timeout(timeout_s):
        while not condition():
            await asyncio.sleep(0.1)
