"""A restart keeps what a Compose service wrote outside its mounts, as `docker restart` does."""

import subprocess
from pathlib import Path

import pytest
from msgspec.structs import replace

from nomadpy.agent.drivers.base import DriverError, TaskHandle, TaskNotFoundError
from nomadpy.agent.drivers.docker.engine import DockerEngine
from nomadpy.agent.drivers.docker.files import kept_containers
from nomadpy.agent.drivers.docker.policy import AllowedModes, VolumesPolicy
from tests.support.agent.container_tasks import log_text, make_driver, make_task
from tests.support.docker_daemon import IMAGE

pytestmark = pytest.mark.real_time

APPEND = "printf + >> /orders; echo $(cat /orders) ${SECRET-unset}"


@pytest.fixture
def docker_host(private_docker):
    """Other workers would change the inventory of a shared daemon."""
    return private_docker.endpoint


@pytest.fixture
def driver(docker_host):
    return make_driver(
        docker_host, volumes=VolumesPolicy(enabled=True), allowed_modes=AllowedModes(network=["*"])
    )


async def inventory(docker_host):
    engine = DockerEngine(docker_host)
    containers, images = await engine.containers(), await engine.images()
    volumes = {volume["Name"] for volume in await engine.volumes()}
    await engine.close()
    return {row["Id"] for row in (*containers, *images)} | volumes


async def run(driver, task, attempt, **changes):
    """Run one attempt to its end, and return its container."""
    started = await driver.start(replace(task, attempt=attempt, **changes))
    assert (await driver.wait(task.id)).successful
    await driver.shelve_task(task.id, task.paths)
    return started.handle.state["container_id"]


async def test_a_restart_uses_the_same_container_and_repeats_no_log_line(driver, tmp_path):
    task = make_task(tmp_path, APPEND, keeps_files=True)
    assert len({await run(driver, task, attempt) for attempt in (1, 2, 3)}) == 1
    assert log_text(tmp_path) == "+ unset\n++ unset\n+++ unset\n"
    await driver.discard_files(task.id, task.paths)
    await driver.close()


@pytest.mark.parametrize("max_layers", [kept_containers.MAX_LAYERS, 2])
async def test_a_changed_container_has_the_files_and_leaves_nothing_behind(
    driver, docker_host, tmp_path, monkeypatch, max_layers
):
    monkeypatch.setattr(kept_containers, "MAX_LAYERS", max_layers)
    before = await inventory(docker_host)
    script = (
        f"{APPEND}; printf - >> /anonymous/f; cat /anonymous/f; rm /bin/ls 2>/dev/null; echo $?"
    )
    mounts = [{"type": "volume", "target": "/anonymous"}]
    task = make_task(tmp_path, script, keeps_files=True, more={"mounts": mounts})
    for attempt, env in enumerate(({"SECRET": "a"}, {"SECRET": "b"}, {}, {"SECRET": "c"}), 1):
        await run(driver, task, attempt, env=env)
    expected = "+ a\n-0\n++ b\n--1\n+++ unset\n---1\n++++ c\n----1\n"
    assert log_text(tmp_path) == expected
    await driver.discard_files(task.id, task.paths)
    await driver.close()
    assert await inventory(docker_host) == before


async def test_the_files_survive_a_start_that_fails(driver, tmp_path):
    task = make_task(tmp_path, APPEND, keeps_files=True)
    await run(driver, task, 1)
    missing_network = {"image": IMAGE, "command": "true", "network_mode": "container:missing"}
    for attempt, changes in ((2, {"user": "missing"}), (3, {"config": missing_network})):
        with pytest.raises(DriverError):
            await driver.start(replace(task, attempt=attempt, **changes))
        await driver.shelve_task(task.id, task.paths)
    await run(driver, task, 4)
    assert log_text(tmp_path) == "+ unset\n++ unset\n"
    await driver.discard_files(task.id, task.paths)
    await driver.close()


async def test_the_previous_exit_is_not_taken_for_that_of_an_interrupted_start(driver, tmp_path):
    task = make_task(tmp_path, APPEND, keeps_files=True)
    await run(driver, task, 1)
    with pytest.raises(TaskNotFoundError, match="was not restarted"):
        await driver.recover(TaskHandle(driver="docker", task_id=task.id), replace(task, attempt=2))
    await run(driver, task, 3)
    assert log_text(tmp_path) == "+ unset\n++ unset\n"
    await driver.discard_files(task.id, task.paths)
    await driver.close()


async def test_a_container_from_before_the_upgrade_keeps_its_files(driver, docker_host, tmp_path):
    before, task = await inventory(docker_host), make_task(tmp_path, APPEND)
    await run(driver, task, 1)
    await run(driver, task, 2, keeps_files=True)
    assert log_text(tmp_path) == "+ unset\n++ unset\n"
    await driver.end_strays(task.alloc_id, str(tmp_path))
    await driver.close()
    assert await inventory(docker_host) == before


async def test_the_same_container_joins_the_new_network_namespace_of_a_reboot(driver, tmp_path):
    namespace = Path(tmp_path, "netns")
    namespace.touch()
    script = "printf + >> /orders; echo $(cat /orders) $(readlink /proc/self/ns/net)"
    task = make_task(tmp_path, script, keeps_files=True, network_namespace=str(namespace))
    containers, expected = set(), ""
    for attempt in (1, 2):
        subprocess.run(["unshare", f"--net={namespace}", "true"], check=True)
        try:
            expected += f"{'+' * attempt} net:[{namespace.stat().st_ino}]\n"
            containers.add(await run(driver, task, attempt))
        finally:
            subprocess.run(["umount", str(namespace)], check=True)
    assert (len(containers), log_text(tmp_path)) == (1, expected)
    await driver.discard_files(task.id, task.paths)
    await driver.close()


async def test_an_image_with_exposed_ports_keeps_its_files_in_another_containers_network(
    driver, docker_host, tmp_path
):
    def docker(*words):
        command = ["docker", "-H", docker_host, *words]
        return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()

    owner = docker("run", "-d", "--network=none", IMAGE, "sleep", "300")
    docker("commit", "-c", "EXPOSE 80", owner, "exposed:local")
    config = {"image": "exposed:local", "network_mode": f"container:{owner}"}
    task = make_task(tmp_path, APPEND, keeps_files=True, more=config)
    for attempt, secret in enumerate("ab", 1):
        await run(driver, task, attempt, env={"SECRET": secret})
    assert log_text(tmp_path) == "+ a\n++ b\n"
    await driver.discard_files(task.id, task.paths)
    await driver.close()
    docker("rm", "-f", owner)
    docker("rmi", "exposed:local")
