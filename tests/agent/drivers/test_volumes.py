"""Host volumes in real tasks: bind mounts for containers, symlinks for plain processes."""

import asyncio
import os
import stat
from pathlib import Path
from typing import Any

import msgspec
import pytest

from nomadpy.agent.drivers.base import DriverError, TaskConfig, TaskPaths, TaskVolume
from nomadpy.agent.drivers.docker.container_config.permissions import ConfigRefusedError
from nomadpy.agent.drivers.docker.container_config.request import container_spec
from nomadpy.agent.drivers.docker.driver import DockerDriver
from nomadpy.agent.drivers.docker.policy import DockerPolicy, VolumesPolicy
from nomadpy.agent.drivers.raw_exec import RawExecDriver, RawExecPolicy
from nomadpy.agent.drivers.volume_links import link_volumes
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SystemEntropy
from tests.support.agent.plain_tasks import ALLOC
from tests.support.docker_daemon import IMAGE

pytestmark = pytest.mark.real_time

ROOT = "/allocs/a1"


def make_task(
    root: Path, config: dict[str, Any], *volumes: TaskVolume, **kwargs: Any
) -> TaskConfig:
    alloc_id = SystemEntropy().uuid()
    directory = root / alloc_id
    for part in ("alloc/logs", "web/local", "web/secrets"):
        (directory / part).mkdir(parents=True)
    return TaskConfig(
        id=f"{alloc_id}/web",
        alloc_id=alloc_id,
        task="web",
        namespace="default",
        job_id="j",
        group="g",
        config=config,
        paths=paths_of(str(directory)),
        volumes=list(volumes),
        **kwargs,
    )


def paths_of(root: str) -> TaskPaths:
    return TaskPaths(
        alloc=f"{root}/alloc",
        task=f"{root}/web",
        local=f"{root}/web/local",
        secrets=f"{root}/web/secrets",
        logs=f"{root}/alloc/logs",
    )


def volume(path: Path | str, target: str = "/data", **kwargs: Any) -> TaskVolume:
    return TaskVolume(name="data", path=str(path), target=target, **kwargs)


def contained(script: str) -> dict[str, Any]:
    return {"image": IMAGE, "command": "sh", "args": ["-c", script]}


def plain(script: str) -> dict[str, Any]:
    return {"command": "/bin/sh", "args": ["-c", script]}


async def exit_code(driver: DockerDriver | RawExecDriver, task: TaskConfig) -> int:
    await driver.start(task)
    async with asyncio.timeout(60):
        result = await driver.wait(task.id)
    await driver.destroy(task.id)
    return result.exit_code


# -- containers ---------------------------------------------------------------------------------------------


async def test_volume_data_persists_across_containers(docker_host: str, tmp_path: Path) -> None:
    driver = DockerDriver(SystemClock(), DockerPolicy(endpoint=docker_host))
    shared = tmp_path / "volume"
    shared.mkdir()
    write = make_task(tmp_path, contained("echo rows > /data/db"), volume(shared))
    assert await exit_code(driver, write) == 0
    assert (shared / "db").read_text() == "rows\n"
    read = contained("test $(cat /srv/deep/db) = rows && ! echo more > /srv/deep/db")
    read_only = volume(shared, "/srv/deep", read_only=True)
    assert await exit_code(driver, make_task(tmp_path, read, read_only)) == 0
    assert (shared / "db").read_text() == "rows\n"
    await driver.close()


async def test_a_container_user_can_write_to_a_volume_it_owns(
    docker_host: str, tmp_path: Path
) -> None:
    driver = DockerDriver(SystemClock(), DockerPolicy(endpoint=docker_host))
    shared = tmp_path / "volume"
    shared.mkdir(mode=0o700)
    script = contained("echo rows > /data/db")
    rejected = make_task(tmp_path, script, volume(shared), user="4242")
    assert await exit_code(driver, rejected) != 0
    os.chown(shared, 4242, 4242)
    assert await exit_code(driver, make_task(tmp_path, script, volume(shared), user="4242")) == 0
    assert (shared / "db").stat().st_uid == 4242
    await driver.close()


async def test_a_volume_can_be_mounted_in_the_task_directory(
    docker_host: str, tmp_path: Path
) -> None:
    driver = DockerDriver(SystemClock(), DockerPolicy(endpoint=docker_host))
    shared = tmp_path / "volume"
    shared.mkdir()
    task = make_task(tmp_path, contained("echo rows > /local/data/db"))
    inside = volume(shared, f"{task.paths.local}/data")
    task = msgspec.structs.replace(task, volumes=[inside])
    assert await exit_code(driver, task) == 0
    assert (shared / "db").read_text() == "rows\n"
    await driver.close()


