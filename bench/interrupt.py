"""Clean up a benchmark's processes when it is interrupted."""

import signal


def install_handlers() -> None:
    """Make SIGTERM and SIGINT raise KeyboardInterrupt, so that `with` blocks unwind. Call it first in `main`.

    Shells start background programs with SIGINT ignored, and SIGTERM skips cleanup by default.
    """
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, signal.default_int_handler)
