"""Container bugs reported against other orchestrators, on a real daemon: exit codes, memory, final output and ports."""

import asyncio
import os
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.docker import host
from nomadpy.agent.drivers.docker.container_config.labels import container_name
from nomadpy.agent.drivers.docker.engine import EngineError
from nomadpy.agent.drivers.docker.join import helper_name
from nomadpy.models.jobs.resources import PortMapping
from tests.support.agent.container_tasks import log_text, make_driver, make_task
from tests.support.docker_daemon import IMAGE, PrivateDocker, import_image
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


async def test_final_output_without_a_newline_is_logged(docker_host: str, tmp_path: Path) -> None:
    driver = make_driver(docker_host)
    task = make_task(tmp_path, "echo hello; printf world; printf why >&2; exit 3")
    await driver.start(task)
    assert (await driver.wait(task.id)).exit_code == 3
    assert log_text(tmp_path) == "hello\nworld"
    assert log_text(tmp_path, "stderr") == "why"
    await driver.destroy(task.id)
    await driver.close()


async def test_output_is_logged_if_all_of_it_comes_at_exit(docker_host, tmp_path):
    driver = make_driver(docker_host)
    # Docker stores an unterminated line only at exit, which races with the end of the log stream.
    for attempt in range(5):
        root = tmp_path / str(attempt)
        task = make_task(root, "sleep 0.1; printf result")
        await driver.start(task)
        await driver.wait(task.id)
        await driver.destroy(task.id)
        assert log_text(root) == "result"
    await driver.close()


async def test_a_container_killed_by_a_signal_is_not_out_of_memory(
    docker_host: str, tmp_path: Path
) -> None:
    driver = make_driver(docker_host)
    task = make_task(tmp_path, "trap '' TERM; echo up; while :; do sleep 1; done")
    await driver.start(task)
    await until(lambda: "up" in log_text(tmp_path))
    await driver.stop(task.id, signal="SIGTERM", timeout_s=0.3)
    result = await driver.wait(task.id)
    assert (result.exit_code, result.signal, result.oom_killed) == (137, 9, False)
    await driver.destroy(task.id)
    await driver.close()


async def test_an_oom_killed_child_is_reported_but_the_task_succeeds(
    docker_host: str, tmp_path: Path
) -> None:
    driver = make_driver(docker_host)
    task = make_task(tmp_path, "dd if=/dev/zero of=/dev/null bs=200M count=1; exit 0")
    await driver.start(task)
    result = await driver.wait(task.id)
    assert result.successful
    assert not result.oom_killed
    assert result.child_oom_killed
    assert "memory" in result.limits_met
    await driver.destroy(task.id)
    await driver.close()


@pytest.mark.parametrize("cgroup", ["/nomad/{}", "/nomad.slice/docker-{}.scope"])
async def test_the_kernel_log_reveals_a_killed_child_that_the_daemon_missed(
    docker_host, tmp_path, monkeypatch, cgroup
):
    driver = make_driver(docker_host)
    task = make_task(tmp_path, "exit 0", has_result=True)
    path = cgroup.format((await driver.start(task)).handle.state["container_id"])
    (tmp_path / "kmsg").write_text(
        f"6,702,9,-;oom-kill:oom_memcg={path},task_memcg={path},task=dd\n"
    )
    monkeypatch.setattr(host, "KERNEL_LOG", str(tmp_path / "kmsg"))
    result = await driver.wait(task.id)
    await driver.destroy(task.id)
    await driver.close()
    assert (result.successful, result.child_oom_killed) == (True, True)


async def test_each_line_is_logged_once_across_docker_rotation(
    docker_host: str, tmp_path: Path
) -> None:
    driver = make_driver(docker_host)
    line = "x" * 1000
    script = f"i=0; while [ $i -lt 30000 ]; do echo $i {line}; i=$((i+1)); done"
    task = make_task(tmp_path, script, log_max_files=100)
    await driver.start(task)
    assert (await driver.wait(task.id)).successful
    numbers = [text.split(" ", 1)[0] for text in log_text(tmp_path).splitlines()]
    assert numbers == [str(number) for number in range(30000)]
    await driver.destroy(task.id)
    await driver.close()


