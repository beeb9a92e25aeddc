"""Real containers on a real daemon. To simulate an agent crash, the driver runs in a subprocess that gets SIGKILL."""

import asyncio
import os
import subprocess
import sys
import urllib.request
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest

from nomadpy.agent.drivers.base import (
    DriverError,
    ExecInput,
    ExecOutput,
    TaskHandle,
    TaskNotFoundError,
    TaskVolume,
)
from nomadpy.agent.drivers.docker.container_config.labels import container_name
from nomadpy.agent.drivers.docker.driver import DockerDriver
from nomadpy.agent.drivers.docker.engine import EngineError
from nomadpy.agent.drivers.docker.join import helper_name
from nomadpy.agent.drivers.docker.policy import DockerPolicy, VolumesPolicy
from nomadpy.agent.network import namespaces
from nomadpy.models.jobs.resources import PortMapping
from nomadpy.runtime.clock import SystemClock
from tests.support.agent.container_tasks import log_text, make_driver, make_task
from tests.support.docker_daemon import IMAGE, PrivateDocker
from tests.support.waiting import until

pytestmark = [pytest.mark.real_time, pytest.mark.needs_root]


async def test_a_container_runs_with_its_directories_environment_and_labels(
    docker_host: str, tmp_path: Path
) -> None:
    driver = make_driver(docker_host)
    script = "echo $NOMAD_TASK_DIR $GREETING; echo oops >&2; echo made > /local/made; ls /secrets /alloc; exit 6"
    task = make_task(tmp_path, script)
    started = await driver.start(task)
    facts = await driver._engine.inspect(started.handle.state["container_id"])
    assert facts["Name"] == f"/web-{task.alloc_id}"
    assert facts["Config"]["Labels"]["com.hashicorp.nomad.alloc_id"] == task.alloc_id
    result = await driver.wait(task.id)
    assert (result.exit_code, result.error) == (6, "")
    assert log_text(tmp_path).splitlines()[0] == "/local hi"
    assert "logs" in log_text(tmp_path)
    assert log_text(tmp_path, "stderr") == "oops\n"
    assert (tmp_path / "web/local/made").read_text() == "made\n"
    await driver.destroy(task.id)
    with pytest.raises(TaskNotFoundError):
        await driver.recover(started.handle, task)
    await driver.close()


async def test_a_containers_layer_and_anonymous_volumes_are_measured(docker_host, tmp_path):
    driver = make_driver(docker_host, volumes=VolumesPolicy(enabled=True))
    script = "for d in / /anonymous /local; do dd if=/dev/zero of=$d/file bs=1M count=2; done"
    task = make_task(tmp_path, script)
    task.config["mount"] = [{"type": "volume", "target": "/anonymous"}]
    await driver.fingerprint()
    await driver.start(task)
    try:
        await driver.wait(task.id)
        assert driver.storage_root() == (await driver._engine.info())["DockerRootDir"]
        assert await driver.stored_bytes(task.id) >> 20 == 4
    finally:
        await driver.destroy(task.id)
        await driver.close()


async def test_the_pause_container_is_removed_with_a_recovered_task(
    docker_host: str, tmp_path: Path
) -> None:
    namespace = str(tmp_path / "netns")
    await asyncio.to_thread(namespaces.create, namespace)
    try:
        driver, later = make_driver(docker_host), make_driver(docker_host)
        task = make_task(tmp_path, "sleep 300", network_namespace=namespace)
        started = await driver.start(task)
        holder = helper_name(task)
        assert (await driver._engine.inspect(holder))["State"]["Running"]
        # A task is recovered before its allocation's network.
        await later.recover(started.handle, msgspec.structs.replace(task, network_namespace=""))
        await later.stop(task.id, signal="SIGKILL", timeout_s=5)
        await later.destroy(task.id)
        with pytest.raises(EngineError, match="No such container"):
            await driver._engine.inspect(holder)
        # If the agent crashes while removing a task, the next agent removes the pause container.
        await driver._engine.remove((await driver.start(task)).handle.state["container_id"])
        await make_driver(docker_host).destroy(task.id)
        with pytest.raises(EngineError, match="No such container"):
            await driver._engine.inspect(holder)
        await driver.close()
        await later.close()
    finally:
        await asyncio.to_thread(namespaces.remove, namespace)


