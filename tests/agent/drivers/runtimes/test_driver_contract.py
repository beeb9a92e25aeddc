"""What every isolating driver must do, checked against its real runtime."""

import asyncio
import contextlib
import functools
import os
import tempfile
from pathlib import Path

import pytest

from nomadpy.agent.alloc_dir.task_dir import HostDirectories
from nomadpy.agent.drivers.base import ExecInput, TaskConfig, TaskHandle, TaskNotFoundError
from nomadpy.agent.drivers.registry import build
from nomadpy.agent.drivers.supervisor.process import cgroup_pids
from nomadpy.agent.network import namespaces
from nomadpy.agent.volumes.capture import freezer
from nomadpy.models.jobs.resources import (
    AllocatedCpuResources,
    AllocatedMemoryResources,
    AllocatedTaskResources,
)
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SystemEntropy
from tests.agent.volumes.test_freezer import freezing
from tests.support.agent import guests
from tests.support.agent.exec_tasks import open_to_all
from tests.support.docker_daemon import IMAGE
from tests.support.podman_service import podman, rootless_podman
from tests.support.waiting import until

__all__ = ["podman", "rootless_podman"]
pytestmark = pytest.mark.real_time

SCRIPT = "trap 'echo bye; exit 0' TERM INT; echo up; while :; do sleep 0.1; done"
FAST_DRIVERS = ["java", "podman", "qemu"]
ALL = [
    pytest.param(name, marks=pytest.mark.long)
    for name in ("docker", "exec", *FAST_DRIVERS, "rootless")
]


class Subject:
    """A task that prints `up`, and `bye` at a graceful stop. Each `driver()` stands for a new agent process."""

    def __init__(self, kind, request, tmp_path):
        self.kind, self.name = kind, "podman" if kind == "rootless" else kind
        self.plugins, self.drivers, self.files = {}, [], {}
        self.config = {"image": IMAGE, "command": "sh", "args": ["-c", SCRIPT]}
        base = open_to_all(tmp_path)
        if kind == "docker":
            self.plugins["docker"] = {"endpoint": request.getfixturevalue("docker_host")}
        elif self.name == "podman":
            service = request.getfixturevalue("podman" if kind == "podman" else "rootless_podman")
            self.plugins["podman"] = {"socket_path": service.endpoint}
            base = Path(tempfile.mkdtemp(dir=service.shared))
            if kind == "rootless":
                # slirp4netns needs /dev/net/tun, which sandboxed hosts keep to root.
                self.config["network_mode"] = "host"
        elif kind == "exec":
            del self.config["image"]
        elif kind == "java":
            self.files["guest.jar"] = request.getfixturevalue("jar")
            self.config = {"jar_path": "local/guest.jar", "jvm_options": guests.SMALL_JVM}
        else:
            self.files["disk.img"] = guests.write_disk(tmp_path / "disk.img")
            self.config = {"image_path": "local/disk.img", "graceful_shutdown": True}
        self.directories = HostDirectories(base)
        self.alloc_id = SystemEntropy().uuid()

    def driver(self):
        self.drivers.append(build(self.plugins, SystemClock(), core_mhz=2000))
        return self.drivers[-1][self.name]

    async def task(self, **changes):
        user = "" if "image" in self.config else "nobody"
        paths = self.paths = await self.directories.build(self.alloc_id, "web", user)
        for name, source in self.files.items():
            Path(paths.local, name).write_bytes(source.read_bytes())
            Path(paths.local, name).chmod(0o666)
        Path(paths.secrets, "key").write_text("secret\n")
        return TaskConfig(
            id=f"{self.alloc_id}/web",
            alloc_id=self.alloc_id,
            task="web",
            namespace="default",
            job_id="j",
            group="g",
            config=self.config,
            env={"GREETING": "hi"},
            paths=paths,
            resources=AllocatedTaskResources(
                cpu=AllocatedCpuResources(cpu_shares=1000),
                memory=AllocatedMemoryResources(memory_mb=128),
            ),
            **changes,
        )

    def log(self):
        return "".join(
            f.read_text(errors="replace") for f in Path(self.paths.logs).glob("*.stdout.*")
        )

    async def start(self, driver, task):
        started = await driver.start(task)
        await until(lambda: "up\n" in self.log())
        return started

    async def aclose(self):
        await self.driver().end_strays(self.alloc_id, self.directories.root(self.alloc_id))
        for drivers in self.drivers:
            await drivers.close()
        await self.directories.remove(self.alloc_id)


@pytest.fixture(scope="module")
def jar(tmp_path_factory):
    return guests.build_jar(tmp_path_factory.mktemp("jar"))


@pytest.fixture
def subject(request, tmp_path, kind):
    return Subject(kind, request, tmp_path)


