"""Which steps `nomadpy node cleanup` takes. test_node_cleanup.py runs them on a real task and network."""

import contextlib
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from nomadpy.daemon import host_cleanup
from nomadpy.runtime.errors import DefiniteError

ROOT_STEPS = ["_remove_networks", "remove_exceptions", "_unmount_below", "_remove_cgroups"]


@pytest.mark.parametrize(
    ("user_id", "has_tasks", "force", "expected"),
    [
        (0, True, False, []),
        (0, True, True, ["stop_tasks", "_remove_workloads", *ROOT_STEPS]),
        (0, False, False, ["_remove_workloads", *ROOT_STEPS]),
        (1000, False, False, ["_remove_workloads"]),
    ],
)
def test_networks_and_mounts_are_removed_only_by_root_and_after_the_tasks(
    tmp_path, monkeypatch, user_id, has_tasks, force, expected
):
    host = Mock()
    host.attach_mock(AsyncMock(return_value=[]), "_remove_workloads")
    for step in ["_remove_workloads", *ROOT_STEPS]:
        monkeypatch.setattr(host_cleanup, step, getattr(host, step))
    tasks = ["web"] if has_tasks else []
    shutdown = SimpleNamespace(running_tasks=lambda _: tasks, stop_tasks=host.stop_tasks)
    monkeypatch.setattr(host_cleanup, "shutdown", shutdown)
    monkeypatch.setattr(host_cleanup, "systemd", Mock())
    monkeypatch.setattr(host_cleanup, "network_settings", Mock())
    monkeypatch.setattr(host_cleanup.os, "geteuid", lambda: user_id)
    client = SimpleNamespace(alloc_dir=str(tmp_path / "alloc"), state_dir=str(tmp_path / "client"))
    config = SimpleNamespace(data_dir=str(tmp_path), client=client)
    rejection = pytest.raises(DefiniteError, match="still running")
    with contextlib.nullcontext() if expected else rejection:
        host_cleanup.clean_up(config, Mock(), force=force)
    assert [name for name, _, _ in host.mock_calls] == expected
