"""The exec driver on a real runtime: operator settings and unsupported hosts."""

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from nomadpy.agent.drivers.base import DriverError, ExecInput, TaskConfig, TaskMount
from nomadpy.agent.drivers.isolation import cgroups, container_spec
from nomadpy.agent.drivers.isolation.capabilities import DEFAULT_CAPS, grant
from nomadpy.agent.drivers.isolation.seccomp import profile
from nomadpy.models.jobs.resources import (
    AllocatedCpuResources,
    AllocatedMemoryResources,
    AllocatedTaskResources,
)
from tests.support.agent.exec_tasks import make_driver, make_task, open_to_all, run
from tests.support.agent.plain_tasks import ALLOC, log_text
from tests.support.waiting import until

MIB = 1 << 20


def read_limit(task: TaskConfig, *names: str) -> str:
    return limit_file(task, *names).read_text().strip()


def assert_reserved(task: TaskConfig, root: Path, size: int) -> None:
    """Check the runtime's request, and that setting the limit again changes nothing: new kernels ignore cgroup v1's
    soft limit.
    """
    (bundle,) = root.rglob("config.json")
    assert json.loads(bundle.read_text())["linux"]["resources"]["memory"]["reservation"] == size
    file = limit_file(task, "memory.soft_limit_in_bytes", "memory.low")
    actual = file.read_text()
    file.write_text(str(size))
    assert actual == file.read_text()


def limit_file(task: TaskConfig, *names: str) -> Path:
    """Return a file in the task's cgroup, by its v1 or v2 name."""
    scope = f"nomad.slice/{task.alloc_id}.{task.task}.{task.attempt}.scope"
    for directory in cgroups.container_folders(cgroups.detect(), scope):
        for name in names:
            if os.path.exists(f"{directory}/{name}"):
                return Path(directory, name)
    raise AssertionError(f"{names} in no group of {scope}")


@pytest.mark.real_time
async def test_oversubscribed_memory_and_reserved_cores_are_limits(tmp_path: Path) -> None:
    driver = make_driver()
    resources = AllocatedTaskResources(
        cpu=AllocatedCpuResources(cpu_shares=500, reserved_cores=[0]),
        memory=AllocatedMemoryResources(memory_mb=32, memory_max_mb=64),
    )
    task = make_task(open_to_all(tmp_path), "exec sleep 60", resources=resources)
    await driver.start(task)
    assert read_limit(task, "memory.limit_in_bytes", "memory.max") == str(64 * MIB)
    assert_reserved(task, tmp_path, 32 * MIB)
    assert read_limit(task, "cpuset.cpus") == "0"
    await driver.stop(task.id, signal="", timeout_s=5)
    await driver.destroy(task.id)


@pytest.mark.real_time
async def test_the_operator_chooses_what_is_in_the_root(tmp_path: Path) -> None:
    """The directory resembles an unpacked image with one static binary."""
    image = open_to_all(tmp_path) / "image"
    (image / "bin").mkdir(parents=True)
    busybox = shutil.which("busybox")
    assert busybox is not None, "needs the Debian package busybox-static"
    shutil.copy(busybox, image / "bin/sh")
    (image / "motto").write_text("from the image\n")
    task = make_task(tmp_path, "read x < /motto; echo $x; test ! -e /usr")
    assert await run(make_driver(chroot={str(image): "/"}), task) == 0
    assert log_text(tmp_path) == "from the image\n"


@pytest.mark.real_time
async def test_without_pivot_root_a_task_runs_too(tmp_path: Path) -> None:
    task = make_task(open_to_all(tmp_path), "echo in")
    assert await run(make_driver({"no_pivot_root": True}), task) == 0
    assert log_text(tmp_path) == "in\n"


@pytest.mark.real_time
async def test_network_files_override_the_hosts(tmp_path: Path) -> None:
    (open_to_all(tmp_path) / "hosts").write_text("127.0.0.1 mine\n")
    mounts = [
        TaskMount(host_path=str(tmp_path / "hosts"), task_path="/etc/hosts"),
        TaskMount(host_path=str(tmp_path / "hosts"), task_path="/etc/no-such-file"),
    ]
    task = make_task(tmp_path, "cat /etc/hosts; hostname", mounts=mounts, hostname="inside")
    assert await run(make_driver(), task) == 0
    assert log_text(tmp_path) == "127.0.0.1 mine\ninside\n"


