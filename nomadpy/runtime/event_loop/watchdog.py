"""Report anything that blocks the event loop for more than 50 ms.

A thread pings the event loop. If the reply is late, it captures the current task's name and the
loop's stack, then logs both with the duration once the loop responds. Pings would double an idle
agent's CPU usage, so an idle loop times its own iterations instead. Its first stall may then have no
stack if it is shorter than a second.

`cpu_ms` is the process's CPU time during the stall and the preceding 50 ms (up to 1 s when idle).
A value far below `stalled_ms` means that the process was waiting for a CPU or in a blocking call.
"""

import asyncio
import contextlib
import math
import queue
import sys
import threading
import time
from collections.abc import Mapping
from types import FrameType

from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock, SystemClock
from nomadpy.runtime.event_loop.fair_selector import FairLoop
from nomadpy.runtime.event_loop.idleness import WINDOW_S, Idleness
from nomadpy.runtime.metrics import Registry

log = logs.get(__name__)

STALL_S = 0.05
ASK_EVERY_S = 0.05
LOG_EVERY_S = 10.0
LOG_AT_LEAST_EVERY_S = 900.0
LONGER = 3
"""A stall that is this many times longer than the recently logged ones is logged immediately."""
SEVERE_CPU_S = 0.5
SEVERE_S = 2.0
"""Beyond either, a stall can cost a leader its term, so the interval between warnings stays at LOG_EVERY_S."""
METRIC = "nomad.runtime.event_loop_stall"
FRAMES_SHOWN = 8
UNKNOWN = "unknown: a single call held the GIL"
WAITED = "none: the loop was waiting for the GIL or a CPU"

_NOT_CAPTURED = "unknown: the process had been idle"
_SELECTOR_FILES = ("/selectors.py", "/fair_selector.py")
_IDLE = ("/threading.py", "/concurrent/futures/thread.py", "/queue.py", *_SELECTOR_FILES)
"""The files that contain an idle thread's innermost frame."""


class _LogLimit:
    """Doubles the interval between warnings for as long as stalls continue."""

    def __init__(self, *, is_severe: bool) -> None:
        self._max_interval_s = LOG_EVERY_S if is_severe else LOG_AT_LEAST_EVERY_S
        self._interval_s = LOG_EVERY_S
        self._longest_s = 0.0
        self._due_s = self._seen_s = -math.inf

    def admits(self, stalled_s: float, now_s: float) -> bool:
        """Record a stall, and return whether to log it."""
        if now_s - self._seen_s > self._max_interval_s:
            self._interval_s, self._longest_s = LOG_EVERY_S, 0.0
        self._seen_s = now_s
        if now_s < self._due_s and stalled_s < LONGER * self._longest_s:
            return False
        self._due_s = now_s + self._interval_s
        self._interval_s = min(2 * self._interval_s, self._max_interval_s)
        self._longest_s = max(self._longest_s, stalled_s)
        return True


