"""When the watchdog signals and kills, on a scripted clock. test_watchdog.py runs it with real tasks."""

import math
from types import SimpleNamespace

import pytest

from nomadpy.agent.fencing import lease_file, watchdog

LAST_POLL_S = 6


@pytest.mark.parametrize(
    ("renewals", "signaled_s", "killed_s"),
    [
        pytest.param({}, [2], [4, 5, 6], id="expired"),
        pytest.param({1: (7, 9)}, [], [], id="renewed in time"),
        pytest.param({3: (5, 6)}, [2, 5], [6], id="renewed after the signal"),
        pytest.param({1: (math.inf, math.inf)}, [], [], id="withdrawn"),
    ],
)
def test_tasks_are_signaled_once_per_deadline_and_then_killed_on_every_poll(
    tmp_path, monkeypatch, renewals, signaled_s, killed_s
):
    now_s, signals, kills = 0, [], []
    path = tmp_path / "lease"

    def sleep(_seconds):
        nonlocal now_s
        now_s += 1
        assert now_s <= LAST_POLL_S, "the watchdog outlived its lease file"
        if now_s in renewals:
            lease_file.write(file.fileno(), *renewals[now_s])
        if now_s == LAST_POLL_S:
            path.unlink()

    def inline_thread(target, args, daemon):
        return SimpleNamespace(start=lambda: target(*args))

    monkeypatch.setattr(watchdog, "time", SimpleNamespace(monotonic=lambda: now_s, sleep=sleep))
    monkeypatch.setattr(watchdog, "threading", SimpleNamespace(Thread=inline_thread))
    monkeypatch.setattr(watchdog, "_signal_tasks", lambda _: signals.append(now_s))
    monkeypatch.setattr(watchdog, "_kill_tasks", lambda _: kills.append(now_s))
    monkeypatch.setattr(watchdog, "_processes", lambda _: set())
    with path.open("w+b") as file:
        watchdog._watch(file.fileno(), str(tmp_path), (2, 4))
    assert (signals, kills) == (signaled_s, killed_s)
