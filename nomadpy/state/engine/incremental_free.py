"""Free a large state incrementally.

Python frees everything behind a last reference in one step, while holding the GIL. For 100,000 allocations, that takes half a
second.
"""

import gc
import sys
from typing import Any


def release(held: list[Any]) -> None:
    """Empty the list and free what only it references, one container at a time. Run this in a worker thread."""
    value = object()
    unshared = sys.getrefcount(value)
    while held:
        value = held.pop()
        if sys.getrefcount(value) == unshared:
            held += gc.get_referents(value)
