"""CPU weights, reserved cores and memory statistics, read from the kernel's files for real tasks of every driver."""

import os
from pathlib import Path

import msgspec
import pytest

from nomadpy.agent.drivers.docker import host, stats
from nomadpy.agent.drivers.isolation import cgroups
from nomadpy.agent.drivers.isolation.cpu_control import CpuControl, weight_of
from nomadpy.agent.drivers.registry import build
from nomadpy.agent.drivers.supervised import notes_of
from nomadpy.models.jobs.resources import (
    AllocatedCpuResources,
    AllocatedMemoryResources,
    AllocatedTaskResources,
)
from nomadpy.runtime.clock import SystemClock
from tests.support.agent import container_tasks, plain_tasks

pytestmark = pytest.mark.real_time


def make_task(root, name, shares, cores=None):
    resources = AllocatedTaskResources(
        cpu=AllocatedCpuResources(cpu_shares=shares, reserved_cores=cores),
        memory=AllocatedMemoryResources(memory_mb=32),
    )
    if name == "docker":
        return container_tasks.make_task(root / name, "exec sleep 600", resources=resources)
    task = plain_tasks.make_task(root / name, "exec sleep 600", resources=resources)
    alloc_id = f"{task.alloc_id}-{name}"
    return msgspec.structs.replace(task, alloc_id=alloc_id, id=f"{alloc_id}/web")


def pid_of(task):
    return notes_of(task).read().pid


def weight_file(task):
    for directory in cgroups.folders_of(cgroups.detect(), pid_of(task), "nomad.slice/"):
        for name in ("cpu.weight", "cpu.shares"):
            if Path(directory, name).exists():
                return Path(directory, name)
    raise AssertionError(f"{task.id} has no CPU cgroup below nomad.slice")


async def test_tasks_of_all_drivers_are_weighted_siblings_and_avoid_reserved_cores(
    tmp_path, docker_host
):
    all_cores = os.sched_getaffinity(0)
    assert len(all_cores) > 1, "this test needs two CPUs"
    core = max(all_cores)
    plugins = {"raw_exec": {"enabled": True}, "docker": {"endpoint": docker_host}}
    drivers = build(plugins, SystemClock())
    shares = {"raw_exec": 100, "exec": 400, "docker": 800}
    tasks = {name: make_task(tmp_path, name, cpu) for name, cpu in shares.items()}
    holder = make_task(tmp_path, "holder", 1000, [core])
    started = []
    try:
        for name, task in (*tasks.items(), ("raw_exec", holder)):
            await drivers[name].start(task)
            started.append((drivers[name], task))
        files = [weight_file(task) for task in tasks.values()]
        assert len({file.parent.parent for file in files}) == 1
        weights = [int(file.read_text()) for file in files]
        assert [weight / weights[0] for weight in weights] == pytest.approx([1, 4, 8], rel=0.05)
        assert os.sched_getaffinity(pid_of(holder)) == {core}
        for name, task in tasks.items():
            assert os.sched_getaffinity(pid_of(task)) == all_cores - {core}, name
            memory = (await drivers[name].stats(task.id)).memory_stats
            assert memory.max_usage >= memory.usage > 0, name
        await started.pop()[0].destroy(holder.id)
        for name, task in tasks.items():
            assert os.sched_getaffinity(pid_of(task)) == all_cores, name
    finally:
        for driver, task in started:
            await driver.destroy(task.id)
        await drivers.close()


def v2_cgroup(parent, name, cpus):
    (parent / "cpuset.cpus.effective").write_text("0-3\n")
    directory = parent / name
    directory.mkdir()
    for file, text in (("cpuset.cpus.effective", cpus), ("cpuset.cpus", ""), ("cpu.weight", "1")):
        (directory / file).write_text(text)
    return directory


async def test_a_recovered_task_stays_off_a_core_whose_owner_is_not_recovered_yet(tmp_path):
    directory, control = v2_cgroup(tmp_path, "task", "0-2"), CpuControl()
    await control.add(make_task(tmp_path, "exec", 400), [str(directory)])
    assert (directory / "cpuset.cpus").read_text() == ""
    assert (directory / "cpu.weight").read_text() == "16\n"
    await control.refresh()
    assert (directory / "cpuset.cpus").read_text() == "0-3\n"


async def test_a_container_cannot_pin_itself_to_a_reserved_core(tmp_path):
    directory, control = v2_cgroup(tmp_path, "task", "2-3"), CpuControl()
    await control.add(make_task(tmp_path, "holder", 1000, [3]), [])
    await control.add(make_task(tmp_path, "docker", 100), [str(directory)], pinned=[2, 3])
    assert (directory / "cpuset.cpus").read_text() == "2\n"


def test_weights_stay_within_the_kernels_range():
    assert [weight_of(shares) for shares in (1, 2, 262_144, 10**7)] == [1, 1, 10_000, 10_000]


@pytest.mark.parametrize(
    ("info", "parent"),
    [
        ({"CgroupDriver": "systemd"}, "nomad.slice"),
        ({"CgroupDriver": "cgroupfs"}, "/nomad.slice"),
        ({"CgroupDriver": "none"}, ""),
        ({"CgroupDriver": "systemd", "SecurityOptions": ["name=rootless"]}, ""),
    ],
)
def test_the_parent_is_written_as_the_daemons_cgroup_driver_expects(
    tmp_path, monkeypatch, info, parent
):
    monkeypatch.setattr(cgroups, "RUNTIME_UNITS", str(tmp_path))
    assert host.cgroup_parent({"CgroupDriver": "systemd"}, "nomad.slice") == ""
    (tmp_path / "nomad.slice").touch()
    assert host.cgroup_parent(info, "nomad.slice") == parent


def test_max_usage_is_the_peak_when_docker_omits_it():
    meter = stats.Meter(SystemClock(), 1000)
    samples = ((50, 0), (20, 0), (20, 70))
    readings = [meter.read({"memory_stats": {"usage": usage}}, peak) for usage, peak in samples]
    assert [reading.memory_stats.max_usage for reading in readings] == [50, 50, 70]


@pytest.mark.parametrize("in_kernel_log", [True, False])
async def test_exit_code_137_is_an_oom_kill_only_if_the_kernel_logged_one(
    tmp_path, monkeypatch, docker_host, in_kernel_log
):
    driver, task = container_tasks.make_driver(docker_host), make_task(tmp_path, "docker", 100)
    container = (await driver.start(task)).handle.state["container_id"]
    scope = f"/nomad.slice/docker-{container if in_kernel_log else 'f' * 64}.scope"
    (tmp_path / "kmsg").write_text(
        "6,702,91235,-;oom-kill:constraint=CONSTRAINT_MEMCG,nodemask=(null),mems_allowed=0,"
        f"oom_memcg={scope},task_memcg={scope},task=busybox,pid=1893,uid=0\n"
    )
    monkeypatch.setattr(host, "KERNEL_LOG", str(tmp_path / "kmsg"))
    os.kill(pid_of(task), 9)
    result = await driver.wait(task.id)
    await driver.destroy(task.id)
    await driver.close()
    assert (result.exit_code, result.oom_killed) == (137, in_kernel_log)
