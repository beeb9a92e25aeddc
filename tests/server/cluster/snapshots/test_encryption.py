"""Saved snapshots are encrypted with keys that the operator has outside the cluster."""

import io
from pathlib import Path

import msgspec
import pytest

from nomadpy.backups.encryption import (
    MAGIC,
    BackupKeys,
    WrongKeyError,
    generate_key,
    new_key,
    recipient_of,
)
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.models.calls import Read, Write
from nomadpy.models.cluster.backup_calls import BackupWrite
from nomadpy.models.cluster.backups import BackupChange, EncryptionKeys
from nomadpy.models.cluster.snapshot_keys import SnapshotKeyList, SnapshotKeysWrite
from nomadpy.rpc.methods import backups, operator
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, PermissionDeniedError
from nomadpy.server.cluster.snapshots.files import read_encrypted
from nomadpy.server.kernel.settings import SnapshotSettings
from nomadpy.state.persistence import persist
from tests.server.cluster.snapshots.test_snapshots import restore
from tests.support.server.acl_world import Operator, managed
from tests.support.server.backup_policy import STORAGE, SimulatedBucket, enable
from tests.support.server.server_world import job, running


def adding(key):
    return SnapshotKeysWrite(added=SnapshotKeyList(keys=[key]))


async def add_key(world):
    key = new_key()
    await world.call(operator.ADD_SNAPSHOT_KEYS, adding(key))
    return key


async def save(world, **flags):
    request = Read(flags={"needs_key": "true", **flags})
    async with world.leader.server.open(operator.SNAPSHOT_SAVE, request) as stream:
        head, data = msgspec.json.decode(await stream.receive()), b""
        while (chunk := await stream.receive()) is not None:
            data += chunk
    assert (head["Size"], head["Encrypted"]) == (len(data), data.startswith(MAGIC))
    return data


def opens(key, data):
    try:
        read_encrypted(io.BytesIO(data), BackupKeys(Path("test"), key), SCHEMA).state.close()
    except WrongKeyError:
        return False
    return True


async def test_a_cluster_without_a_key_saves_only_for_the_callers_own():
    async with running() as world:
        with pytest.raises(ConflictError, match="operator snapshot key"):
            await save(world)
        with pytest.raises(InvalidRequestError, match="age public key"):
            await save(world, recipient="")
        key = new_key()
        data = await save(world, recipient=recipient_of(key))
        assert (opens(key, data), opens(new_key(), data)) == (True, False)
        with pytest.raises(InvalidRequestError, match="-backup-key"):
            await restore(world, data)


async def test_only_the_cluster_that_has_the_key_restores_the_file_as_it_is():
    async with running() as world:
        key = await add_key(world)
        assert key.encode() not in b"".join(persist.write(world.state))
        await world.register(job("kept"))
        data = await save(world)
        assert opens(key, data)
        await world.register(job("lost"))
        with pytest.raises(InvalidRequestError, match="damaged or truncated"):
            await restore(world, data[:-1])
        await restore(world, data)
        assert [each.id for each in world.state.jobs(None)] == ["kept"]
    async with running() as stranger:
        await add_key(stranger)
        with pytest.raises(InvalidRequestError, match="does not have"):
            await restore(stranger, data)


async def test_a_replaced_key_opens_no_later_snapshot_even_after_a_restore():
    async with running(3) as world:
        first = await add_key(world)
        earlier = await save(world)
        second = await add_key(world)
        later = await save(world)
        await restore(world, earlier, follower=True)
        data = await save(world)
        assert (opens(first, data), opens(second, data)) == (False, True)
        await restore(world, later)
        with pytest.raises(ConflictError, match="already replaced"):
            await world.call(operator.ADD_SNAPSHOT_KEYS, adding(first))


async def test_the_recovery_file_opens_the_snapshots_from_while_backups_are_on(monkeypatch):
    SimulatedBucket(monkeypatch)
    async with running() as world:
        await enable(world)
        state_key = (await world.get(backups.RECOVERY_FILE))["Keys"]["StateKey"]
        data = await save(world)
        assert opens(state_key, data)
        await add_key(world)
        await world.call(backups.DISABLE, Write())
        assert not opens(state_key, await save(world))
        await restore(world, data)


async def test_a_state_key_that_is_a_key_file_with_a_comment_opens_saved_snapshots(monkeypatch):
    SimulatedBucket(monkeypatch)
    keys = EncryptionKeys(state_key=generate_key(), password="example")
    async with running() as world:
        change = BackupChange(storage=STORAGE, keys=keys)
        await world.call(backups.ENABLE, BackupWrite(change=change))
        data = await save(world)
        assert opens(keys.state_key, data)
        await restore(world, data)


async def test_only_a_management_token_reads_or_adds_keys():
    async with managed() as admin:
        key = new_key()
        await admin.write(operator.ADD_SNAPSHOT_KEYS, adding(key))
        with pytest.raises(InvalidRequestError, match="age identity"):
            await admin.write(operator.ADD_SNAPSHOT_KEYS, adding("password"))
        await admin.policy("backup", 'operator { capabilities = ["snapshot-save"] }')
        robot = Operator(admin.world, (await admin.token("backup"))["SecretID"])
        assert (await admin.get(operator.SNAPSHOT_KEYS))["Keys"] == [key]
        status = await robot.get(operator.SNAPSHOT_KEYS)
        assert (status["IsEncrypted"], status.get("Keys")) == (True, None)
        with pytest.raises(PermissionDeniedError):
            await robot.write(operator.ADD_SNAPSHOT_KEYS, adding(new_key()))


async def test_scheduled_snapshots_continue_without_a_key_and_are_encrypted_once_there_is_one(
    tmp_path,
):
    settings = SnapshotSettings(path=str(tmp_path), interval_s=60, retain=3)
    async with running(snapshots=settings) as world:
        await world.until(lambda: list(tmp_path.glob("*.snap")), "the first snapshot")
        key = await add_key(world)
        await world.until(lambda: len(list(tmp_path.glob("*.snap"))) == 2, "the second", seconds=90)
    first, second = (path.read_bytes() for path in sorted(tmp_path.glob("*.snap")))
    assert not first.startswith(MAGIC)
    assert opens(key, second)
