"""Handle SIGHUP for an agent's whole life, including while it has no event loop.

asyncio's own handlers do not suit this, because closing a loop restores the default action, which ends the process.
"""

import signal

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

_pending: set[int] = set()


def hold() -> None:
    """Keep any SIGHUP until `deliver_to`. This sets a handler, because tasks would inherit SIG_IGN."""
    signal.signal(signal.SIGHUP, lambda number, _frame: _pending.add(number))


def deliver_to(reload: Callable[[], object]) -> None:
    """Call `reload` for a SIGHUP that was held, and for each later one until `hold`. It runs as a signal handler."""
    signal.signal(signal.SIGHUP, lambda _number, _frame: reload())
    if _pending:
        _pending.clear()
        reload()
