"""Volumes are measured, and only the cause of disk pressure is stopped. The disk is a real 100 MiB tmpfs."""

import asyncio
import contextlib
import os
import shutil
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from nomadpy.agent.alloc_dir.task_dir import HostDirectories
from nomadpy.agent.hooks import disk_limit
from nomadpy.agent.hooks.base import HookState
from nomadpy.agent.resources.disk_usage import VolumeMeter
from nomadpy.agent.state.local_state import SQLiteState, VolumeRecord
from nomadpy.config.model import Config
from nomadpy.daemon.diagnostics import alerts
from nomadpy.models.cluster.alerts import HostCheckRequest
from nomadpy.models.jobs.job import EphemeralDisk, TaskGroup, VolumeRequest
from nomadpy.models.jobs.task import Task, VolumeMount
from tests.agent.hooks.test_disk_limit import MIB, Subject, nothing
from tests.agent.volumes.test_host_volumes import Node, create, delete
from tests.raft.storage.test_reserve import fill
from tests.support.agent.agent_world import LoopClock

pytestmark = pytest.mark.real_time


@pytest.fixture
def disk(tmp_path, monkeypatch):
    monkeypatch.setattr(disk_limit, "LOOK_EVERY_S", 0.01)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=100m", "tmpfs", tmp_path], check=True)
    yield tmp_path
    subprocess.run(["umount", "--lazy", tmp_path], check=True)


def write(directory, size_mb):
    directory.mkdir(exist_ok=True)
    with (directory / "file").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, size_mb * MIB)


@contextlib.asynccontextmanager
async def metered(path, **sizes):
    record = VolumeRecord(id="v", name="data", plugin_id="mkdir", path=str(path), **sizes)
    meter = VolumeMeter(lambda: [record], lambda: None)
    async with asyncio.TaskGroup() as group:
        task = group.create_task(meter.run())
        await meter.refresh()
        yield meter
        task.cancel()


def subject(name, *mounts):
    hook_subject = Subject(10)
    group = TaskGroup(
        name=hook_subject.alloc.task_group,
        ephemeral_disk=EphemeralDisk(size_mb=10),
        volumes={"v": VolumeRequest(type="host", source="data")},
        tasks=[Task(name="task", volume_mounts=list(mounts))],
    )
    hook_subject.alloc = replace(
        hook_subject.alloc, id=name, job=replace(hook_subject.alloc.job, task_groups=[group])
    )
    hook_subject.rounds = 0
    return hook_subject


class CountingHook(disk_limit.DiskLimitHook):
    async def _check_volumes(self, subject, reported):
        subject.rounds += 1
        return await super()._check_volumes(subject, reported)


async def stopped(disk, meter, stop_percent=95, after_each=lambda: None):
    """Return which of three allocations have failed after five checks each. after_each: called after each allocation."""

    async def host_stats():
        usage = shutil.disk_usage(disk)
        stats = SimpleNamespace(used=usage.used, available=usage.free)
        return SimpleNamespace(alloc_dir_stats=stats, memory=None)

    hook = CountingHook(
        HostDirectories(disk),
        LoopClock(),
        enforced=False,
        evict_percent=95,
        host_stats=host_stats,
        volumes=meter,
        volume_stop_percent=stop_percent,
    )
    subjects = [
        subject("neighbor"),
        subject("writer", VolumeMount(volume="v")),
        subject("reader", VolumeMount(volume="v", read_only=True)),
    ]
    async with asyncio.timeout(60), asyncio.TaskGroup() as group:
        tasks = []
        for hooked in subjects:
            (disk / hooked.alloc.id).mkdir(exist_ok=True)
            tasks.append(group.create_task(hook.run(hooked, HookState(b"", nothing))))
            while not hooked.failed and hooked.rounds < 5:
                await asyncio.sleep(0.01)
            after_each()
        for task in tasks:
            task.cancel()
    return [hooked.alloc.id for hooked in subjects if hooked.failed]