def closing(test):
    """Clean up in the test's own event loop."""

    @functools.wraps(test)
    async def run(subject, **fixtures):
        async with contextlib.aclosing(subject):
            await test(subject, **fixtures)

    return run


async def run_in(driver, task, script, *, tty=False):
    async def inputs():
        yield ExecInput(data=b"typed\n")
        await asyncio.Event().wait()

    command = ["sh", "-c", script]
    events = [event async for event in driver.exec(task.id, command, tty=tty, inputs=inputs())]
    return b"".join(event.data for event in events).decode(), events[-1].exit_code


@pytest.mark.parametrize(
    "kind", [*FAST_DRIVERS, *(param for param in ALL if param.values[0] not in FAST_DRIVERS)]
)
@closing
async def test_a_task_outlives_its_agent_and_stops_gracefully_under_the_next(subject):
    first, task = subject.driver(), await subject.task()
    assert (await first.fingerprint()).healthy
    started = await subject.start(first, task)
    await first.close()
    driver = subject.driver()
    await driver.fingerprint()
    await driver.recover(started.handle, task)
    script = "read line; echo $line $GREETING; cat /secrets/key; exit 9"
    assert await run_in(driver, task, script) == ("typed hi\nsecret\n", 9)
    if subject.kind != "rootless":
        assert (await driver.stats(task.id)).memory_stats.usage > 10_000
    await driver.stop(task.id, signal="", timeout_s=30)
    result = await driver.wait(task.id)
    # A JVM reports the signal that started its shutdown.
    assert (result.exit_code, result.error) == (130 if subject.kind == "java" else 0, "")
    assert (subject.log().count("up\n"), subject.log().count("bye\n")) == (1, 1)
    await driver.destroy(task.id)
    with pytest.raises(TaskNotFoundError):
        await driver.recover(started.handle, task)


@pytest.mark.parametrize("kind", ALL)
@closing
async def test_a_task_whose_start_was_not_recorded_is_found_and_can_be_killed(subject):
    task = await subject.task()
    await subject.start(subject.driver(), task)
    driver = subject.driver()
    await driver.recover(TaskHandle(driver=subject.name, task_id=task.id), task)
    await driver.signal(task.id, "SIGKILL")
    assert (await driver.wait(task.id)).signal == 9
    await driver.destroy(task.id)


@pytest.mark.parametrize("kind", ALL)
@closing
async def test_the_task_of_a_forgotten_allocation_is_stopped(subject):
    await subject.start(subject.driver(), await subject.task())
    driver, root = subject.driver(), subject.directories.root(subject.alloc_id)
    assert await driver.end_strays(subject.alloc_id, root) == 1
    assert await driver.end_strays(subject.alloc_id, root) == 0


@pytest.mark.parametrize("kind", ALL)
@closing
async def test_a_command_runs_on_a_terminal_and_sees_none_of_the_hosts_other_files(subject):
    driver, task = subject.driver(), await subject.task()
    await subject.start(driver, task)
    script = f"read line; test -t 0 && test ! -e {task.paths.alloc} && echo got $line"
    output, code = await run_in(driver, task, script, tty=True)
    assert ("got typed" in output, code) == (True, 0)


@pytest.mark.parametrize("kind", ALL[:-1])
@closing
async def test_a_task_joins_its_groups_network(subject, tmp_path):
    namespace = str(tmp_path / "netns")
    await asyncio.to_thread(namespaces.create, namespace)
    try:
        driver = subject.driver()
        task = await subject.task(network_namespace=namespace, hostname="inside")
        await subject.start(driver, task)
        output, _ = await run_in(
            driver, task, "read line; ls -l /proc/1/ns/net; cat /proc/sys/kernel/hostname"
        )
        assert output.endswith(f"net:[{os.stat(namespace).st_ino}]\ninside\n")
    finally:
        await asyncio.to_thread(namespaces.remove, namespace)


@pytest.mark.parametrize("kind", ALL)
@closing
async def test_a_task_can_be_frozen_for_a_capture_and_then_runs_on(subject):
    driver, task = subject.driver(), await subject.task()
    await subject.start(driver, task)
    control = freezer.control_of(driver.cgroups_of(task.id))
    # A rootless container has a cgroup of its own only if systemd delegates one.
    if control or subject.kind != "rootless":
        with freezing(control, Path(subject.paths.local)) as (process, _):
            assert process.stdout.readline() == "frozen\n"
            assert cgroup_pids([str(Path(control).parent)])
            await driver.stats(task.id)
            assert process.communicate()[0].startswith("complete")
    await driver.stop(task.id, signal="", timeout_s=30)
    await until(lambda: "bye" in subject.log())
