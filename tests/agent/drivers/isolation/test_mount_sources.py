"""A task that replaces a mount source with a symlink after the agent's check gains nothing: real Docker and runc."""

from pathlib import Path

import pytest

from nomadpy.agent.alloc_dir import mounts
from nomadpy.agent.alloc_dir.mount_stage import MountStage
from nomadpy.agent.alloc_dir.private_paths import PrivatePaths
from nomadpy.agent.alloc_dir.task_dir import HostDirectories
from nomadpy.agent.drivers.base import DriverError, TaskVolume
from nomadpy.agent.drivers.docker.driver import DockerDriver
from nomadpy.agent.drivers.docker.policy import DockerPolicy, VolumesPolicy
from nomadpy.runtime import libc
from nomadpy.runtime.clock import SystemClock
from tests.support.agent import container_tasks, exec_tasks, plain_tasks
from tests.support.agent.container_tasks import log_text, make_driver, make_task

pytestmark = pytest.mark.real_time


def directory(path: Path, text: str) -> Path:
    path.mkdir(parents=True, exist_ok=True)
    (path / "file").write_text(text)
    return path


def swap_before(monkeypatch, owner, method: str, source: Path, other: Path) -> None:
    """Do what a hostile task would, at the worst moment."""
    original = getattr(owner, method)

    async def swapped(*arguments):
        source.rename(source.with_name("moved"))
        source.symlink_to(other)
        return await original(*arguments)

    monkeypatch.setattr(owner, method, swapped)


def mounted_below(path: Path) -> list[str]:
    return [point for point in mounts.mount_points() if point.startswith(f"{path}/")]


@pytest.mark.parametrize(
    "option",
    [
        {"volumes": ["../alloc/data:/data"]},
        {"mount": [{"type": "bind", "source": "../alloc/data", "target": "/data"}]},
    ],
)
async def test_docker_mounts_the_directory_that_was_checked(
    docker_host, tmp_path, monkeypatch, option
):
    root, driver = tmp_path / "allocation", make_driver(docker_host)
    task = make_task(root, "cat /data/file", more=option)
    source, other = directory(root / "alloc/data", "own"), directory(tmp_path / "host", "host")
    swap_before(monkeypatch, driver._engine, "start", source, other)
    await exec_tasks.run(driver, task)
    await driver.close()
    assert log_text(root) == "own"
    assert mounted_below(tmp_path) == []


@pytest.mark.parametrize("kind", ["docker", "exec"])
async def test_a_volume_inside_another_volume_cannot_be_swapped(
    docker_host, tmp_path, monkeypatch, kind
):
    outer, other = tmp_path / "outer", directory(tmp_path / "host", "host")
    inner = directory(outer / "inner", "own")
    volumes = [TaskVolume(name="inner", path=str(inner), target="/data", enclosing=str(outer))]
    root = exec_tasks.open_to_all(tmp_path) / "allocation"
    if kind == "docker":
        driver, tasks, output = make_driver(docker_host), container_tasks, log_text
        swap_before(monkeypatch, driver._engine, "start", inner, other)
    else:
        driver, tasks, output = exec_tasks.make_driver(), exec_tasks, plain_tasks.log_text
        swap_before(monkeypatch, driver, "_launch", inner, other)
    task = tasks.make_task(root, "cat /data/file", volumes=volumes)
    await exec_tasks.run(driver, task)
    assert output(root) == "own"
    with pytest.raises(DriverError, match="a symlink points outside the writable host volume"):
        await driver.start(task)
    await driver.close()


async def test_a_container_that_mounts_a_task_directory_cannot_swap_local_or_secrets(
    docker_host, tmp_path
):
    script = "cd /task; mv local a; rmdir secrets; mv other b; echo hi > local/file; ls"
    task = make_task(tmp_path, script, more={"volumes": [".:/task"]})
    (tmp_path / "web/other").mkdir()
    driver = make_driver(docker_host)
    await exec_tasks.run(driver, task)
    await driver.close()
    assert log_text(tmp_path).split() == ["b", "local", "secrets"]
    assert (tmp_path / "web/local/file").read_text() == "hi\n"


async def test_pins_outlive_the_agent_and_the_next_one_removes_them(docker_host, tmp_path):
    task = make_task(tmp_path, "exec sleep 60", more={"volumes": ["local/new:/data"]})
    first, second = make_driver(docker_host), make_driver(docker_host)
    started = await first.start(task)
    await first.close()
    assert mounted_below(tmp_path)
    await second.recover(started.handle, task)
    await second.stop(task.id, signal="SIGKILL", timeout_s=10)
    await second.destroy(task.id)
    await second.close()
    assert mounted_below(tmp_path) == []


async def test_removing_an_allocation_never_deletes_or_unmounts_through_a_pin(tmp_path):
    volume, directories = tmp_path / "volume", HostDirectories(tmp_path / "allocs")
    volume.mkdir()
    libc.mount("tmpfs", str(volume), "tmpfs")
    try:
        # Shared, as systemd makes every mount.
        libc.mount("none", str(volume), flags=0x100000)
        (volume / "disk").mkdir()
        libc.mount("tmpfs", str(volume / "disk"), "tmpfs")
        directory(volume / "disk", "data")
        directory(volume / "secret", "secret")
        stage = MountStage((await directories.build("a", "web", "")).task)
        stage.pin(str(volume))
        assert not Path(stage.pin(str(volume), hide=["secret"]), "secret/file").exists()
        assert (volume / "secret/file").exists()
        await directories.remove("a")
        assert (volume / "disk/file").read_text() == "data"
        assert mounted_below(tmp_path / "allocs") == []
    finally:
        mounts.unmount_binds(str(volume))


async def test_docker_hides_the_agents_files_in_a_host_directory(docker_host, tmp_path):
    host = directory(tmp_path / "host", "public")
    config, key = directory(host / "config", "token"), directory(host / "tls", "key") / "file"
    driver = DockerDriver(
        SystemClock(),
        DockerPolicy(endpoint=docker_host, volumes=VolumesPolicy(enabled=True)),
        private=PrivatePaths(homes=(str(config),), secrets=(str(key),)),
    )
    root, script = tmp_path / "allocation", "cat /host/file /host/*/file"
    task = make_task(root, script, more={"volumes": [f"{host}:/host"]})
    await driver.start(task)
    assert not [point for point in mounted_below(root) if not point.endswith(".mounts")]
    await driver.wait(task.id)
    await driver.destroy(task.id)
    await driver.close()
    assert log_text(root) == "public"