class Watchdog:
    """Watches one event loop. Call `start` and `stop` from that loop."""

    def __init__(self, metrics: Registry, clock: Clock) -> None:
        self._metrics = metrics
        self._clock = clock
        self._stop_event = threading.Event()
        self._thread: threading.Thread | None = None
        self._limits: dict[tuple[bool, bool], _LogLimit] = {}
        self._not_logged = 0

    def start(self) -> None:
        """Start watching the running loop."""
        loop, thread_id = asyncio.get_running_loop(), threading.get_ident()
        self._thread = threading.Thread(
            target=self._watch, args=(loop, thread_id), name="watchdog", daemon=True
        )
        self._thread.start()

    def stop(self) -> None:
        """Signal the thread to exit."""
        self._stop_event.set()

    def _watch(self, loop: asyncio.AbstractEventLoop, thread_id: int) -> None:
        idleness = Idleness(self._clock)
        try:
            while not self._stop_event.is_set():
                if isinstance(loop, FairLoop) and idleness.check():
                    self._watch_idle_loop(loop, thread_id)
                else:
                    self._ping(loop, thread_id)
        except RuntimeError:
            # The loop is closed.
            log.debug("watchdog stopped because the event loop closed")

    def _watch_idle_loop(self, loop: FairLoop, thread_id: int) -> None:
        """Return after one window or the first stall, without waking the loop."""
        stalls: queue.SimpleQueue[float] = queue.SimpleQueue()
        cpu_before_s, task, work = time.process_time(), "", _NOT_CAPTURED

        def on_iteration(duration_s: float) -> None:
            if duration_s > STALL_S:
                stalls.put(duration_s)

        loop.selector.on_iteration = on_iteration
        try:
            while not self._stop_event.is_set():
                with contextlib.suppress(queue.Empty):
                    stalled_s = stalls.get(timeout=WINDOW_S)
                    self._report(loop, stalled_s, time.process_time() - cpu_before_s, task, work)
                    return
                since_s = loop.selector.busy_since_s
                if since_s is not None and SystemClock.monotonic() - since_s > STALL_S:
                    task, work = _task_name(loop), describe(other_frames().get(thread_id))
                elif stalls.empty():
                    return
        finally:
            loop.selector.on_iteration = None

    def _ping(self, loop: asyncio.AbstractEventLoop, thread_id: int) -> None:
        """Wait until the loop runs a timer. Raises RuntimeError when the loop is closed."""
        responded = threading.Event()
        responded_s = due_s = self._clock.monotonic() + ASK_EVERY_S
        cpu_before_s = cpu_after_s = time.process_time()

        def respond() -> None:
            nonlocal responded_s, cpu_after_s
            responded_s, cpu_after_s = self._clock.monotonic(), time.process_time()
            responded.set()

        # Sleep on the loop itself, because a call that holds the GIL would go unnoticed while this thread
        # sleeps.
        loop.call_soon_threadsafe(loop.call_later, ASK_EVERY_S, respond)
        task, work = "", UNKNOWN
        if not responded.wait(ASK_EVERY_S + STALL_S):
            current = _task_name(loop)
            frames = other_frames()
            if not responded.is_set():
                task, work = current, describe(frames.get(thread_id))
            if work in (UNKNOWN, WAITED):
                work += beside(frames, thread_id)
            # Frames keep their local variables alive, which can include an entire state snapshot.
            frames.clear()
            while not responded.wait(STALL_S):
                if self._stop_event.is_set():
                    return
        if responded_s - due_s > STALL_S:
            self._report(loop, responded_s - due_s, cpu_after_s - cpu_before_s, task, work)

    def _report(
        self, loop: asyncio.AbstractEventLoop, stalled_s: float, cpu_s: float, task: str, work: str
    ) -> None:
        stalled_ms = round(stalled_s * 1000)
        # The registry belongs to the loop's thread.
        loop.call_soon_threadsafe(self._metrics.observe, METRIC, stalled_ms)
        now_s = self._clock.monotonic()
        # Each kind has its own limit, so that the many stalls of a busy machine do not hide one of ours.
        is_severe = cpu_s > SEVERE_CPU_S or stalled_s > SEVERE_S
        limit = self._limits.setdefault(
            (cpu_s > STALL_S, is_severe), _LogLimit(is_severe=is_severe)
        )
        if not limit.admits(stalled_s, now_s):
            self._not_logged += 1
            return
        log.warning(
            "event loop stalled",
            stalled_ms=stalled_ms,
            cpu_ms=round(cpu_s * 1000),
            task=task,
            work=work,
            not_logged=self._not_logged,
        )
        self._not_logged = 0


def _task_name(loop: asyncio.AbstractEventLoop) -> str:
    task = asyncio.current_task(loop)
    return "" if task is None else task.get_name()


def other_frames() -> dict[int, FrameType]:
    """Return the other threads' frames. The caller's is excluded, because it would form a reference cycle with the result."""
    frames = sys._current_frames()
    del frames[threading.get_ident()]
    return frames


def beside(frames: Mapping[int, FrameType], known: int) -> str:
    """Describe what other threads are doing, because one may have held the GIL. Returns "" if all
    are idle.
    """
    busy = [
        describe(frame)
        for thread_id, frame in frames.items()
        if thread_id != known and not frame.f_code.co_filename.endswith(_IDLE)
    ]
    return "".join(f"; also running: {work}" for work in busy)


def describe(frame: FrameType | None) -> str:
    """Format a stack as `file:line function` entries, innermost first, omitting asyncio's frames."""
    if frame is not None and frame.f_code.co_filename.endswith(_SELECTOR_FILES):
        return WAITED
    entries: list[str] = []
    while frame is not None and len(entries) < FRAMES_SHOWN:
        code = frame.f_code
        if "/asyncio/" not in code.co_filename:
            file = "/".join(code.co_filename.split("/")[-2:])
            entries.append(f"{file}:{frame.f_lineno} {code.co_name}")
        frame = frame.f_back
    return " < ".join(entries) or UNKNOWN