async def test_containers_of_a_forgotten_allocation_are_removed_and_others_stay(
    docker_host: str, tmp_path: Path
) -> None:
    driver = make_driver(docker_host)
    task = make_task(tmp_path, "sleep 300")
    started = await driver.start(task)
    other = make_driver(docker_host)
    assert await other.end_strays("another", str(tmp_path)) == 0
    await driver._engine.inspect(started.handle.state["container_id"])
    assert await other.end_strays(task.alloc_id, str(tmp_path)) == 1
    with pytest.raises(TaskNotFoundError):
        await other.recover(started.handle, task)
    assert await other.end_strays(task.alloc_id, str(tmp_path)) == 0
    absent = make_driver(f"unix://{tmp_path}/nothing-here")
    assert await absent.end_strays(task.alloc_id, str(tmp_path)) == 0
    for open_driver in (driver, other, absent):
        await open_driver.close()


async def test_the_daemon_is_fingerprinted_or_undetected_if_absent(docker_host: str) -> None:
    driver = make_driver(docker_host, allow_privileged=True)
    fingerprint = await driver.fingerprint()
    assert fingerprint.healthy
    assert fingerprint.attributes["driver.docker.os_type"] == "linux"
    assert "runc" in fingerprint.attributes["driver.docker.runtimes"]
    assert fingerprint.attributes["driver.docker.privileged.enabled"] == "true"
    assert "driver.docker.volumes.enabled" not in fingerprint.attributes
    await driver.close()
    absent = make_driver("unix:///nonexistent/docker.sock")
    assert (await absent.fingerprint()).detected is False
    await absent.close()


async def test_stop_signals_then_kills(docker_host: str, tmp_path: Path) -> None:
    driver = make_driver(docker_host)
    graceful = make_task(
        tmp_path, "trap 'echo bye; exit 3' INT; echo up; while :; do sleep 0.1; done"
    )
    await driver.start(graceful)
    await until(lambda: "up" in log_text(tmp_path))
    await driver.stop(graceful.id, signal="SIGINT", timeout_s=10)
    assert (await driver.wait(graceful.id)).exit_code == 3
    assert "bye" in log_text(tmp_path)
    await driver.stop(graceful.id, signal="SIGINT", timeout_s=10)
    await driver.destroy(graceful.id)
    ignores_signal = make_task(
        tmp_path, "trap '' INT; echo deaf; while :; do sleep 0.1; done", attempt=1
    )
    await driver.start(ignores_signal)
    await until(lambda: "deaf" in log_text(tmp_path))
    with pytest.raises(DriverError, match=r"[Ii]nvalid signal"):
        await driver.signal(ignores_signal.id, "SIGNONSENSE")
    await driver.stop(ignores_signal.id, signal="SIGINT", timeout_s=0.3)
    result = await driver.wait(ignores_signal.id)
    assert (result.exit_code, result.signal) == (137, 9)
    await driver.destroy(ignores_signal.id)
    await driver.close()


async def test_a_container_over_its_memory_is_reported_as_out_of_memory(
    docker_host: str, tmp_path: Path
) -> None:
    driver = make_driver(docker_host)
    task = make_task(tmp_path, "exec dd if=/dev/zero of=/dev/null bs=200M count=1")
    await driver.start(task)
    result = await driver.wait(task.id)
    assert result.oom_killed
    assert not result.successful
    await driver.destroy(task.id)
    await driver.close()


async def test_a_missing_image_error_has_the_name_and_reason(
    docker_host: str, tmp_path: Path
) -> None:
    driver = make_driver(docker_host, image_pull_timeout="20s")
    config = {"image": "127.0.0.1:1/no/such:tag", "command": "true"}
    with pytest.raises(
        DriverError, match=r"Failed to pull `127.0.0.1:1/no/such:tag`: .*refused"
    ) as e:
        await driver.start(make_task(tmp_path, "", config=config))
    assert e.value.recoverable
    await driver.close()


async def test_a_start_that_fails_leaves_no_container(docker_host: str, tmp_path: Path) -> None:
    driver = make_driver(docker_host)
    task = make_task(tmp_path, "", config={"image": IMAGE, "command": "no-such-program"})
    with pytest.raises(DriverError, match="no-such-program"):
        await driver.start(task)
    with pytest.raises(TaskNotFoundError):
        await driver.recover(TaskHandle(driver="docker", task_id=task.id), task)
    await driver.close()


async def test_a_container_left_by_an_unfinished_start_is_found_and_replaced(
    docker_host: str, tmp_path: Path
) -> None:
    first = make_driver(docker_host)
    task = make_task(tmp_path, "sleep 300")
    original = await first.start(task)
    await first.close()
    second = make_driver(docker_host)
    await second.recover(TaskHandle(driver="docker", task_id=task.id), task)
    replacement = await second.start(task)
    assert original.handle.state["container_id"] != replacement.handle.state["container_id"]
    await second.stop(task.id, signal="SIGKILL", timeout_s=5)
    await second.destroy(task.id)
    await second.close()


