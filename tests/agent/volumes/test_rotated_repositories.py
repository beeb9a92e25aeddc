"""Repositories from before and after a key rotation, with the real restic."""

import shutil

import pytest

from nomadpy.agent.volumes.backups.errors import BackupError
from nomadpy.agent.volumes.backups.restic import Repository
from nomadpy.agent.volumes.backups.retention import expire
from nomadpy.agent.volumes.backups.rotated import RotatedRepository
from nomadpy.config.integrations.restic import VolumeBackupsBlock
from nomadpy.models.cluster.backups import Retention

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


async def test_the_old_password_does_not_open_later_backups(tmp_path):
    """Changing a password keeps the master key: https://github.com/restic/restic/issues/2500"""

    def arguments(directory, password):
        (tmp_path / directory).mkdir(exist_ok=True)
        environment = {"RESTIC_PASSWORD": password}
        block = VolumeBackupsBlock(repository=str(tmp_path / directory), environment=environment)
        return block, tmp_path / "cache", "default", "data"

    await Repository(*arguments("old", "leaked")).ensure()
    earlier = {"old": arguments("old", "leaked")[0]}
    await RotatedRepository(*arguments("new", "secret"), earlier=earlier).ensure()
    shutil.copytree(
        tmp_path / "old/default/keys", tmp_path / "new/default/keys", dirs_exist_ok=True
    )
    with pytest.raises(BackupError):
        await Repository(*arguments("new", "leaked")).backups()


async def test_earlier_backups_are_restored_and_expired_but_never_added_to(tmp_path):
    def arguments(name):
        (tmp_path / name).mkdir()
        environment = {"RESTIC_PASSWORD": name}
        block = VolumeBackupsBlock(repository=str(tmp_path / name), environment=environment)
        return block, tmp_path / "cache", "default", "data"

    async def back_up(repository, text):
        (tmp_path / "data/file").write_text(text)
        return await repository.back_up(str(tmp_path / "data"), "v", "scheduled")

    (tmp_path / "data").mkdir()
    old = Repository(*(old_arguments := arguments("old")))
    await old.ensure()
    first = await back_up(old, "before")
    earlier = {"old": old_arguments[0]}
    rotated = RotatedRepository(*arguments("new"), earlier=earlier)
    assert [backup.id for backup in await rotated.ensure()] == [first]
    later = [await back_up(rotated, "after") for _ in range(3)]
    assert [backup.id for backup in await old.backups()] == [first]
    await rotated.restore(first, tmp_path / "copy")
    assert (tmp_path / "copy/data/file").read_text() == "before"

    await expire(rotated, "v", Retention(hourly=1, daily=0, weekly=0), later[-1])
    assert not list(tmp_path.glob("old/default/data/*/*"))

    next(tmp_path.glob("old/default/keys/*")).unlink()
    assert [backup.id for backup in await rotated.ensure()] == later
    with pytest.raises(BackupError, match="earlier backups in old"):
        await rotated.backups()
