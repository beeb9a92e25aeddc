"""When the leader raises the log format on its own, which rules out a downgrade."""

from unittest.mock import AsyncMock, Mock

import pytest

from nomadpy.models.cluster.cluster_status import UpgradeStatus
from nomadpy.server.cluster.peers.log_format import LogFormats


@pytest.mark.parametrize(
    ("has_metadata", "state", "has_waited", "expected"),
    [
        (True, "pending", True, True),
        (False, "pending", True, False),
        (True, "pending", False, False),
        (True, "in-progress", True, False),
        (True, "finalized", True, False),
    ],
)
async def test_an_upgrade_is_finalized_once_all_servers_have_run_it_for_the_waiting_period(
    monkeypatch, has_metadata, state, has_waited, expected
):
    core = Mock()
    core.clock.monotonic.return_value = 0.0
    core.snapshot().cluster_metadata.return_value = Mock() if has_metadata else None
    formats, finalize = LogFormats(core, Mock()), AsyncMock()
    status = UpgradeStatus(state=state, log_format=2, target_log_format=3)
    monkeypatch.setattr(formats, "status", lambda: status)
    monkeypatch.setattr(formats, "_has_waited", lambda: has_waited)
    monkeypatch.setattr(formats, "_log_change", Mock())
    monkeypatch.setattr(formats, "finalize", finalize)
    assert await formats.step() == expected
    assert finalize.called == expected