async def test_a_container_that_was_created_but_never_started_is_not_recovered(
    docker_host, tmp_path
):
    first = make_driver(docker_host)
    task = make_task(tmp_path, "exit 6")
    # An agent that is killed between creating and starting the container leaves this behind.
    await first._engine.create(container_name(task), first._spec(task, IMAGE, "").body)
    await first.close()
    second = make_driver(docker_host)
    with pytest.raises(TaskNotFoundError, match="never started"):
        await second.recover(TaskHandle(driver="docker", task_id=task.id), task)
    with pytest.raises(EngineError, match="No such container"):
        await second._engine.inspect(container_name(task))
    await second.start(task)
    assert (await second.wait(task.id)).exit_code == 6
    await second.destroy(task.id)
    await second.close()


async def test_a_published_port_is_reachable_and_the_network_is_reported(
    private_docker: PrivateDocker, tmp_path: Path
) -> None:
    if not private_docker.has_bridge:
        pytest.fail("this host's docker can have no bridge")
    driver = make_driver(private_docker.endpoint)
    task = make_task(
        tmp_path,
        "echo hello > /tmp/index.html; exec httpd -f -p 8080 -h /tmp",
        ports=[PortMapping(label="http", value=28471, to=8080, host_ip="127.0.0.1")],
        more={"ports": ["http"]},
    )
    started = await driver.start(task)
    assert started.network is not None
    assert started.network.ports == {"http": 8080}
    text = ""
    async with asyncio.timeout(10):
        while not text:
            try:
                text = await asyncio.to_thread(
                    lambda: urllib.request.urlopen("http://127.0.0.1:28471/").read().decode()
                )
            except OSError:
                await asyncio.sleep(0.1)
    assert text == "hello\n"
    await driver.stop(task.id, signal="SIGKILL", timeout_s=5)
    await driver.destroy(task.id)
    await driver.close()


async def test_stats_report_cpu_and_memory(docker_host: str, tmp_path: Path) -> None:
    driver = make_driver(docker_host)
    task = make_task(tmp_path, "while :; do :; done")
    await driver.start(task)
    await driver.stats(task.id)
    await asyncio.sleep(0.5)
    usage = await driver.stats(task.id)
    assert usage.cpu_stats is not None
    assert usage.cpu_stats.percent > 10
    assert usage.memory_stats is not None
    assert usage.memory_stats.usage > 10_000
    await driver.stop(task.id, signal="SIGKILL", timeout_s=5)
    await driver.destroy(task.id)
    await driver.close()


async def events(*items: ExecInput) -> AsyncIterator[ExecInput]:
    for item in items:
        yield item
    await asyncio.Event().wait()


async def collect(stream: AsyncIterator[ExecOutput]) -> tuple[bytes, bytes, int]:
    out, err, code = b"", b"", -1
    async for event in stream:
        if event.channel == "stdout":
            out += event.data
        elif event.channel == "stderr":
            err += event.data
        else:
            code = event.exit_code
    return out, err, code


async def test_exec_runs_inside_on_pipes_and_on_a_terminal(
    docker_host: str, tmp_path: Path
) -> None:
    driver = make_driver(docker_host)
    task = make_task(tmp_path, "sleep 300")
    await driver.start(task)
    piped = driver.exec(
        task.id,
        ["sh", "-c", "cat; echo $GREETING >&2; exit 9"],
        tty=False,
        inputs=events(ExecInput(data=b"hello\n"), ExecInput(closed=True)),
    )
    assert await collect(piped) == (b"hello\n", b"hi\n", 9)
    typed = driver.exec(
        task.id,
        ["sh", "-c", "read line; stty size; echo got $line; exit 4"],
        tty=True,
        inputs=events(ExecInput(height=33, width=77), ExecInput(data=b"word\n")),
    )
    out, _, code = await collect(typed)
    assert b"33 77" in out
    assert b"got word" in out
    assert code == 4
    await driver.stop(task.id, signal="SIGKILL", timeout_s=5)
    await driver.destroy(task.id)
    await driver.close()


