"""A follower catches up before it answers a read about a volume."""

from unittest.mock import AsyncMock, Mock

import pytest

from nomadpy.models import calls
from nomadpy.runtime.errors import NoLeaderError
from nomadpy.server.storage.volume_operations.endpoints import VolumeOperationEndpoints
from nomadpy.server.storage.volume_replicas.endpoints import ReplicationEndpoints


@pytest.mark.parametrize(
    ("endpoints", "method"),
    [
        (ReplicationEndpoints, "get"),
        (VolumeOperationEndpoints, "plan_move"),
        (VolumeOperationEndpoints, "plan_restore"),
        (VolumeOperationEndpoints, "list_backups"),
    ],
)
async def test_a_follower_that_cannot_catch_up_does_not_use_its_own_state(endpoints, method):
    services = Mock(**{"queries.consistent": AsyncMock(side_effect=NoLeaderError)})
    with pytest.raises(NoLeaderError):
        await getattr(endpoints(services), method)(Mock(), calls.Read(id="volume"))
    services.core.snapshot.assert_not_called()
