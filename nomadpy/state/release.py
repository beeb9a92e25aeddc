"""Free a large state piece by piece.

Python frees everything that hangs on a last reference in one step, and no other thread runs meanwhile. For the tables of
100,000 allocations that takes half a second.
"""

from __future__ import annotations

import gc
import sys
from typing import Any


def release(held: list[Any]) -> None:
    """Empty the list, and free what only it refers to, one container at a time. For a thread beside the event loop."""
    value = object()
    unshared = sys.getrefcount(value)
    while held:
        value = held.pop()
        if sys.getrefcount(value) == unshared:
            held += gc.get_referents(value)
