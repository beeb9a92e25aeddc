"""A power cut discards only unsynced writes, and a node allows it only on a preview's disks."""

import errno
import os
import subprocess

import pytest
from msgspec.structs import replace

from nomadpy.agent.state.local_state import VolumeRecord
from nomadpy.agent.volumes.host_volume_plugins import PreviewDiskPlugin
from nomadpy.agent.volumes.preview_disks import PreviewDisk
from nomadpy.faults.control.full_volumes import FullVolumes
from nomadpy.faults.control.power_cut import plan_power_cut
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import Job, TaskGroup, VolumeRequest
from nomadpy.models.jobs.preview import preview_name
from nomadpy.models.jobs.task import Task
from nomadpy.models.jobs.task_blocks import VolumeMount
from nomadpy.runtime.errors import InvalidRequestError

STACK = preview_name("shop", "chaos-0123abcd")
VOLUME = VolumeRecord(
    id="v1",
    name=f"{STACK}-data",
    namespace="default",
    plugin_id="preview-disk",
    path="/v1/preview-disk/data",
)


def user(job_id, namespace="default"):
    task = Task(name="main", volume_mounts=[VolumeMount(volume="data")])
    volumes = {"data": VolumeRequest(type="host", source=VOLUME.name)}
    job = Job(id=job_id, task_groups=[TaskGroup(name="main", tasks=[task], volumes=volumes)])
    return Allocation(id=job_id, namespace=namespace, job_id=job_id, job=job, task_group="main")


def test_a_cut_reaches_the_users_of_a_previews_disk_and_nothing_else():
    db = user(f"{STACK}-db")
    worker = user(f"{STACK}-worker")
    plan = plan_power_cut([db], [db, worker, user("db", "other")], [VOLUME])
    assert plan.alloc_ids == [db.id, worker.id]
    with pytest.raises(InvalidRequestError, match='"shop-db" is not in a preview'):
        plan_power_cut([db], [db, user("shop-db")], [VOLUME])
    for volume in (replace(VOLUME, plugin_id="mkdir"), replace(VOLUME, namespace="other")):
        with pytest.raises(InvalidRequestError, match="not a preview disk"):
            plan_power_cut([db], [db], [volume])


async def test_other_volumes_get_no_preview_disk(tmp_path):
    with pytest.raises(InvalidRequestError, match="reserved"):
        await PreviewDiskPlugin(tmp_path).create(replace(VOLUME, name="shop-data"), "", is_new=True)


@pytest.mark.real_time
@pytest.mark.slow
@pytest.mark.parametrize("is_interrupted", [False, True])
async def test_only_synced_writes_survive(tmp_path, is_interrupted):
    plugin = PreviewDiskPlugin(tmp_path)
    disk = PreviewDisk.holding((await plugin.create(VOLUME, "", is_new=True)).path)
    try:
        with (disk.data / "log").open("ab", buffering=0) as log:
            log.write(b"synced")
            os.fsync(log.fileno())
            log.write(b"lost" * 4096)
            if is_interrupted:
                (disk.directory / "cut").touch()
                disk._shut_down()
            else:
                disk.power_off()
            await plugin.create(VOLUME, "", is_new=False)
        assert (disk.data / "log").read_bytes() == b"synced"
    finally:
        await plugin.delete(VOLUME, "")
    assert not disk.directory.exists()


@pytest.mark.real_time
@pytest.mark.slow
async def test_a_full_volume_rejects_writes_until_it_is_released_and_takes_no_host_space(tmp_path):
    plugin, volumes = PreviewDiskPlugin(tmp_path), FullVolumes()
    disk = PreviewDisk.holding((await plugin.create(VOLUME, "", is_new=True)).path)

    def assert_full():
        with pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):
            (disk.data / "new").write_bytes(b"x")

    try:
        (disk.data / "old").write_bytes(bytes(1 << 20))
        await volumes.fill([disk])
        assert_full()
        (disk.data / "old").unlink()
        disk.sync()
        await volumes.fill([disk])
        assert_full()
        assert (disk.directory / "image").stat().st_blocks * 512 < 32 << 20
        disk.power_off()
        with pytest.raises(OSError, match="not a mount of the preview's disk image"):
            await volumes.fill([disk])
        disk.power_on()
        await volumes.fill([disk])
        assert_full()
        volumes.release()
        (disk.data / "new").write_bytes(bytes(1 << 20))
    finally:
        volumes.release()
        await plugin.delete(VOLUME, "")


@pytest.mark.slow
def test_another_file_system_at_the_mount_point_is_not_shut_down(tmp_path):
    disk = PreviewDisk(tmp_path)
    disk.data.parent.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", disk.data.parent], check=True)
    try:
        with pytest.raises(OSError, match="not a mount of the preview's disk image"):
            disk.power_off()
    finally:
        subprocess.run(["umount", disk.data.parent], check=True)
