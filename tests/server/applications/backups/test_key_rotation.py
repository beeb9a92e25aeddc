"""Key rotations and the bucket's markers, on simulated servers."""

import asyncio
import re

import msgspec
import pytest
from msgspec.structs import replace

from nomadpy.backups.keys import next_keys
from nomadpy.backups.retirement import keys_marker, server_marker
from nomadpy.feature_state.alerts import ALERTS
from nomadpy.models import calls
from nomadpy.models.cluster.backup_calls import (
    BackupWrite,
    KeysWrite,
    LostServersWrite,
    RelayRequest,
)
from nomadpy.models.cluster.backups import BackupChange, LostServers, Retention
from nomadpy.models.cluster.settings import ClientSettingsRequest
from nomadpy.rpc.methods import backups as methods
from nomadpy.rpc.methods import cluster_settings
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.errors import ConflictError, InvalidRequestError
from nomadpy.runtime.units import SECOND
from nomadpy.server.applications.backups import fence
from nomadpy.server.applications.backups.state_backups import StateBackups
from nomadpy.state.engine.table import values
from tests.support.server.backup_policy import STORAGE, SimulatedBucket, enable
from tests.support.server.volume_storage import storage


@pytest.fixture
def bucket(monkeypatch):
    return SimulatedBucket(monkeypatch)


def keys_of(world):
    return world.leader.server.backups.fence._secrets().keys


async def credentials(store, server=None):
    node, call = store.nodes[0].node.node, (server or store.world.leader).server.router.call
    identity = {"node_id": node.id, "secret_id": node.secret_id}
    return await asyncio.gather(
        call(cluster_settings.FOR_CLIENT, ClientSettingsRequest(**identity)),
        call(methods.RELAY_GRANT, RelayRequest(namespace="default", **identity)),
    )


async def test_a_rotation_sends_clients_to_new_repositories_and_loses_no_key(bucket):
    async with storage() as store:
        world = store.world
        await bucket.connect(store)
        await enable(world)
        first = keys_of(world)
        second, rival = (next_keys([first], SystemEntropy()) for _ in range(2))
        for _ in range(2):
            await world.call(methods.REPLACE_KEYS, KeysWrite(keys=second))
        assert bucket.markers == {keys_marker(first)}
        for keys, error in (
            (rival, ConflictError),
            (first, ConflictError),
            (replace(first, earlier=[second.current]), ConflictError),
            (replace(second, id="../x"), InvalidRequestError),
            (replace(second, password=first.password), InvalidRequestError),
        ):
            with pytest.raises(error):
                await world.call(methods.REPLACE_KEYS, KeysWrite(keys=keys))
        settings, grant = await credentials(store)
        assert (settings.values, settings.earlier_repositories) == ({}, [])
        assert settings.storage.url == grant.storage.url == STORAGE.url
        assert STORAGE.secret_access_key.encode() not in msgspec.json.encode([settings, grant])
        names = ("postgres/default", f"postgres-{second.id}/default", f"postgres-{second.id}/x")
        allowed = [bool(re.fullmatch(grant.repositories, f"prod/{name}")) for name in names]
        assert allowed == [True, True, False]
        assert not grant.read_only


async def test_a_recovery_file_needs_the_newer_version_only_after_a_rotation(bucket):
    async with storage() as store:
        world = store.world
        await bucket.connect(store)
        await enable(world)
        assert (await world.get(methods.RECOVERY_FILE))["Version"] == 1
        keys = next_keys([keys_of(world)], SystemEntropy())
        await world.call(methods.REPLACE_KEYS, KeysWrite(keys=keys))
        recovery = await world.get(methods.RECOVERY_FILE)
        assert (recovery["Version"], recovery["Keys"]["Password"]) == (2, keys.password)


@pytest.mark.slow
async def test_a_cluster_with_a_retired_server_writes_nothing_until_the_marker_is_deleted(bucket):
    async with storage(servers=3) as store:
        world = store.world
        await bucket.connect(store)
        await store.create()
        await enable(world, interval=20 * SECOND)
        await store.until(lambda: bucket.saved_by and store.repository)
        core = world.leader.server.core
        follower = next(peer.id for peer, _ in core.raft.peers() if peer.id != core.settings.id)
        with pytest.raises(ConflictError, match="still a member"):
            lost = LostServers(server_ids=[follower])
            await world.call(methods.RETIRE_SERVERS, LostServersWrite(lost=lost))
        bucket.markers.add(server_marker(follower))
        saved = len(bucket.saved_by)
        await asyncio.sleep(fence.CHECK_S + 30)
        backups = list(store.repository)
        await asyncio.sleep(60)
        assert (len(bucket.saved_by), list(store.repository)) == (saved, backups)
        (alert,) = values(core.snapshot().rows(ALERTS))
        assert "cluster recover" in alert.cause
        settings, grant = await credentials(store)
        assert settings.is_rehearsal
        assert grant.read_only
        keys = next_keys([keys_of(world)], SystemEntropy())
        with pytest.raises(ConflictError, match="read-only"):
            await world.call(methods.REPLACE_KEYS, KeysWrite(keys=keys))

        bucket.markers.clear()
        await store.until(
            lambda: len(bucket.saved_by) > saved and list(store.repository) != backups
        )


async def test_a_retired_cluster_cannot_retire_the_servers_of_its_successor(bucket):
    async with storage() as store:
        world = store.world
        await bucket.connect(store)
        await enable(world)
        lost, successor = world.entropy.uuid(), world.entropy.uuid()
        await world.call(
            methods.RETIRE_SERVERS, LostServersWrite(lost=LostServers(server_ids=[lost]))
        )
        assert bucket.markers == {server_marker(lost)}
        bucket.markers.add(server_marker(world.leader.server.core.settings.id))
        with pytest.raises(ConflictError, match="read-only"):
            await world.call(
                methods.RETIRE_SERVERS, LostServersWrite(lost=LostServers(server_ids=[successor]))
            )
        assert server_marker(successor) not in bucket.markers


async def test_a_follower_hands_out_no_credentials_before_the_leader_checks(bucket, monkeypatch):
    async with storage(servers=3) as store:
        world = store.world
        await bucket.connect(store)
        await enable(world)
        await asyncio.sleep(1)
        monkeypatch.setattr(fence, "in_thread", lambda work, *_: asyncio.sleep(4, work()))
        former = world.leader
        bucket.markers.add(server_marker(former.server.core.settings.id))
        await world.leading.crash(power=True)
        await world.has_leader(not_=former)
        settings, grant = await credentials(store, world.followers[0])
        assert settings.is_rehearsal
        assert grant.read_only


async def test_paused_backups_take_a_new_access_key_without_saving_a_snapshot(monkeypatch):
    real_save = StateBackups.save
    bucket = SimulatedBucket(monkeypatch)
    async with storage() as store:
        world = store.world
        await bucket.connect(store)
        await enable(world)
        await world.until(lambda: bucket.saved_by)
        await world.call(methods.DISABLE, calls.Write())
        bucket.saved_by.clear()
        change = BackupChange(storage=replace(STORAGE, access_key_id="new"), keeps_paused=True)
        await world.call(methods.ENABLE, BackupWrite(change=change))
        await asyncio.sleep(60)
        keeper = world.leader.server.backups
        assert keeper.fence._secrets().storage.access_key_id == "new"
        assert not bucket.saved_by
        # A snapshot that had begun before the pause must not take the later state either.
        with pytest.raises(ConflictError, match="disabled"):
            await real_save(keeper._state_backups(), Retention())
