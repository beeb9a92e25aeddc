"""The leak check waits for open files to close, as it does for other resources."""

from types import SimpleNamespace

import pytest
from jepsen_style.checkers.leaks import Remains
from jepsen_style.workload.leaks import Leaks
from jepsen_style.workload.stack import is_volume_metadata

from nomadpy.faults.workloads.base import Request


@pytest.mark.parametrize(
    ("counts", "limit_s", "reported"),
    [([28, 41, 33], 60, 33), ([28, 41, 33], -1, 41), ([28, 40, 33], 60, 40)],
    ids=["closed-in-time", "still-open", "tolerated"],
)
def test_the_final_count_of_open_files(monkeypatch, counts, limit_s, reported):
    samples = (Remains(files={"agent-1": count}) for count in counts)
    workload, client = Leaks("test"), SimpleNamespace(send=lambda *_: None)
    monkeypatch.setattr(workload, "_remains", lambda _: next(samples))
    monkeypatch.setattr(workload, "clean", lambda _: None)
    monkeypatch.setattr(workload, "patience", lambda _: limit_s)
    workload.perform(client, Request(f="measure"))
    assert workload.perform(client, Request(f="drain")).value["files"] == {"agent-1": reported}


@pytest.mark.parametrize(
    ("name", "is_needed"),
    [
        (".marks/here", True),
        (".marks/moved", False),
        (".replicas/index.json", True),
        (".replicas/here", False),
    ],
)
def test_a_volumes_marks_are_a_leak_only_once_the_volume_is_gone(tmp_path, name, is_needed):
    (tmp_path / "here").mkdir()
    assert is_volume_metadata(tmp_path / name) is is_needed