@pytest.mark.parametrize(
    ("sizes", "volume_mb", "neighbor_mb", "expected"),
    [
        pytest.param({"capacity_max_bytes": 10 * MIB}, 84, 12, ["writer"], id="oversized"),
        pytest.param({"capacity_max_bytes": 10 * MIB}, 70, 12, [], id="no-pressure"),
        pytest.param({"capacity_max_bytes": 84 * MIB}, 84, 12, ["neighbor"], id="within-size"),
        pytest.param({"capacity_max_bytes": 10 * MIB}, 11, 85, ["neighbor"], id="minor-excess"),
        pytest.param({}, 84, 12, [], id="unsized"),
        pytest.param({"capacity_min_bytes": MIB}, 84, 12, [], id="only-a-minimum"),
        pytest.param({}, 70, 26, ["neighbor"], id="runaway-and-a-large-volume"),
    ],
)
async def test_pressure_stops_only_its_cause(disk, sizes, volume_mb, neighbor_mb, expected):
    write(disk / "data", volume_mb)
    write(disk / "neighbor", neighbor_mb)
    async with metered(disk / "data", **sizes) as meter:
        assert await stopped(disk, meter) == expected
    assert (disk / "data/file").stat().st_size == volume_mb * MIB


async def test_without_enforcement_a_volume_that_just_filled_the_disk_stops_no_task(disk):
    write(disk / "data", 1)
    write(disk / "neighbor", 12)
    async with metered(disk / "data", capacity_max_bytes=10 * MIB) as meter:
        write(disk / "data", 84)
        assert await stopped(disk, meter, stop_percent=0) == []


async def test_a_writer_is_not_stopped_for_files_that_it_has_deleted(disk):
    write(disk / "data", 97)
    async with metered(disk / "data", capacity_max_bytes=10 * MIB) as meter:
        write(disk / "data", 1)
        write(disk / "unrelated", 96)
        assert await stopped(disk, meter) == []


async def test_a_neighbor_is_not_evicted_while_the_full_volume_is_being_deleted(disk):
    write(disk / "data", 84)
    write(disk / "neighbor", 12)
    async with metered(disk / "data") as meter:
        assert await stopped(disk, meter, after_each=lambda: setattr(meter, "_volumes", list)) == []


async def test_links_and_holes_do_not_count(disk):
    write(disk / "data", 3)
    write(disk / "outside", 5)
    (disk / "data/hard").hardlink_to(disk / "data/file")
    (disk / "data/soft").symlink_to(disk / "outside")
    os.truncate(disk / "data/file", 50 * MIB)
    async with metered(disk / "data") as meter:
        assert meter.reported == {"v": 3}


async def test_a_volume_that_filled_the_disk_can_be_deleted(disk):
    node = Node(disk, SQLiteState(disk / "client.db"))
    async with node.agent() as volumes:
        path = Path((await volumes.create(None, create())).host_path)
        fill(path)
        await volumes.delete(None, delete())
    assert not path.exists()
    assert await node.state.volumes() == []
    await node.state.close()


async def test_the_disk_alert_names_a_volume_that_has_grown_since_its_last_scan(disk, monkeypatch):
    monkeypatch.setattr(alerts, "_RESCAN_S", 60)
    write(disk / "data", 11)
    async with metered(disk / "data") as meter:
        agent = SimpleNamespace(
            config=SimpleNamespace(alloc_dir=str(disk)),
            disk_limits=SimpleNamespace(users=lambda _: {"other": 15 * MIB}),
            container_files=SimpleNamespace(separate_disks=list),
            volumes=SimpleNamespace(meter=meter),
            memory=None,
        )
        write(disk / "data", 80)
        checks = alerts.HostChecks(Config(data_dir=str(disk)), LoopClock(), agent)
        (finding,) = (await checks.handle(None, HostCheckRequest())).disks
    assert finding.message.endswith("by volume data (80 MiB), allocation other (15 MiB)")
    assert finding.fix.startswith("Delete data from the largest volume")
