"""Stale locks, damaged snapshots and misleading exit codes, with the real restic."""

import asyncio
import base64
import hashlib
import json
import os
import shutil
import socket
import subprocess
from unittest.mock import Mock

import pytest
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

from nomadpy.agent.protection import helpers
from nomadpy.agent.volumes.backups import restic, stale_locks
from nomadpy.agent.volumes.backups.errors import BackupError
from nomadpy.agent.volumes.backups.stale_locks import HeldLock, Host
from nomadpy.config.integrations.restic import VolumeBackupsBlock

pytestmark = pytest.mark.real_time


@pytest.fixture
def repository(tmp_path, monkeypatch):
    monkeypatch.setattr(restic, "_LOCK_RETRY_S", 0.01)
    block = VolumeBackupsBlock(repository=str(tmp_path), environment={"RESTIC_PASSWORD": "x"})
    repository = restic.Repository(block, tmp_path / "cache", "default", "data")
    (tmp_path / "data").mkdir()
    (tmp_path / "data/file").write_text("contents")
    asyncio.run(repository.ensure())
    asyncio.run(repository.back_up(str(tmp_path / "data"), "v", "manual"))
    return repository


def locks(tmp_path):
    return [path for path in tmp_path.glob("default/locks/*") if len(path.name) == 64]


async def leave_lock(repository, tmp_path, *command):
    """Kill restic while it holds a lock and waits for its input, and return its PID."""
    process = await asyncio.create_subprocess_exec(
        "restic", *command, stdin=subprocess.PIPE, env=repository._environment
    )
    try:
        async with asyncio.timeout(120):
            while not locks(tmp_path):
                await asyncio.sleep(0.02)
    finally:
        process.kill()
        await process.wait()
    return process.pid


async def write_old_lock(repository, tmp_path):
    """Write the lock that restic would on a host whose clock is years behind."""
    keys = json.loads(await repository._restic("cat", "masterkey", "--no-lock"))
    key, mac_k, mac_r = map(base64.b64decode, (keys["encrypt"], keys["mac"]["k"], keys["mac"]["r"]))
    lock = json.dumps({"time": "2020-01-01T00:00:00Z", "hostname": "other", "pid": 1}).encode()
    nonce = os.urandom(16)
    ciphertext = Cipher(algorithms.AES(key), modes.CTR(nonce)).encryptor().update(lock)
    mask = Cipher(algorithms.AES(mac_k), modes.ECB()).encryptor().update(nonce)
    contents = nonce + ciphertext + Poly1305.generate_tag(mac_r + mask, ciphertext)
    path = tmp_path / "default/locks" / hashlib.sha256(contents).hexdigest()
    path.write_bytes(contents)
    return path


def replace_restic(tmp_path, monkeypatch, script):
    (tmp_path / "restic").write_text(f"#!/bin/sh\n{script}\n")
    (tmp_path / "restic").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    block = VolumeBackupsBlock(repository=str(tmp_path), environment={"KEY": "the-secret"})
    return restic.Repository(block, tmp_path / "cache", "default", "data")


@pytest.mark.parametrize(
    ("lock", "is_stale", "is_hazard"),
    [
        pytest.param(HeldLock("other", 1, 1700), False, False, id="another host"),
        pytest.param(HeldLock("other", 1, 1900, 610), True, False, id="expired"),
        pytest.param(HeldLock("other", 1, 1900, 290), False, True, id="perhaps a wrong clock"),
        pytest.param(HeldLock("web", 7, 1900), False, True, id="in use across a clock jump"),
        pytest.param(HeldLock("web", 9, 1900), True, False, id="expired, and no process"),
        pytest.param(HeldLock("web", 7, 1700), False, True, id="PID in use"),
        pytest.param(HeldLock("web", 7, 1900, 610), True, False, id="expired, and PID in use"),
        pytest.param(HeldLock("web", 8, 5), True, False, id="own failed run"),
        pytest.param(HeldLock("web", 9, 290), False, True, id="another host with this name"),
        pytest.param(HeldLock("web", 9, 410), True, False, id="before the agent started"),
        pytest.param(HeldLock("web", -1, 410), False, True, id="invalid PID"),
    ],
)
def test_a_lock_is_stale_only_if_removing_it_harms_nobody(lock, is_stale, is_hazard):
    host = Host("web", agent_age_s=400, failed_pids=[8], has_process=lambda pid: pid == 7)
    assert (host.is_stale(lock), host.is_hazard(lock)) == (is_stale, is_hazard)


@pytest.mark.slow
async def test_a_lock_with_this_hosts_name_is_removed_only_once_its_owner_is_known(
    repository, tmp_path, monkeypatch
):
    (backup,) = await repository.backups()
    pid = await leave_lock(repository, tmp_path, "backup", "--stdin")

    async def assert_kept():
        with pytest.raises(BackupError, match="already locked") as caught:
            await repository.delete([backup.id], wait_s=0)
        assert stale_locks.named_in(caught.value.message)[:2] == (socket.gethostname(), pid)
        for message in (caught.value.message, "an unknown format"):
            await repository._remove_stale_locks(shutil.which("restic"), message)
        assert locks(tmp_path)

    await assert_kept()
    monkeypatch.setattr(restic, "_failed_pids", restic.deque([pid]))
    with monkeypatch.context() as patch:
        patch.setattr(stale_locks, "process_exists", lambda _: True)
        await assert_kept()
    await repository.delete([backup.id])
    assert await repository.backups() == []


