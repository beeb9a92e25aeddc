"""Findings show only what a task logged during the run."""

from types import SimpleNamespace

import pytest

from nomadpy.cli.progress import stderr_tail


@pytest.mark.parametrize(
    ("before", "during", "shown"),
    [
        ("old\n", "", []),
        ("old\n", "new\n", ["new"]),
        ("".join(f"{number}\n" for number in range(2000)), "new\n", ["new"]),
        ("same\n" * 2000, "same\n" * 20, ["same"] * 10),
    ],
    ids=["silent", "short", "long", "repeating"],
)
def test_earlier_lines_are_left_out(monkeypatch, before, during, shown):
    streams = {"stderr": "an old warning\n", "stdout": before}

    def read(_client, _alloc_id, _task, stream):
        return SimpleNamespace(status=200, body=streams[stream].encode()[-stderr_tail.TAIL_BYTES :])

    monkeypatch.setattr(stderr_tail, "_read", read)
    logs = stderr_tail.NewLogLines()
    logs.mark(None, "a", "web")
    streams["stdout"] += during
    assert logs.tail(None, "a", "web")[1:] == [f"  | {line}" for line in shown]