_AGENT = """
import asyncio, sys, msgspec
from pathlib import Path
from tests.support.agent.container_tasks import make_driver, make_task
async def main():
    task = make_task(Path({root!r}), {script!r})
    started = await make_driver({endpoint!r}).start(task)
    print(msgspec.json.encode(started.handle).decode(), flush=True)
    await asyncio.sleep(600)
asyncio.run(main())
"""


async def agent_killed_after(root: Path, endpoint: str, script: str, lines: int) -> TaskHandle:
    """Start the task in an agent process, kill it when the log has `lines` lines."""
    tests_dir = Path(__file__).parents[1]
    source = _AGENT.format(
        tests=str(tests_dir.parent.parent),
        agent=str(tests_dir.parent),
        root=str(root),
        script=script,
        endpoint=endpoint,
    )
    with subprocess.Popen([sys.executable, "-c", source], stdout=subprocess.PIPE) as agent:
        assert agent.stdout is not None
        line = await asyncio.to_thread(agent.stdout.readline)
        try:
            await until(lambda: log_text(root).count("\n") >= lines)
        finally:
            agent.kill()
    return msgspec.json.decode(line, type=TaskHandle)


async def test_a_container_survives_an_agent_crash_with_exact_logs(
    docker_host: str, tmp_path: Path
) -> None:
    script = "i=0; while [ $i -lt 3000 ]; do echo line $i; [ $((i%3)) = 0 ] && echo err $i >&2; i=$((i+1)); [ $((i%10)) = 0 ] && sleep 0.01; done; exit 5"
    handle = await agent_killed_after(tmp_path, docker_host, script, 300)
    await asyncio.sleep(0.2)
    driver = make_driver(docker_host)
    task = make_task(tmp_path, script)
    await driver.recover(handle, task)
    facts = await driver._engine.inspect(handle.state["container_id"])
    assert facts["State"]["Running"]
    await asyncio.sleep(0.3)
    # The second agent stops gracefully, and a third sees the task finish.
    await driver.close()
    driver = make_driver(docker_host)
    await driver.recover(handle, task)
    assert (await driver.wait(task.id)).exit_code == 5
    assert log_text(tmp_path) == "".join(f"line {i}\n" for i in range(3000))
    assert log_text(tmp_path, "stderr") == "".join(f"err {i}\n" for i in range(0, 3000, 3))
    await driver.destroy(task.id)
    await driver.close()


async def test_an_exit_while_no_agent_ran_is_reported_with_its_log(
    docker_host: str, tmp_path: Path
) -> None:
    script = "echo one; sleep 0.5; echo two; exit 42"
    handle = await agent_killed_after(tmp_path, docker_host, script, 1)
    await asyncio.sleep(1)
    driver = make_driver(docker_host)
    task = make_task(tmp_path, script)
    await driver.recover(handle, task)
    assert (await driver.wait(task.id)).exit_code == 42
    assert log_text(tmp_path) == "one\ntwo\n"
    await driver.destroy(task.id)
    await driver.close()


async def test_a_later_attempt_appends_to_the_log(docker_host: str, tmp_path: Path) -> None:
    driver = make_driver(docker_host)
    for attempt in range(3):
        task = make_task(tmp_path, f"echo attempt {attempt}", attempt=attempt)
        await driver.start(task)
        await driver.wait(task.id)
        await driver.destroy(task.id)
    assert log_text(tmp_path) == "attempt 0\nattempt 1\nattempt 2\n"
    await driver.close()


async def test_wait_survives_a_daemon_restart(
    private_docker: PrivateDocker, tmp_path: Path
) -> None:
    driver = make_driver(private_docker.endpoint)
    script = "i=0; while [ $i -lt 60 ]; do echo $i; i=$((i+1)); sleep 0.1; done; exit 7"
    task = make_task(tmp_path, script)
    await driver.start(task)
    waiting = asyncio.ensure_future(driver.wait(task.id))
    await until(lambda: log_text(tmp_path).count("\n") >= 5)
    private_docker.kill()
    assert not (await driver.fingerprint()).healthy
    await asyncio.sleep(0.5)
    assert not waiting.done()
    await asyncio.to_thread(private_docker.start)
    assert (await waiting).exit_code == 7
    assert log_text(tmp_path) == "".join(f"{i}\n" for i in range(60))
    await driver.destroy(task.id)
    await driver.close()


async def test_a_container_removed_behind_our_back_is_an_error(
    docker_host: str, tmp_path: Path
) -> None:
    driver = make_driver(docker_host)
    task = make_task(tmp_path, "sleep 300")
    started = await driver.start(task)
    waiting = asyncio.ensure_future(driver.wait(task.id))
    await asyncio.sleep(0.2)
    await driver._engine.remove(started.handle.state["container_id"])
    result = await waiting
    assert not result.successful
    await driver.destroy(task.id)
    await driver.close()


