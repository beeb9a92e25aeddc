"""A stall of the event loop is logged with its cause and counted."""

import asyncio
import ctypes
import gc
import sys
import threading
import time
import weakref
from types import SimpleNamespace

import pytest

from nomadpy.demo.client import until
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.event_loop import watchdog
from nomadpy.runtime.event_loop.fair_selector import new_loop
from nomadpy.runtime.metrics import Registry


def keep_busy(seconds: float) -> None:
    end = time.thread_time() + seconds
    while time.thread_time() < end:
        sum(range(100))


async def test_a_short_stall_does_not_hide_a_much_longer_one(monkeypatch):
    logged = []
    monkeypatch.setattr(watchdog.log, "warning", lambda _message, **facts: logged.append(facts))
    watching = watchdog.Watchdog(Registry(SystemClock()), SystemClock())
    for stalled_s in (0.1, 0.2, 2.4, 3.0):
        watching._report(asyncio.get_running_loop(), stalled_s, stalled_s, "task", "work")
    assert [(record["stalled_ms"], record["not_logged"]) for record in logged] == [
        (100, 0),
        (2400, 1),
    ]


async def test_a_busy_machine_logs_few_stalls_but_every_severe_one(monkeypatch):
    logged, clock = [], SimpleNamespace(monotonic=lambda: now_s)
    monkeypatch.setattr(watchdog.log, "warning", lambda _message, **facts: logged.append(facts))
    watching, loop = watchdog.Watchdog(Registry(SystemClock()), clock), asyncio.get_running_loop()
    for now_s in range(3600):
        watching._report(loop, 0.06 + now_s % 7 / 20, now_s % 2 / 10, "task", "mild")
        if now_s % 600 == 0:
            watching._report(loop, 0.7, 0.6, "task", "severe")
    works = [record["work"] for record in logged]
    assert works.count("severe") == 6
    assert 8 <= works.count("mild") <= 24
    for now_s in (7200, 7211):  # noqa: B007 - the clock reads it
        watching._report(loop, 0.06, 0, "task", "later")
    assert [record["work"] for record in logged[-2:]] == ["later"] * 2


@pytest.mark.real_time
async def test_a_stall_is_logged_once_with_the_function_that_caused_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    logged: list[dict[str, object]] = []
    monkeypatch.setattr(watchdog.log, "warning", lambda _message, **facts: logged.append(facts))
    # On a busy machine, the same work can stall the loop for several times as long.
    monkeypatch.setattr(watchdog, "LONGER", 1000)
    metrics = Registry(SystemClock())

    task = asyncio.current_task()
    assert task is not None
    task.set_name("the-task")
    watching = watchdog.Watchdog(metrics, SystemClock())
    watching.start()
    for stall in (time.sleep, keep_busy, keep_busy):
        await asyncio.sleep(0.1)
        stall(0.3)
    await asyncio.sleep(0.2)
    watching.stop()
    # A stall without work does not hide the next one with work.
    assert [int(str(record["cpu_ms"])) >= 200 for record in logged] == [False, True]
    assert "keep_busy" in str(logged[1]["work"])
    assert logged[1]["task"] == "the-task"
    assert "event_loop_stall" in metrics.prometheus_text()


@pytest.mark.real_time
async def test_stalled_functions_locals_are_freed_without_the_garbage_collector() -> None:
    class State:
        pass

    def restore() -> weakref.ref[State]:
        state = State()
        keep_busy(0.3)
        return weakref.ref(state)

    watching = watchdog.Watchdog(Registry(SystemClock()), SystemClock())
    gc.disable()
    try:
        watching.start()
        held = restore()
        await asyncio.sleep(0.2)
        assert held() is None
    finally:
        gc.enable()
        watching.stop()


@pytest.mark.real_time
async def test_single_call_that_holds_the_gil_is_detected() -> None:
    metrics = Registry(SystemClock())
    watching = watchdog.Watchdog(metrics, SystemClock())
    watching.start()
    await asyncio.sleep(0.02)
    ctypes.PyDLL(None).usleep(300_000)
    await asyncio.sleep(0.3)
    watching.stop()
    assert "event_loop_stall" in metrics.prometheus_text()


@pytest.mark.real_time
@pytest.mark.parametrize("stall_s", [0.3, 2.2])
def test_a_stall_of_an_idle_loop_is_reported_without_pings(monkeypatch, stall_s):
    reports = []
    watching = watchdog.Watchdog(Registry(SystemClock()), SystemClock())
    monkeypatch.setattr(watchdog.Idleness, "check", lambda _: True)
    monkeypatch.setattr(watching, "_ping", None)
    monkeypatch.setattr(watching, "_report", lambda _loop, *report: reports.append(report))

    async def block(stall=time.sleep):
        watching.start()
        await asyncio.sleep(0.1)
        stall(stall_s)
        async with asyncio.timeout(10):
            while not reports or max(reports)[0] < stall_s:
                await asyncio.sleep(0.05)
        watching.stop()

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(block())
    stalled_s, cpu_s, _, work = max(reports)
    assert stalled_s >= stall_s > cpu_s
    assert stall_s < 1 or " block" in work


def test_stack_is_listed_innermost_first() -> None:
    assert watchdog.describe(sys._getframe()).startswith("event_loop/test_watchdog.py:")
    assert watchdog.describe(None) == watchdog.UNKNOWN


def test_a_loop_that_waits_for_its_sockets_is_not_described_as_work() -> None:
    loop = new_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        until(
            lambda: watchdog.describe(watchdog.other_frames()[thread.ident]) == watchdog.WAITED,
            seconds=5,
            what="an idle loop",
        )
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


def test_only_busy_threads_are_reported() -> None:
    finished = threading.Event()

    def hold_gil() -> None:
        while not finished.is_set():
            keep_busy(0.001)

    threads = [threading.Thread(target=work) for work in (hold_gil, finished.wait)]
    for thread in threads:
        thread.start()

    def sample():
        frames = watchdog.other_frames()
        return watchdog.beside({thread.ident: frames[thread.ident] for thread in threads}, 0)

    try:
        # A sample can catch the busy thread inside `threading`, where it looks idle.
        description = until(sample, seconds=30, what="a sample of the busy thread")
    finally:
        finished.set()
        for thread in threads:
            thread.join()
    assert "hold_gil" in description
    assert " wait" not in description