async def test_a_temporarily_busy_port_is_retried(
    private_docker: PrivateDocker, tmp_path: Path
) -> None:
    if not private_docker.has_bridge:
        pytest.fail("Docker has no bridge network on this host")
    driver = make_driver(private_docker.endpoint)
    with socket.create_server(("127.0.0.1", 0)) as blocker:
        port = blocker.getsockname()[1]
        ports = [PortMapping(label="http", value=port, to=80, host_ip="127.0.0.1")]
        task = make_task(tmp_path, "sleep 300", ports=ports, more={"ports": ["http"]})
        with pytest.raises(DriverError, match=str(port)) as caught:
            await driver.start(task)
        assert caught.value.recoverable
    await driver.start(task)
    await driver.stop(task.id, signal="SIGKILL", timeout_s=5)
    await driver.destroy(task.id)
    await driver.close()


@pytest.fixture
def namespace() -> Iterator[str]:
    """The path of a network namespace."""
    name = f"npd-reports-{os.getpid()}"
    subprocess.run(["ip", "netns", "add", name], check=True)
    yield f"/run/netns/{name}"
    subprocess.run(["ip", "netns", "delete", name], check=True)


async def test_a_task_survives_its_pause_container_and_can_restart(
    docker_host: str, tmp_path: Path, namespace: str
) -> None:
    driver = make_driver(docker_host)
    task = make_task(tmp_path, "echo up; sleep 300", network_namespace=namespace)
    await driver.start(task)
    await until(lambda: log_text(tmp_path) == "up\n")
    await driver._engine.remove(helper_name(task))
    assert (await driver._engine.inspect(container_name(task)))["State"]["Running"]
    await driver.stop(task.id, signal="SIGKILL", timeout_s=5)
    await driver.destroy(task.id)
    await driver.start(task)
    await until(lambda: log_text(tmp_path) == "up\nup\n")
    await driver.stop(task.id, signal="SIGKILL", timeout_s=5)
    await driver.destroy(task.id)
    with pytest.raises(EngineError, match="No such container"):
        await driver._engine.inspect(helper_name(task))
    await driver.close()


async def test_a_task_stopped_by_docker_shutdown_is_not_successful(tmp_path: Path) -> None:
    docker = PrivateDocker(live_restore=False)
    try:
        await asyncio.to_thread(docker.start)
        import_image(docker.socket)
        driver = make_driver(docker.endpoint)
        task = make_task(tmp_path, "trap 'exit 0' TERM; echo up; while :; do sleep 0.1; done")
        await driver.start(task)
        await until(lambda: "up" in log_text(tmp_path))
        waiting = asyncio.create_task(driver.wait(task.id))
        await asyncio.sleep(0.2)
        await asyncio.to_thread(docker.stop)
        await asyncio.to_thread(docker.start)
        result = await waiting
        assert result.exit_code == 0
        assert "was stopped by Docker" in result.error
        assert result.interrupted
        assert not result.successful
        await driver.destroy(task.id)
        await driver.close()
    finally:
        await asyncio.to_thread(docker.remove)


async def test_the_user_of_an_image_reads_its_secrets(docker_host: str, tmp_path: Path) -> None:
    driver = make_driver(docker_host)
    docker = ["docker", "-H", docker_host]
    image = f"with-user-{os.getpid()}"
    add_user = "echo app:x:4721:4721::/:/bin/sh > /etc/passwd"
    for words in (
        ["run", "--network=none", "--name", image, IMAGE, "sh", "-c", add_user],
        ["commit", "--change", "USER app", image, f"{image}:1"],
        ["rm", image],
    ):
        await asyncio.to_thread(subprocess.run, [*docker, *words], check=True)
    task = make_task(tmp_path, "cat /secrets/key", more={"image": f"{image}:1"})
    Path(task.paths.secrets, "key").write_text("hush")
    os.chmod(task.paths.secrets, 0o700)
    await driver.start(task)
    await driver.wait(task.id)
    await driver.destroy(task.id)
    await driver.close()
    await asyncio.to_thread(subprocess.run, [*docker, "rmi", f"{image}:1"], check=True)
    assert log_text(tmp_path) == "hush"


@pytest.mark.parametrize("ours", [False, True])
async def test_a_reload_signal_does_not_mask_an_external_stop(
    docker_host: str, tmp_path: Path, ours: bool
) -> None:
    driver = make_driver(docker_host)
    script = "trap 'echo hup' HUP; trap 'exit 0' TERM; echo up; while :; do sleep 0.1; done"
    task = make_task(tmp_path, script)
    started = await driver.start(task)
    await until(lambda: "up" in log_text(tmp_path))
    await driver.signal(task.id, "SIGHUP")
    if ours:
        await driver.signal(task.id, "term")
    else:
        await driver._engine.kill(started.handle.state["container_id"], "SIGTERM")
    result = await driver.wait(task.id)
    await driver.destroy(task.id)
    await driver.close()
    assert (result.exit_code, result.successful) == (0, ours)
