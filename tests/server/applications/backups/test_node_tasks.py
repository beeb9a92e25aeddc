"""A test restore that its node does not finish is neither a pass nor a failure of the backup."""

from unittest.mock import AsyncMock, Mock

import pytest

from nomadpy.models.cluster.backups import BackupItem
from nomadpy.runtime.errors import DefiniteError, IndefiniteError
from nomadpy.server.applications.backups.node_tasks import ATTEMPTS, NodeTasks


@pytest.mark.parametrize(
    ("error", "cause"),
    [
        (IndefiniteError("timed out"), "did not respond: timed out"),
        (DefiniteError("no route"), "is unreachable or needs an upgrade: no route"),
    ],
)
async def test_a_silent_node_is_retried_and_then_reported_as_not_tested(monkeypatch, error, cause):
    monkeypatch.setattr(NodeTasks, "_node_for", lambda *_: "n1")
    caller = Mock(call=AsyncMock(side_effect=error))
    result = await NodeTasks(Mock(), caller).test(BackupItem(kind="volume", id="v1"), 1, 1)
    assert caller.call.await_count == ATTEMPTS
    assert result.note == f"Not tested, because its node {cause}"
    assert not result.passed
    assert not result.error
