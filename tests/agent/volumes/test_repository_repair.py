"""Repositories that the real restic initialized twice, or only halfway, are repaired without losing a file."""

import asyncio
import os
import shutil

import pytest

from nomadpy.agent.volumes.backups.errors import BackupError
from nomadpy.agent.volumes.backups.restic import Repository
from nomadpy.config.integrations.restic import VolumeBackupsBlock
from tests.support.debian_sid import sid_programs
from tests.support.s3_servers import s3_server

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


@pytest.fixture(autouse=True, params=["installed", pytest.param("current", marks=pytest.mark.long)])
def restic(request, monkeypatch):
    if request.param == "current":
        programs = sid_programs("sid-restic", ["restic"], ["restic"])
        monkeypatch.setenv("PATH", str(programs), prepend=os.pathsep)


def repository(directory, name="default", location="", environment=None):
    (directory / "password").write_text("password")
    block = VolumeBackupsBlock(
        repository=location or str(directory),
        password_file=f"{directory}/password",
        environment=environment or {},
    )
    return Repository(block, directory / "cache", name, "data")


def files(root):
    return {str(p.relative_to(root)): p.read_bytes() for p in root.rglob("*") if p.is_file()}


@pytest.fixture(scope="module")
def originals(tmp_path_factory):
    """Two repositories with the same password, and one backup each."""
    directory = tmp_path_factory.mktemp("repositories")
    (directory / "volume").mkdir()
    (directory / "volume/rows").write_text("precious")
    for name in ("a", "b"):
        asyncio.run(repository(directory, name).ensure())
        asyncio.run(repository(directory, name).back_up(f"{directory}/volume", name, "manual"))
    return directory


async def test_a_conflicting_key_is_set_aside_with_its_backup(originals, tmp_path):
    root = tmp_path / "default"
    for name in ("a", "b"):
        shutil.copytree(originals / name, root, dirs_exist_ok=True)
    damaged = repository(tmp_path)
    (backup,) = await damaged.ensure()
    await damaged.restore(backup.id, tmp_path / "restored")
    assert (tmp_path / "restored/volume/rows").read_text() == "precious"
    aside = {
        f"set-aside/{path}": data
        for path, data in files(originals / "a").items()
        if path != "config"
    }
    assert files(root) == files(originals / "b") | aside


@pytest.mark.parametrize(
    ("config", "message"), [("b/config", "none of its keys"), ("", "no config file")]
)
async def test_the_only_key_of_existing_backups_stays(originals, tmp_path, config, message):
    root = shutil.copytree(originals / "a", tmp_path / "default")
    (root / "config").unlink()
    if config:
        shutil.copy(originals / config, root)
    before = files(root)
    with pytest.raises(BackupError, match=message):
        await repository(tmp_path).ensure()
    assert files(root) == before


@pytest.mark.long
async def test_an_interrupted_creation_is_finished(originals, tmp_path):
    shutil.copytree(originals / "a/keys", tmp_path / "default/keys")
    await repository(tmp_path).ensure()
    assert files(tmp_path / "default/set-aside/keys") == files(originals / "a/keys")
    assert await repository(tmp_path).back_up(f"{originals}/volume", "v", "manual")


@pytest.mark.long
async def test_a_repository_in_s3_is_repaired(originals, tmp_path):
    # S3 lists keys in order, and restic tries the first.
    loser, winner = sorted("ab", key=lambda name: list(files(originals / name / "keys")))
    ((key, content),) = files(originals / loser / "keys").items()
    with s3_server() as server:
        bucket = server.new_bucket()
        for path, data in (files(originals / winner) | {f"keys/{key}": content}).items():
            server.put(bucket, f"prod/default/{path}", data)
        damaged = repository(
            tmp_path, "default", f"s3:{server.endpoint}/{bucket}/prod", server.environment
        )
        assert [backup.volume_id for backup in await damaged.backups()] == [winner]
        assert server.get(bucket, f"prod/default/set-aside/keys/{key}") == content
