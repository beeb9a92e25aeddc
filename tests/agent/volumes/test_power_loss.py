"""New, seeded and restored volumes survive a power loss that drops every unsynced write."""

import fcntl
import json
import os
import struct
import subprocess

import msgspec
import pytest

from nomadpy.agent.drivers.base import DriverError, TaskVolume
from nomadpy.agent.drivers.docker.engine import DockerEngine
from nomadpy.agent.drivers.docker.policy import VolumesPolicy
from nomadpy.agent.volumes import host_volume_plugins
from nomadpy.agent.volumes.backups import replace_files
from tests.support.agent import replica_nodes
from tests.support.agent.container_tasks import make_driver, make_task
from tests.support.docker_daemon import PrivateDocker, docker_host, import_image, private_docker

__all__ = ["docker_host", "private_docker"]

pytestmark = pytest.mark.real_time

EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH = 0x8004587D, 2


class Disk:
    """An ext4 file system that commits its journal only when it is asked to."""

    def __init__(self, directory):
        self.path, self._image = directory / "disk", directory / "disk.img"
        self.path.mkdir()
        subprocess.run(["mkfs.ext4", "-q", self._image, "32M"], check=True, capture_output=True)
        self._mount()

    def _mount(self):
        subprocess.run(["mount", "-o", "loop,commit=3600", self._image, self.path], check=True)

    def unmount(self):
        subprocess.run(["umount", "--lazy", self.path], check=True)

    def cut_power(self):
        """Stop all writes, and mount a copy of the device, because Docker may still hold the original."""
        descriptor = os.open(self.path, os.O_RDONLY)
        try:
            fcntl.ioctl(
                descriptor, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH)
            )
        finally:
            os.close(descriptor)
        device = self._image.read_bytes()
        self.unmount()
        self._image = self._image.with_name("after.img")
        self._image.write_bytes(device)
        self._mount()


@pytest.fixture
def disk(tmp_path):
    mounted = Disk(tmp_path)
    yield mounted
    mounted.unmount()


def test_a_new_volume_keeps_its_owner_and_mode(disk):
    parameters = host_volume_plugins.MkdirParameters(mode=0o750, uid=5432, gid=5433)
    host_volume_plugins._create_directory(disk.path / "volume", parameters)
    disk.cut_power()
    status = (disk.path / "volume").stat()
    assert (status.st_mode & 0o777, status.st_uid, status.st_gid) == (0o750, 5432, 5433)


def test_a_restored_volume_is_complete(disk):
    volume = disk.path / "volume"
    restored = replace_files.clear_staging(volume) / "backup"
    restored.mkdir(parents=True)
    (volume / "rows").write_text("damaged")
    (restored / "rows").write_text("from the backup")
    replace_files.replace_files(volume)
    disk.cut_power()
    assert {file.name: file.read_text() for file in volume.iterdir()} == {"rows": "from the backup"}


async def test_a_seeded_volume_has_the_images_files(disk, docker_host, tmp_path):
    volume = disk.path / "volume"
    volume.mkdir()
    driver = make_driver(docker_host)
    mount = TaskVolume(name="v", path=str(volume), target="/etc")
    task = make_task(tmp_path, "true", volumes=[mount])
    task = msgspec.structs.replace(task, config={**task.config, "seed_volumes": ["/etc"]})
    await driver.start(task)
    await driver.wait(task.id)
    await driver.destroy(task.id)
    await driver.close()
    disk.cut_power()
    assert (volume / "passwd").read_text().startswith("root:x:0:0::/:/bin/sh")


@pytest.fixture
def docker_on_disk(disk):
    """A daemon that keeps its own volumes on the disk."""
    docker = PrivateDocker()
    try:
        (docker.root / "data").mkdir()
        (docker.root / "data/volumes").symlink_to(disk.path)
        docker.start()
        import_image(docker.socket)
        yield docker
    finally:
        docker.remove()


@pytest.mark.parametrize("source", ["seed_volumes", "mount"])
async def test_a_docker_volume_keeps_the_options_without_which_docker_does_not_start(
    disk, docker_on_disk, tmp_path, monkeypatch, source
):
    stored = []

    async def cut_power(*_):
        monkeypatch.undo()
        disk.cut_power()
        stored.extend(path.read_text() for path in disk.path.glob("*/opts.json"))
        raise DriverError("the power failed")

    volume = tmp_path / "volume"
    volume.mkdir()
    if source == "seed_volumes":
        config = {"seed_volumes": ["/etc"]}
        monkeypatch.setattr(DockerEngine, "remove", cut_power)
    else:
        bind = {"name": "local", "options": {"type": "none", "o": "bind", "device": str(volume)}}
        config = {
            "mount": [{"type": "volume", "target": "/x", "volume_options": {"driver_config": bind}}]
        }
        monkeypatch.setattr(DockerEngine, "start", cut_power)
    driver = make_driver(docker_on_disk.endpoint, volumes=VolumesPolicy(enabled=True))
    mount = TaskVolume(name="v", path=str(volume), target="/etc")
    with pytest.raises(DriverError, match="the power failed"):
        await driver.start(make_task(tmp_path, "true", volumes=[mount], more=config))
    await driver.close()
    assert [json.loads(options)["MountType"] for options in stored] == ["none"]


async def test_seeding_leaves_no_docker_volume(private_docker, tmp_path):
    volumes = private_docker.root / "data/volumes"
    before = set(volumes.iterdir())
    (tmp_path / "volume").mkdir()
    mount = TaskVolume(name="v", path=str(tmp_path / "volume"), target="/etc")
    driver = make_driver(private_docker.endpoint)
    await driver.start(
        make_task(tmp_path, "true", volumes=[mount], more={"seed_volumes": ["/etc"]})
    )
    await driver.close()
    assert (tmp_path / "volume/passwd").exists()
    assert set(volumes.iterdir()) == before


async def test_a_replica_that_was_reported_survives(disk, tmp_path):
    with replica_nodes.disk(tmp_path / "source") as home:
        async with replica_nodes.node(home) as source, replica_nodes.node(disk.path) as target:
            path = await source.create("a")
            for _ in range(2):
                (path / "file").write_bytes(os.urandom(100_000))
                sent = await source.send(target, "a")
            disk.cut_power()
        async with replica_nodes.node(disk.path) as target:
            copy = await target.promote("a", sent.generations["a"])
            assert replica_nodes.describe(copy) == replica_nodes.describe(path)