@pytest.mark.real_time
async def test_a_downloaded_program_becomes_executable_and_is_found_by_name(
    tmp_path: Path,
) -> None:
    config = {"command": "mine", "args": ["x"]}
    task = make_task(open_to_all(tmp_path), "", config=config)
    program = Path(task.paths.local, "mine")
    program.write_text('#!/bin/sh\necho "$0 $1"\n')
    outside = tmp_path / "outside"
    outside.write_text("")
    Path(task.paths.local, "link").symlink_to(outside)
    assert await run(make_driver(), task) == 0
    assert log_text(tmp_path) == "/local/mine x\n"
    linked = make_task(tmp_path, "", config={"command": "/local/link"}, attempt=1)
    with pytest.raises(DriverError, match="link"):
        await make_driver().start(linked)
    # A task's symlink cannot reach a host file.
    assert outside.stat().st_mode & 0o111 == 0


@pytest.mark.real_time
async def test_denied_users_are_rejected(tmp_path: Path) -> None:
    driver = make_driver({"denied_host_uids": "0-10"})
    with pytest.raises(DriverError, match="user id 0 is denied"):
        await driver.start(make_task(tmp_path, "true", user="root"))
    with pytest.raises(DriverError, match="unknown user"):
        await driver.start(make_task(tmp_path, "true", user="no-such-user"))


@pytest.mark.real_time
async def test_a_missing_or_broken_runtime_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    crun = tmp_path / "crun"
    crun.write_text("#!/bin/sh\necho cgroups in hybrid mode not supported >&2; exit 1\n")
    crun.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    driver = make_driver()
    fingerprint = await driver.fingerprint()
    assert not fingerprint.detected
    assert "runc is not installed" in fingerprint.description
    assert "crun cannot run a container: cgroups in hybrid mode" in fingerprint.description
    with pytest.raises(DriverError, match="exec is not available on this node: runc is not"):
        await driver.start(make_task(tmp_path, "true"))
    # A runtime installed later is detected without an agent restart.
    monkeypatch.undo()
    assert (await driver.fingerprint()).healthy


@pytest.mark.real_time
async def test_two_attempts_leave_no_state_behind(tmp_path: Path) -> None:
    driver = make_driver()
    for attempt in (1, 2):
        task = make_task(open_to_all(tmp_path), "exit 3", attempt=attempt)
        assert await run(driver, task) == 3
    client = driver._client(task)
    supervisor = (await client.request("ping"))["pid"]
    assert [p.name for p in (tmp_path / f"{ALLOC}/.nomadpy").glob("web*")] == []
    os.kill(supervisor, 15)
    await until(lambda: not (tmp_path / f"{ALLOC}/.nomadpy/supervisor.sock").exists(), "it left")


# -- decisions -----------------------------------------------------------------------------------


def test_job_capabilities_are_limited_by_the_operator() -> None:
    assert grant(DEFAULT_CAPS, [], []).kept == sorted(DEFAULT_CAPS)
    assert grant(DEFAULT_CAPS, ["CAP_CHOWN"], ["all"]).kept == ["chown"]
    assert "net_admin" in grant(["all"], ["all"], ["chown"]).kept
    assert "chown" not in grant(["all"], ["all"], ["chown"]).kept
    assert grant(["chown"], [], []).kept == ["chown"]
    with pytest.raises(ValueError, match="cap_add: net_admin, sys_time not allowed"):
        grant(DEFAULT_CAPS, ["sys_time", "net_admin"], [])
    with pytest.raises(ValueError, match="cap_add: all not allowed"):
        grant(DEFAULT_CAPS, ["all"], [])
    with pytest.raises(ValueError, match="unknown capability 'fly'"):
        grant(DEFAULT_CAPS, ["fly"], [])


def test_capabilities_unlock_their_system_calls() -> None:
    def blocked_syscalls(*capabilities: str) -> set[str]:
        return {name for rule in profile(capabilities)["syscalls"] for name in rule["names"]}

    assert {"mount", "unshare", "clone3", "keyctl", "init_module"} <= blocked_syscalls()
    assert {"read", "ptrace", "execve"}.isdisjoint(blocked_syscalls())
    assert {"mount", "clone", "clone3"}.isdisjoint(blocked_syscalls("sys_admin"))
    assert "keyctl" in blocked_syscalls("sys_admin")


