"""Settings and commands that depend on the version of the installed restic."""

import base64
import os

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from nomadpy.agent.backups.scratch_restore import run_test
from nomadpy.agent.volumes.backups.errors import BackupError
from nomadpy.agent.volumes.backups.restic import Repository
from nomadpy.agent.volumes.backups.retention import expire
from nomadpy.config.integrations.restic import VolumeBackupsBlock
from nomadpy.models.cluster.backup_calls import BackupTask
from nomadpy.models.cluster.backups import Retention
from tests.support.debian_sid import sid_programs

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


async def test_a_rest_server_receives_its_login(tmp_path):
    logins, password = set(), "p@ss/w:rd\\1 %"

    async def handle(request):
        logins.add(base64.b64decode(request.headers.get("Authorization", "")[6:]).decode())
        return web.Response(status=401)

    environment = {
        "RESTIC_PASSWORD": "x",
        "RESTIC_REST_USERNAME": "me",
        "RESTIC_REST_PASSWORD": password,
    }
    async with RawTestServer(handle) as server:
        block = VolumeBackupsBlock(
            repository=f"rest:{server.make_url('/')}", environment=environment
        )
        with pytest.raises(BackupError, match="401") as caught:
            await Repository(block, tmp_path, "default", "data").backups()
    assert logins == {f"me:{password}"}
    assert "p%40ss" not in caught.value.message


async def test_backups_are_ordered_by_the_exact_time_of_their_capture_in_any_time_zone(tmp_path):
    environment = {"RESTIC_PASSWORD": "x", "TZ": "Asia/Tokyo"}
    block = VolumeBackupsBlock(repository=str(tmp_path), environment=environment)
    repository, volume = Repository(block, tmp_path / "cache", "default", "data"), tmp_path / "v"
    volume.mkdir()
    await repository.ensure()
    times_ns = [1_700_000_000_900_001_000, 1_700_000_000_000_002_000]
    ids = [await repository.back_up(str(volume), "v", "manual", time_ns=ns) for ns in times_ns]
    listed = [(backup.id, backup.time) for backup in await repository.backups()]
    assert listed == [(ids[1], times_ns[1]), (ids[0], times_ns[0])]


@pytest.mark.long
@pytest.mark.parametrize("version", ["installed", "sid"])
async def test_retention_samples_and_damage_to_an_older_backup(version, tmp_path, monkeypatch):
    if version == "sid":
        monkeypatch.setenv(
            "PATH", str(sid_programs("sid-restic", ["restic"], ["restic"])), prepend=os.pathsep
        )
    block = VolumeBackupsBlock(repository=str(tmp_path), environment={"RESTIC_PASSWORD": "x"})
    scratch, volume, saved = tmp_path / "scratch", tmp_path / "volume", []
    repository = Repository(block, scratch / "cache", "default", "data")
    volume.mkdir()
    await repository.ensure()
    for megabytes in (1, 12, 4, 4):
        (volume / "file").write_bytes(os.urandom(megabytes << 20))
        saved.append(await repository.back_up(str(volume), "v", "scheduled"))
    await expire(repository, "v", Retention(hourly=1, daily=0, weekly=0), saved[-1])
    await repository.prune()
    assert [backup.id for backup in await repository.backups()] == saved[1:]

    async def test(kind, download_mb):
        task = BackupTask(
            id="",
            node_id="",
            kind=kind,
            volume_id="v",
            disk_bytes=1 << 30,
            download_bytes=download_mb << 20,
        )
        return await run_test(repository, task, scratch)

    assert "download budget" in (await test("volume", 3)).note
    assert "read 16.0 MiB of 20.0 MiB" in (await test("repository", 16)).note
    with max(tmp_path.glob("default/data/*/*"), key=os.path.getsize).open("r+b") as pack:
        pack.write(bytes(64))
    assert (await test("volume", 100)).passed
    assert "repository contains errors" in (await test("repository", 100)).error
    assert not scratch.exists()