@pytest.mark.slow
async def test_a_lock_with_an_old_date_is_kept_while_its_owner_refreshes_it(
    repository, tmp_path, monkeypatch
):
    """https://github.com/restic/restic/issues/2452"""
    (backup,) = await repository.backups()

    async def assert_kept(lock):
        with pytest.raises(BackupError, match="already locked") as caught:
            await repository.delete([backup.id], wait_s=0)
        await repository._remove_stale_locks(shutil.which("restic"), caught.value.message)
        assert locks(tmp_path) == [lock]

    lock = await write_old_lock(repository, tmp_path)
    await assert_kept(lock)
    monkeypatch.setattr(stale_locks, "UNREFRESHED_S", 0)
    lock.unlink()
    await assert_kept(await write_old_lock(repository, tmp_path))

    await repository.delete([backup.id])
    assert not locks(tmp_path)


@pytest.mark.slow
async def test_a_restore_does_not_wait_for_the_lock_of_a_lost_host(
    repository, tmp_path, monkeypatch
):
    (backup,) = await repository.backups()
    os.mkfifo(tmp_path / "password")
    await leave_lock(
        repository, tmp_path, "key", "passwd", "--new-password-file", tmp_path / "password"
    )
    monkeypatch.setattr(socket, "gethostname", lambda: "the-new-host")
    monkeypatch.setattr(restic, "RESTORE_LOCK_WAIT_S", 0)
    async with asyncio.timeout(120):
        await repository.restore(backup.id, tmp_path / "restored")
    assert (tmp_path / "restored/data/file").read_text() == "contents"
    with pytest.raises(BackupError, match="already locked exclusively"):
        await repository._restic("snapshots", wait_s=0)


async def test_a_restore_that_a_prune_disturbs_starts_over_with_the_lock(tmp_path, monkeypatch):
    target = tmp_path / "restored"
    script = f"""case "$*" in
    *--help) ;;
    *--no-lock) touch {target}/partial {tmp_path}/pruned; exit 1;;
    *) [ -e {tmp_path}/pruned ] || {{ echo repository is already locked >&2; exit 11; }};;
    esac"""
    monkeypatch.setattr(restic, "RESTORE_LOCK_WAIT_S", 0)
    await replace_restic(tmp_path, monkeypatch, script).restore("id", target)
    assert list(target.iterdir()) == []


@pytest.mark.slow
async def test_a_damaged_snapshot_does_not_stop_later_backups(repository, tmp_path):
    (snapshot,) = tmp_path.glob("default/snapshots/*")
    for path in (snapshot, *tmp_path.glob(f"cache/*/snapshots/*/{snapshot.name}")):
        path.chmod(0o600)
        path.write_bytes(bytes(100))
    backup_id = await repository.back_up(str(tmp_path / "data"), "v", "manual")
    assert [backup.id for backup in await repository.backups()] == [backup_id]


@pytest.mark.parametrize(
    ("script", "message"),
    [
        ("echo 'unable to remove snapshot/5ad4 from the repository' >&2", "unable to remove"),
        ("kill -KILL $$", "killed by signal 9; check whether the node ran out of memory"),
        ("exit 1", "exit code 1"),
    ],
)
async def test_a_failed_deletion_is_reported_with_its_cause(tmp_path, monkeypatch, script, message):
    with pytest.raises(BackupError, match=message):
        await replace_restic(tmp_path, monkeypatch, script).delete(["5ad4"])


async def test_warnings_are_logged_without_secrets(tmp_path, monkeypatch):
    logged = []
    monkeypatch.setattr(restic, "log", Mock(warning=lambda _, **fields: logged.append(fields)))
    await replace_restic(tmp_path, monkeypatch, "echo retrying with $KEY >&2").prune()
    assert logged == [{"repository": "default", "warning": "retrying with <redacted>"}]


async def test_a_shortage_of_memory_stops_a_backup_and_the_next_one_works(
    repository, tmp_path, monkeypatch
):
    data = tmp_path / "data"
    # Reading this sparse file keeps restic busy.
    os.truncate(data / "file", 20 << 30)
    with monkeypatch.context() as patch:
        patch.setattr(helpers, "available_mb", lambda: 55 if locks(tmp_path) else 500)
        with pytest.raises(BackupError, match="stopped because the host had only 55 MiB"):
            await repository.back_up(str(data), "v", "manual")
    os.truncate(data / "file", 1)
    await repository.back_up(str(data), "v", "manual")
    await repository.prune()
    assert len(await repository.backups()) == 2
    assert not locks(tmp_path)
