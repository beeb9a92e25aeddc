"""Work that the host interrupts is reported as interrupted, and finished work is not. Real processes and containers."""

import asyncio
import json
import os
import signal
import sys

import pytest

from nomadpy.agent.drivers import shutdown
from nomadpy.agent.drivers.docker import host
from nomadpy.agent.drivers.docker.engine import DockerEngine, EngineUnreachableError
from nomadpy.agent.drivers.exec import ExecDriver, ExecPolicy
from nomadpy.agent.drivers.supervised import notes_of
from nomadpy.runtime.clock import SystemClock
from tests.support.agent import container_tasks, plain_tasks
from tests.support.waiting import until

pytestmark = pytest.mark.real_time

WORK = "trap 'echo term; exit 0' TERM; echo up; while :; do sleep 0.05; done"


class Node:
    """One driver's tasks below an alloc_dir; each `driver()` stands for a new agent process."""

    def __init__(self, name, alloc_dir, endpoint):
        self.name, self.alloc_dir, self._endpoint = name, alloc_dir, endpoint
        self._tasks = container_tasks if name == "docker" else plain_tasks
        self._root = alloc_dir / "a1" if name == "docker" else alloc_dir

    def driver(self):
        if self.name == "exec":
            return ExecDriver(SystemClock(), ExecPolicy())
        return self._tasks.make_driver(*([self._endpoint] if self.name == "docker" else []))

    def log(self):
        return self._tasks.log_text(self._root)

    async def start_and_leave(self, script, **changes):
        self.task, driver = self._tasks.make_task(self._root, script, **changes), self.driver()
        self.handle = (await driver.start(self.task)).handle
        await until(lambda: "up" in self.log(), "the task runs")
        await driver.close()

    async def shut_down(self):
        """As systemd runs it."""
        command = (sys.executable, "-I", "-S", shutdown.__file__)
        child = await asyncio.create_subprocess_exec(*command, cwd=self.alloc_dir)
        assert await child.wait() == 0

    async def recovered_result(self):
        driver = self.driver()
        await driver.recover(self.handle, self.task)
        result = await driver.wait(self.task.id)
        await driver.destroy(self.task.id)
        await driver.close()
        assert not notes_of(self.task).was_interrupted()
        return result


@pytest.fixture(params=["raw_exec", "exec", "docker"])
def node(request, tmp_path):
    endpoint = request.getfixturevalue("docker_host") if request.param == "docker" else ""
    return Node(request.param, tmp_path, endpoint)


async def test_a_task_that_exits_0_at_shutdown_was_interrupted(node):
    await node.start_and_leave(WORK)
    await node.shut_down()
    result = await node.recovered_result()
    assert (result.exit_code, result.interrupted, result.successful) == (0, True, False)
    assert node.log() == "up\nterm\n"


async def test_a_task_that_finished_before_the_shutdown_succeeded(node):
    await node.start_and_leave("echo up; sleep 0.3")
    await until(lambda: not shutdown.running_tasks(str(node.alloc_dir)), "it has finished")
    await node.shut_down()
    result = await node.recovered_result()
    assert (result.interrupted, result.successful) == (False, True)


async def test_shutdown_sends_the_kill_signal_and_kills_after_the_kill_timeout(tmp_path):
    node = Node("raw_exec", tmp_path, "")
    script = "trap 'echo usr1' USR1; echo up; while :; do sleep 0.05; done"
    await node.start_and_leave(script, kill_signal="SIGUSR1", kill_timeout_s=1.0)
    await node.shut_down()
    result = await node.recovered_result()
    assert (result.signal, result.interrupted) == (signal.SIGKILL, True)
    assert node.log() == "up\nusr1\n"


@pytest.mark.parametrize("name", ["raw_exec", "exec"])
async def test_a_task_is_interrupted_when_init_signals_every_process(tmp_path, name):
    node = Node(name, tmp_path, "")
    await node.start_and_leave(WORK)
    supervisor = (await node.driver()._client(node.task).request("ping"))["pid"]
    for pid in (supervisor, node.handle.state["pid"]):
        os.kill(pid, signal.SIGTERM)
    result = await node.recovered_result()
    assert (result.exit_code, result.interrupted) == (0, True)


async def without_live_restore(_engine):
    return {"LiveRestoreEnabled": False}


def install_journal(tmp_path, monkeypatch, stopping_s, stopped_s):
    """A journalctl that has one stop of Docker, with the message IDs of systemd's catalog."""
    entries = (
        ("de5b426a63be47a7b6ac3eaac82e2f6f", stopping_s),
        ("9d1aaa27d60140bd96365438aad20286", stopped_s),
    )
    lines = [
        json.dumps({"MESSAGE_ID": message, "__REALTIME_TIMESTAMP": str(int(at_s * 1e6))})
        for message, at_s in entries
    ]
    program = tmp_path / "bin/journalctl"
    program.parent.mkdir()
    program.write_text("#!/bin/sh\ncat <<'END'\n" + "\n".join(lines) + "\nEND\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{program.parent}:{os.environ['PATH']}")


async def test_only_an_exit_during_dockers_shutdown_counts_as_caused_by_it(tmp_path, monkeypatch):
    install_journal(tmp_path, monkeypatch, 1000, 1010)
    results = [await host.daemon_was_stopping(at_s * 10**9) for at_s in (998, 1001, 1009, 1011)]
    assert results == [False, True, True, False]


async def test_a_docker_restart_that_no_agent_saw_interrupted_the_container(
    tmp_path, monkeypatch, docker_host
):
    node = Node("docker", tmp_path, docker_host)
    await node.start_and_leave(WORK)
    now_s = SystemClock().now_ns() / 1e9
    install_journal(tmp_path, monkeypatch, now_s, now_s + 100)
    monkeypatch.setattr(DockerEngine, "info", without_live_restore)
    # Sent behind the daemon's back, so that it has no event, like one that has restarted.
    os.kill(notes_of(node.task).read().pid, signal.SIGTERM)
    result = await node.recovered_result()
    assert (result.exit_code, result.interrupted) == (0, True)


@pytest.mark.parametrize("failure", [ConnectionResetError, TimeoutError])
async def test_a_dropped_or_slow_docker_request_does_not_rerun_finished_work(
    tmp_path, monkeypatch, docker_host, failure
):
    wait, calls = DockerEngine.wait, []

    async def failing_once(engine, container):
        calls.append(container)
        if len(calls) == 1 and failure is ConnectionResetError:
            raise EngineUnreachableError("reset") from failure()
        (tmp_path / "a1/web/local/go").touch()
        code = await wait(engine, container)
        if len(calls) == 1:
            raise EngineUnreachableError("timed out") from failure()
        return code

    node = Node("docker", tmp_path, docker_host)
    await node.start_and_leave("echo up; until [ -e /local/go ]; do sleep 0.05; done")
    monkeypatch.setattr(DockerEngine, "info", without_live_restore)
    monkeypatch.setattr(DockerEngine, "wait", failing_once)
    result = await node.recovered_result()
    assert (result.successful, result.interrupted, len(calls)) == (True, False, 2)


@pytest.mark.parametrize(
    ("code", "rebooted", "interrupted"), [(255, True, True), (255, False, False), (0, True, False)]
)
async def test_a_power_cut_is_recognized_without_the_unsynced_note(
    tmp_path, docker_host, code, rebooted, interrupted
):
    node = Node("docker", tmp_path, docker_host)
    await node.start_and_leave(f"echo up; exit {code}")
    notes_of(node.task).remove()
    if rebooted:
        node.handle.state["boot_id"] = "an earlier boot"
    assert (await node.recovered_result()).interrupted == interrupted