def test_all_config_errors_are_reported() -> None:
    driver = make_driver()
    assert driver.validate({"command": "/bin/true", "args": ["1"]}) == []
    assert driver.validate({"args": []}) == ["command is required"]
    assert driver.validate({"command": "x", "image": "y"}) == ["unknown key 'image'"]
    errors = driver.validate(
        {"command": "", "work_dir": "local", "pid_mode": "all", "pids_limit": 99999}
    )
    assert errors == [
        "command must not be empty",
        "work_dir must be an absolute path, not 'local'",
        "pids_limit must be between 1 and 4096, not 99999",
        'pid_mode must be "private" or "host", not \'all\'',
    ]
    with pytest.raises(ValueError, match="default_ipc_mode must be"):
        make_driver({"default_ipc_mode": "some"})


def test_directories_that_the_host_lacks_are_left_out_of_the_root(tmp_path: Path) -> None:
    (tmp_path / "a").mkdir()
    binds = container_spec.chroot_binds(
        {f"{tmp_path}/a": "/x/y", f"{tmp_path}/b": "/b", "/etc": "/etc"}
    )
    assert [(bind.target, bind.read_only) for bind in binds] == [("/etc", True), ("/x/y", True)]


@pytest.mark.real_time
async def test_a_program_that_waits_for_a_blocked_signal_gets_it(tmp_path: Path) -> None:
    """Databases and init programs take signals that way, without a handler."""
    program = "import signal as s; s.pthread_sigmask(s.SIG_BLOCK, [15]); print(1); s.sigwait([15])"
    driver = make_driver()
    task = make_task(open_to_all(tmp_path), f"exec /usr/bin/python3 -Suc '{program}'")
    await driver.start(task)
    await until(lambda: log_text(tmp_path), "its start")
    await driver.stop(task.id, signal="SIGTERM", timeout_s=30)
    result = await driver.wait(task.id)
    await driver.destroy(task.id)
    assert result.successful


@pytest.mark.real_time
@pytest.mark.parametrize("read_only", [False, True])
async def test_a_read_only_mount_covers_the_mounts_below_it(
    tmp_path: Path, disk: Path, read_only: bool
) -> None:
    mount = TaskMount(host_path=str(disk.parent), task_path="/data", read_only=read_only)
    await run(make_driver(), make_task(tmp_path, "touch /data/disk/new 2>&1", mounts=[mount]))
    assert (disk / "new").exists() != read_only
    assert ("Read-only" in log_text(tmp_path)) == read_only


@pytest.fixture
def disk(tmp_path: Path):
    """A file system of its own inside a volume."""
    path = open_to_all(tmp_path) / "volume/disk"
    path.mkdir(parents=True)
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", path], check=True)
    yield path
    subprocess.run(["umount", "-l", path], check=True)


@pytest.mark.real_time
async def test_tasks_and_sessions_do_not_inherit_the_agents_oom_score(tmp_path: Path) -> None:
    """Under `OOMScoreAdjust=-1000`, the kernel could not kill a task at its memory limit."""
    driver, runtime = make_driver(), open_to_all(tmp_path) / "runtime"
    await driver.fingerprint()
    # The fork server outlives tests, so a wrapper sets the score that the runtime would inherit.
    runtime.write_text(f'#!/bin/sh\nexec choom -n 500 -- {driver._runtime} "$@"\n')
    runtime.chmod(0o755)
    driver._runtime = str(runtime)
    assert await run(driver, make_task(tmp_path, "cat /proc/self/oom_score_adj")) == 0
    assert log_text(tmp_path) == "0\n"

    async def no_input():
        yield ExecInput(closed=True)

    task = make_task(tmp_path, "echo ready; sleep 60")
    await driver.start(task)
    await until(lambda: "ready" in log_text(tmp_path))
    command = ["/bin/cat", "/proc/self/oom_score_adj"]
    session = driver.exec(task.id, command, tty=False, inputs=no_input())
    output = b"".join([event.data async for event in session])
    await driver.stop(task.id, signal="SIGKILL", timeout_s=5)
    await driver.destroy(task.id)
    assert output == b"0\n"
