"""When the keeper considers a database's backups from before a key rotation for deletion."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from nomadpy.feature_state.registry import SCHEMA
from nomadpy.models.cluster.backups import BackupItem, ClusterBackupPolicy
from nomadpy.server.applications.backups import earlier_databases
from nomadpy.server.applications.backups.keeper import BackupKeeper
from nomadpy.state.engine.store import StateStore


@pytest.mark.parametrize(
    ("status", "coverage", "expires"),
    [("ok", "policy", True), ("failing", "policy", False), ("ok", "own", False)],
)
async def test_earlier_backups_expire_only_while_the_policys_current_ones_work(
    monkeypatch, status, coverage, expires
):
    item = BackupItem(kind="database", id="db-1", status=status, coverage=coverage)
    inventory = SimpleNamespace(
        policy=ClusterBackupPolicy(),
        items=[BackupItem(kind="state"), item],
        databases={item.key: {}},
        state=StateStore(SCHEMA).snapshot(),
        now_ns=0,
    )
    services, expire = Mock(), AsyncMock()
    services.core.clock.monotonic.return_value = 0.0
    keeper = BackupKeeper(services, {})
    monkeypatch.setattr(keeper, "inventory", lambda: inventory)
    monkeypatch.setattr(keeper, "_follow_database", AsyncMock())
    monkeypatch.setattr(earlier_databases, "expire", expire)
    async with asyncio.TaskGroup() as tasks:
        await keeper._round(tasks)
    assert [call.args[2] for call in expire.await_args_list] == ([item] if expires else [])