async def test_a_task_whose_local_directory_is_a_symlink_to_the_host_is_not_started(
    docker_host: str, tmp_path: Path
) -> None:
    driver = make_driver(docker_host)
    task = make_task(tmp_path, "true")
    (tmp_path / "web/local").rmdir()
    (tmp_path / "web/local").symlink_to("/etc")
    with pytest.raises(DriverError, match="web/local was replaced by a symlink"):
        await driver.start(task)
    await driver.close()


async def test_host_paths_need_volumes_and_a_symbolic_link_does_not_help(
    docker_host: str, tmp_path: Path
) -> None:
    driver = make_driver(docker_host)
    link = make_task(tmp_path, "ls /x", more={"volumes": ["local/link:/x"]})
    (tmp_path / "web/local/link").symlink_to("/etc")
    with pytest.raises(DriverError, match="volumes are not enabled"):
        await driver.start(link)
    with pytest.raises(DriverError, match="volumes are not enabled"):
        await driver.start(make_task(tmp_path, "", more={"volumes": ["/etc:/x"]}))
    await driver.close()
    restricted = make_driver(docker_host)
    (tmp_path / "web/local/data").mkdir()
    (tmp_path / "web/local/data/f").write_text("x")
    task = make_task(tmp_path, "ls /x", more={"volumes": ["local/data:/x:ro"]})
    await restricted.start(task)
    assert (await restricted.wait(task.id)).successful
    assert log_text(tmp_path) == "f\n"
    await restricted.destroy(task.id)
    await restricted.close()


async def test_an_empty_volume_gets_the_images_files_and_a_used_one_keeps_its_own(
    docker_host: str, tmp_path: Path
) -> None:
    volume = tmp_path / "volume"
    volume.mkdir()
    driver = make_driver(docker_host)
    task = make_task(
        tmp_path, "true", volumes=[TaskVolume(name="v", path=str(volume), target="/etc")]
    )
    task = msgspec.structs.replace(task, config={**task.config, "seed_volumes": ["/etc"]})
    for first_line in ("root:x:0:0::/:/bin/sh", "root:x:0:0:changed:/:"):
        await driver.start(task)
        await driver.wait(task.id)
        await driver.destroy(task.id)
        assert (volume / "passwd").read_text().splitlines()[0] == first_line
        (volume / "passwd").write_text("root:x:0:0:changed:/:\n")
    await driver.close()


async def test_an_interrupted_seeding_is_repeated_unless_that_would_delete_data(
    docker_host: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    volume = tmp_path / "volume"
    volume.mkdir()
    policy = DockerPolicy(endpoint=docker_host)
    driver = DockerDriver(SystemClock(), policy, state_dir=str(tmp_path / "state"))
    task = make_task(
        tmp_path, "true", volumes=[TaskVolume(name="v", path=str(volume), target="/etc")]
    )
    task = msgspec.structs.replace(task, config={**task.config, "seed_volumes": ["/etc"]})
    with monkeypatch.context() as patch:
        patch.setattr("nomadpy.runtime.libc.syncfs", lambda _: os.close(-1))
        with pytest.raises(DriverError, match="cannot seed"):
            await driver.start(task)
    for name in ("passwd", "mine"):
        (volume / name).write_text("data")
        with pytest.raises(DriverError, match="was interrupted"):
            await driver.start(task)
        assert (volume / name).read_text() == "data"
        (volume / name).unlink()
    (volume / "passwd").write_text("root:\0\0")
    await driver.start(task)
    await driver.wait(task.id)
    await driver.destroy(task.id)
    await driver.close()
    assert (volume / "passwd").read_text().startswith("root:x:0:0::/:/bin/sh")
    assert not list(tmp_path.glob("state/seed*"))


async def test_any_user_can_bind_port_80_in_a_groups_network(
    docker_host: str, tmp_path: Path
) -> None:
    namespace = str(tmp_path / "netns")
    await asyncio.to_thread(namespaces.create, namespace)
    try:
        driver = make_driver(docker_host)
        task = make_task(tmp_path, "httpd -p 80", network_namespace=namespace, user="1000")
        await driver.start(task)
        result = await driver.wait(task.id)
        await driver.destroy(task.id)
        await driver.close()
        assert result.exit_code == 0, log_text(tmp_path, "stderr")
    finally:
        await asyncio.to_thread(namespaces.remove, namespace)
