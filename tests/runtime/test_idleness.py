"""A process is idle only after a whole window with little CPU usage."""

from types import SimpleNamespace

from nomadpy.runtime.event_loop import idleness as event_loop_idleness


def test_each_window_is_judged_by_its_own_usage(monkeypatch):
    now = SimpleNamespace(wall_s=0, cpu_s=0)
    monkeypatch.setattr(
        event_loop_idleness, "time", SimpleNamespace(process_time=lambda: now.cpu_s)
    )
    idleness = event_loop_idleness.Idleness(SimpleNamespace(monotonic=lambda: now.wall_s))
    for wall_s, cpu_s, is_idle in [
        (0.5, 0, False),
        (1, 0.01, True),
        (2, 0.5, False),
        (3, 0.51, True),
    ]:
        now.wall_s, now.cpu_s = wall_s, cpu_s
        assert idleness.check() is is_idle
