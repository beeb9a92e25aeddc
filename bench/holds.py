"""Measure event loop holds in server processes. A hold is the work between two socket polls.

Holds are measured in thread CPU time, so other processes have little effect on them.
"""

import contextlib
import os
import selectors
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from unittest import mock

THRESHOLD_MS = 5.0
STALL_MS = 50.0


def record(path: str) -> None:
    """In a starting Python process: if it is a node, append each long hold to a file."""
    if "agent" not in sys.orig_argv:
        return
    from nomadpy.runtime.event_loop.fair_selector import FairSelector

    file = os.open(path, os.O_WRONLY | os.O_APPEND)
    select = FairSelector.select
    returned_s: dict[object, float] = {}

    def timed(
        selector: FairSelector, timeout: float | None = None
    ) -> list[tuple[selectors.SelectorKey, int]]:
        now_s = time.thread_time()
        if (hold_ms := (now_s - returned_s.get(selector, now_s)) * 1000) > THRESHOLD_MS:
            os.write(file, b"%.1f\n" % hold_ms)
        ready = select(selector, timeout)
        returned_s[selector] = time.thread_time()
        return ready

    mock.patch.object(FairSelector, "select", timed).start()


@contextlib.contextmanager
def holds(directory: Path) -> Iterator[Callable[[], dict[str, float]]]:
    """Measure the agents started in the block. Yields a function that returns the results since its last call."""
    path = directory / "holds"
    path.touch()
    (directory / "sitecustomize.py").write_text(
        f"import runpy\nrunpy.run_path({__file__!r})['record']({str(path)!r})\n", encoding="utf-8"
    )
    with path.open("rb") as log_file, mock.patch.dict(os.environ, PYTHONPATH=str(directory)):

        def results() -> dict[str, float]:
            holds_ms = [float(line) for line in log_file]
            return {
                "longest hold ms": max(holds_ms, default=0.0),
                f"holds over {STALL_MS:g} ms": sum(hold_ms > STALL_MS for hold_ms in holds_ms),
            }

        yield results
