"""Orphaned container cleanup on a real daemon."""

import asyncio
import shutil
import subprocess
from pathlib import Path

import pytest

from nomadpy.agent.drivers.docker.driver import DockerDriver
from nomadpy.agent.drivers.docker.policy import DanglingPolicy, DockerPolicy, GCPolicy
from nomadpy.agent.runner.task_removal import remove_task
from nomadpy.runtime.clock import SystemClock
from tests.support.agent.container_tasks import make_driver, make_task

pytestmark = pytest.mark.real_time


@pytest.mark.parametrize("dry_run", [False, True])
async def test_containers_without_an_allocation_directory_are_removed(
    docker_host: str, tmp_path: Path, dry_run: bool
) -> None:
    first = make_driver(docker_host)
    directories = {name: tmp_path / name for name in ("mine/lost", "mine/kept", "other/lost")}
    containers = {}
    for name, directory in directories.items():
        handle = (await first.start(make_task(directory, "sleep 300"))).handle
        containers[name] = handle.state["container_id"]
    for name in ("mine/lost", "other/lost"):
        shutil.rmtree(directories[name])
    await first.close()
    policy = DanglingPolicy(period="1s", creation_grace="0s", dry_run=dry_run)
    driver = DockerDriver(
        SystemClock(),
        DockerPolicy(endpoint=docker_host, gc=GCPolicy(dangling_containers=policy)),
        alloc_dir=str(tmp_path / "mine"),
    )

    async def remaining() -> set[str]:
        running = await driver._engine.containers_with("com.hashicorp.nomad.alloc_id")
        ids = {container["Id"] for container in running}
        return {name for name, container in containers.items() if container in ids}

    await driver._dangling.collect()
    assert await remaining() == set(directories) - ({"mine/lost"} if not dry_run else set())
    for container in containers.values():
        await driver._engine.remove(container)
    await driver.close()


async def test_a_task_restarts_although_docker_cannot_delete_its_last_container(
    docker_host, tmp_path
):
    driver, task = make_driver(docker_host), make_task(tmp_path, "sleep 300")
    engine = driver._engine
    first = (await driver.start(task)).handle.state["container_id"]
    await driver.stop(task.id, signal="SIGKILL", timeout_s=5)
    undeletable = Path(
        (await engine.inspect(first))["GraphDriver"]["Data"]["UpperDir"], "undeletable"
    )
    undeletable.mkdir()
    await asyncio.to_thread(subprocess.check_call, ["chattr", "+i", undeletable])
    try:
        assert await remove_task(driver, task.id, task.paths) == ""
        assert (await engine.inspect(first))["State"]["Dead"]
        second = (await driver.start(task)).handle.state["container_id"]
        assert (await engine.inspect(second))["State"]["Running"]
        await engine.remove(first)
    finally:
        await asyncio.to_thread(subprocess.check_call, ["chattr", "-i", undeletable])
        await engine.remove(first)
        await driver.destroy(task.id)
        await driver.close()


async def test_orphans_are_found_when_the_data_directory_is_a_symbolic_link(
    docker_host: str, tmp_path: Path
) -> None:
    # The agent gives tasks resolved paths, and the driver the configured one.
    lost = tmp_path / "disk/lost"
    (tmp_path / "link").symlink_to("disk")
    policy = GCPolicy(dangling_containers=DanglingPolicy(creation_grace="0s"))
    driver = DockerDriver(
        SystemClock(),
        DockerPolicy(endpoint=docker_host, gc=policy, disable_log_collection=True),
        alloc_dir=str(tmp_path / "link"),
    )
    task = make_task(lost, "sleep 300")
    container = (await driver.start(task)).handle.state["container_id"]
    shutil.rmtree(lost)
    await driver._dangling.collect()
    running = await driver._engine.containers_with("com.hashicorp.nomad.alloc_id")
    await driver.destroy(task.id)
    await driver.close()
    assert container not in {entry["Id"] for entry in running}
