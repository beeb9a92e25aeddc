"""A recovery while the replica's node restarts."""

from unittest.mock import AsyncMock, Mock

import pytest

from nomadpy.models import calls
from nomadpy.runtime.errors import ConflictError, NotFoundError
from nomadpy.server.storage.volume_operations import planner


async def test_a_recovery_does_not_fall_back_to_a_backup_while_the_replica_is_unreachable(
    monkeypatch,
):
    for name in ("recovery", "usable_replica", "identity_of"):
        monkeypatch.setattr(planner, name, Mock())
    monkeypatch.setattr(planner, "is_reachable", Mock(return_value=False))
    monkeypatch.setattr(planner, "VolumeSets", lambda _: Mock(of=lambda volume: [volume]))
    services = Mock(**{"router.call": AsyncMock(side_effect=NotFoundError("No path to node"))})
    with pytest.raises(ConflictError, match="stores the replica, is not responding") as raised:
        await planner.Planner(services).recovery(Mock(), calls.Read(id="volume"))
    assert raised.value.status == 503