def spec(*volumes: TaskVolume, label: str = "") -> dict[str, Any]:
    task = TaskConfig(
        id=f"{ALLOC}/web",
        alloc_id=ALLOC,
        task="web",
        namespace="default",
        job_id="j",
        group="g",
        config={"image": "i"},
        paths=paths_of(ROOT),
        volumes=list(volumes),
    )
    policy = DockerPolicy(volumes=VolumesPolicy(selinuxlabel=label))
    host: dict[str, Any] = container_spec(task, policy, image="i").body["HostConfig"]
    return host


@pytest.mark.parametrize(
    ("mode", "propagation"),
    [("private", "rprivate"), ("host-to-task", "rslave"), ("bidirectional", "rshared")],
)
def test_a_volume_needs_no_permission_beyond_its_name(mode: str, propagation: str) -> None:
    assert spec(volume("/srv/v", propagation=mode, read_only=True))["Mounts"] == [
        {
            "Type": "bind",
            "Source": "/srv/v",
            "Target": "/data",
            "ReadOnly": True,
            "BindOptions": {"Propagation": propagation},
        }
    ]


@pytest.mark.parametrize(
    ("target", "inside"),
    [
        ("/data", "/data"),
        ("data", "/data"),
        ("/data/../x", "/x"),
        (f"{ROOT}/web/local/d", "/local/d"),
        (f"{ROOT}/alloc/data", "/alloc/data"),
    ],
)
def test_destinations_are_the_containers_paths(target: str, inside: str) -> None:
    assert spec(volume("/srv/v", target))["Mounts"][0]["Target"] == inside


def test_the_selinux_label_is_applied() -> None:
    request = spec(volume("/srv/v", selinux_label="Z", read_only=True))
    assert request["Binds"][-1] == "/srv/v:/data:ro,rprivate,Z"
    assert "Mounts" not in request
    assert spec(volume("/srv/v"), label="z")["Binds"][-1] == "/srv/v:/data:rw,rprivate,z"
    with pytest.raises(ConfigRefusedError, match="colon"):
        spec(volume("/srv/v:w", selinux_label="z"))


# -- plain processes ----------------------------------------------------------------------------------------


async def test_volume_data_persists_across_processes(tmp_path: Path) -> None:
    driver = RawExecDriver(SystemClock(), RawExecPolicy(enabled=True))
    shared = tmp_path / "volume"
    shared.mkdir()
    write = make_task(tmp_path, plain("echo rows > data/db"), volume(shared, "data"))
    assert await exit_code(driver, write) == 0
    read = make_task(tmp_path, plain("test $(cat local/deep/db) = rows"))
    inside = volume(shared, f"{read.paths.task}/local/deep")
    read = msgspec.structs.replace(read, volumes=[inside])
    assert await exit_code(driver, read) == 0
    await driver.close()


async def test_raw_exec_rejects_read_only_volumes_and_host_destinations(
    tmp_path: Path,
) -> None:
    driver = RawExecDriver(SystemClock(), RawExecPolicy(enabled=True))
    for invalid, message in (
        (volume(tmp_path, "data", read_only=True), "'data'.*read-only"),
        (volume(tmp_path, "/data"), "'data'.*is outside the task directory"),
        (volume(tmp_path, "../other"), "'data'.*is outside"),
        (volume(tmp_path, "."), "'data'.*is outside"),
        (volume(tmp_path, "local"), "'data'.*File exists"),
    ):
        with pytest.raises(DriverError, match=message) as caught:
            await driver.start(make_task(tmp_path, plain("true"), invalid))
        assert not caught.value.recoverable
    await driver.close()


def test_a_stale_symlink_is_replaced(tmp_path: Path) -> None:
    task = make_task(tmp_path, {}, volume("/srv/new", "a/b/data"))
    path = Path(task.paths.task, "a/b/data")
    path.parent.mkdir(parents=True)
    path.symlink_to("/srv/old")
    link_volumes(task)
    link_volumes(task)
    assert os.readlink(path) == "/srv/new"


def test_a_tasks_symlink_cannot_redirect_the_volume(tmp_path: Path) -> None:
    outside = tmp_path / "outside"
    outside.mkdir()
    task = make_task(tmp_path, {}, volume("/srv/v", "a/data"))
    Path(task.paths.task, "a").symlink_to(outside)
    with pytest.raises(DriverError, match="cannot create a symlink"):
        link_volumes(task)
    assert list(outside.iterdir()) == []
    assert stat.S_ISLNK(os.lstat(Path(task.paths.task, "a")).st_mode)
