"""Real processes. To simulate an agent crash, the driver runs in a subprocess that gets SIGKILL."""

import asyncio
import gc
import os
import pwd
import shutil
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest

from nomadpy.agent.alloc_dir.printed import PrintedOutput
from nomadpy.agent.drivers import terminal
from nomadpy.agent.drivers.base import (
    DriverError,
    ExecInput,
    ExecOutput,
    TaskHandle,
    TaskNotFoundError,
)
from nomadpy.agent.drivers.isolation import cgroups
from nomadpy.agent.drivers.raw_exec import RawExecDriver, RawExecPolicy
from nomadpy.agent.drivers.supervisor import process
from nomadpy.runtime.clock import SystemClock
from tests.support.agent.plain_tasks import ALLOC, log_text, make_driver, make_task
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


async def test_a_task_runs_with_its_arguments_environment_and_directory(tmp_path: Path) -> None:
    driver = make_driver()
    task = make_task(tmp_path, 'echo "$NOMAD_TASK_NAME $PWD"; echo oops >&2; exit 7')
    started = await driver.start(task)
    assert started.handle.driver == "raw_exec"
    result = await driver.wait(task.id)
    assert (result.exit_code, result.signal, result.error) == (7, 0, "")
    assert log_text(tmp_path) == f"web {task.paths.task}\n"
    assert log_text(tmp_path, "stderr") == "oops\n"
    await driver.destroy(task.id)
    with pytest.raises(TaskNotFoundError):
        await driver.wait(task.id)


async def test_the_driver_releases_destroyed_task_state(tmp_path: Path) -> None:
    driver, task = make_driver(), make_task(tmp_path, "true")
    await driver.start(task)
    assert len(driver._clients) == 1
    await driver.destroy(task.id)

    def is_released() -> bool:
        gc.collect()
        return not driver._clients

    await until(is_released, "the client is released")


async def test_the_supervisor_is_small_and_exits_when_idle(
    tmp_path: Path,
) -> None:
    driver = make_driver()
    task = make_task(tmp_path, "sleep 60")
    await driver.start(task)
    client = driver._client(task)
    pid = (await client.request("ping"))["pid"]
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith("VmRSS"):
            assert int(line.split()[1]) < 12 * 1024, line
    await driver.stop(task.id, signal="SIGINT", timeout_s=5)
    await driver.destroy(task.id)
    os.kill(pid, signal.SIGTERM)
    await until(lambda: not process.read_stat_alive(pid), "supervisor exited")


async def test_stop_kills_a_task_that_ignores_the_signal(tmp_path: Path) -> None:
    driver = make_driver()
    graceful = make_task(
        tmp_path, "trap 'echo bye; exit 3' INT; echo up; while :; do sleep 0.05; done"
    )
    await driver.start(graceful)
    await until(lambda: "up" in log_text(tmp_path), "started")
    await driver.stop(graceful.id, signal="SIGINT", timeout_s=5)
    assert (await driver.wait(graceful.id)).exit_code == 3
    assert "bye" in log_text(tmp_path)
    stubborn = make_task(
        tmp_path, "trap '' INT; echo deaf; while :; do sleep 0.05; done", attempt=1
    )
    await driver.start(stubborn)
    await until(lambda: "deaf" in log_text(tmp_path), "started")
    await driver.stop(stubborn.id, signal="SIGINT", timeout_s=0.3)
    result = await driver.wait(stubborn.id)
    assert (result.exit_code, result.signal) == (137, 9)
    await driver.destroy(stubborn.id)


@pytest.mark.parametrize("use_cgroups", [True, False])
async def test_children_that_left_the_session_die_with_their_task(
    tmp_path: Path, use_cgroups: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not use_cgroups:
        monkeypatch.setattr("nomadpy.agent.drivers.isolation.cgroups.task_folders", lambda *_: [])
    driver = make_driver()
    task = make_task(
        tmp_path, "(setsid sh -c 'echo $$ > pid; exec sleep 300' &) ; sleep 0.3; exit 0"
    )
    await driver.start(task)
    await driver.wait(task.id)
    leftover = int((tmp_path / f"{ALLOC}/web/pid").read_text())
    await until(lambda: not process.read_stat_alive(leftover), "child died")
    await driver.destroy(task.id)


async def test_the_stop_signal_reaches_only_the_main_process(tmp_path: Path) -> None:
    driver = make_driver()
    child = "trap 'echo child' TERM; echo up; i=0; while [ $i -lt 20 ]; do sleep 0.05; i=$((i+1)); done; echo finished"
    task = make_task(tmp_path, f"trap 'echo main; wait; exit 3' TERM; ({child}) & wait")
    await driver.start(task)
    await until(lambda: "up" in log_text(tmp_path), "started")
    await driver.stop(task.id, signal="SIGTERM", timeout_s=10)
    assert (await driver.wait(task.id)).exit_code == 3
    assert log_text(tmp_path) == "up\nmain\nfinished\n"
    await driver.destroy(task.id)


async def test_a_process_in_a_nested_cgroup_dies_with_the_task(tmp_path: Path) -> None:
    if os.getuid() != 0:
        pytest.fail("needs root to create cgroups")
    hierarchies = cgroups.detect()
    # The task's first cgroup is in the hierarchy that tracks it.
    line, mount = (
        ("0::", hierarchies.unified)
        if hierarchies.unified
        else (":freezer:", hierarchies.legacy["freezer"])
    )
    script = f"""
        own={mount}$(grep '{line}' /proc/self/cgroup | cut -d: -f3)
        mkdir -p $own/inner/most
        setsid sh -c "echo 0 > $own/inner/most/cgroup.procs; echo \\$\\$ > pid; exec sleep 300" &
        echo $own > group
        while ! [ -s pid ]; do sleep 0.05; done; exit 0
    """
    driver = make_driver()
    task = make_task(tmp_path, script)
    await driver.start(task)
    assert (await driver.wait(task.id)).successful, log_text(tmp_path, "stderr")
    leftover = int((tmp_path / f"{ALLOC}/web/pid").read_text())
    await until(lambda: not process.read_stat_alive(leftover), "the process ended")
    await driver.destroy(task.id)
    assert not Path((tmp_path / f"{ALLOC}/web/group").read_text().strip()).exists()


async def test_a_killed_task_reports_its_signal(tmp_path: Path) -> None:
    driver = make_driver()
    task = make_task(tmp_path, "sleep 60")
    await driver.start(task)
    await driver.signal(task.id, "SIGTERM")
    result = await driver.wait(task.id)
    assert (result.signal, result.successful) == (15, False)
    with pytest.raises(DriverError, match="invalid signal"):
        await driver.signal(task.id, "SIGNONSENSE")
    with pytest.raises(DriverError, match="has exited"):
        await driver.signal(task.id, "SIGHUP")
    await driver.destroy(task.id)


_AGENT = """
import asyncio, sys, msgspec
from pathlib import Path
from tests.support.agent.plain_tasks import make_driver, make_task
async def main():
    task = make_task(Path({root!r}), {script!r})
    started = await make_driver().start(task)
    print(msgspec.json.encode(started.handle).decode(), flush=True)
    await asyncio.sleep(600)
asyncio.run(main())
"""


def start_then_kill_agent(root: Path, script: str) -> TaskHandle:
    source = _AGENT.format(root=str(root), script=script)
    with subprocess.Popen([sys.executable, "-c", source], stdout=subprocess.PIPE) as agent:
        assert agent.stdout is not None
        line = agent.stdout.readline()
        agent.kill()
    return msgspec.json.decode(line, type=TaskHandle)


async def test_a_task_outlives_a_killed_agent_with_pid_and_every_log_line(tmp_path: Path) -> None:
    script = "i=0; while [ $i -lt 400 ]; do echo line $i; i=$((i+1)); sleep 0.005; done; exit 5"
    handle = start_then_kill_agent(tmp_path, script)
    assert process.read_stat_alive(handle.state["pid"])
    driver = make_driver()
    task = make_task(tmp_path, script)
    await driver.recover(handle, task)
    pids = await driver._client(task).request("pids", key=handle.state["key"])
    assert handle.state["pid"] in pids["pids"]
    result = await driver.wait(task.id)
    assert result.exit_code == 5
    assert log_text(tmp_path) == "".join(f"line {i}\n" for i in range(400))
    await driver.destroy(task.id)


async def test_an_exit_while_no_agent_ran_is_reported(tmp_path: Path) -> None:
    handle = start_then_kill_agent(tmp_path, "sleep 0.2; exit 42")
    pid = handle.state["pid"]
    await until(lambda: not process.read_stat_alive(pid), "task ended")
    driver = make_driver()
    task = make_task(tmp_path, "")
    await driver.recover(handle, task)
    assert (await driver.wait(task.id)).exit_code == 42
    await driver.destroy(task.id)


@pytest.mark.parametrize("use_cgroups", [True, False])
async def test_a_task_whose_supervisor_was_killed_is_lost_and_leaves_no_process(
    tmp_path: Path, use_cgroups: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not use_cgroups:
        monkeypatch.setattr("nomadpy.agent.drivers.isolation.cgroups.task_folders", lambda *_: [])
    first = make_driver()
    task = make_task(tmp_path, "setsid sleep 300 & sleep 300")
    started = await first.start(task)
    supervisor = (await first._client(task).request("ping"))["pid"]
    pids: list[int] = []
    async with asyncio.timeout(5):
        while len(pids) < 3:
            pids = (await first._client(task).request("pids", key="web.0"))["pids"]
    os.kill(supervisor, signal.SIGKILL)
    result = await first.wait(task.id)
    assert "supervisor died" in result.error
    assert not result.successful
    await until(lambda: not any(process.read_stat_alive(p) for p in pids), "no orphan")
    second = make_driver()
    await second.recover(started.handle, task)
    assert (await second.wait(task.id)).error
    await second.destroy(task.id)
    restarted = await second.start(make_task(tmp_path, "exit 0", attempt=1))
    assert restarted.handle.state["key"] == "web.1"
    assert (await second.wait(task.id)).successful
    await second.destroy(task.id)


async def test_orphaned_tasks_are_killed_with_or_without_their_supervisor(
    tmp_path: Path,
) -> None:
    root = str(tmp_path / ALLOC)
    handle = start_then_kill_agent(tmp_path, "setsid sleep 300 & sleep 300")
    assert process.read_stat_alive(handle.state["pid"])
    driver = make_driver()
    assert await driver.end_strays(ALLOC, root) == 1
    assert not process.read_stat_alive(handle.state["pid"])
    assert await driver.end_strays(ALLOC, root) == 0

    handle = start_then_kill_agent(tmp_path, "sleep 300")
    supervisor = (await driver._client(make_task(tmp_path, "")).request("ping"))["pid"]
    os.kill(supervisor, signal.SIGKILL)
    assert await driver.end_strays(ALLOC, root) == 1
    await until(lambda: not process.read_stat_alive(handle.state["pid"]), "task ended")
    assert await driver.end_strays("other", str(tmp_path / "other")) == 0


def test_a_container_is_killed_if_its_runtime_exits_during_the_scan(tmp_path, monkeypatch):
    procs = tmp_path / "cgroup.procs"
    procs.write_text("")
    with subprocess.Popen(["sleep", "300"], start_new_session=True) as container:

        def scan_after_the_runtime_exits(*_):
            procs.write_text(f"{container.pid}\n")
            return []

        monkeypatch.setattr(process, "family", scan_after_the_runtime_exits)
        killed = process.kill_family(process.Identity(0, 0), "", [str(tmp_path)], strayed=True)
        container.kill()
    assert killed == 1


async def test_a_reused_pid_is_not_killed(tmp_path: Path) -> None:
    with subprocess.Popen(["sleep", "300"], start_new_session=True) as bystander:
        record = {
            "pid": bystander.pid,
            "start_ticks": 1,
            "boot_id": process.boot_id(),
            "mark": "",
            "cgroups": [],
        }
        client = make_driver()._client(make_task(tmp_path, ""))
        assert client.kill_orphans(record) == 0
        assert bystander.poll() is None
        bystander.kill()


async def test_a_missing_program_leaves_nothing_behind(tmp_path: Path) -> None:
    driver = make_driver()
    task = make_task(tmp_path, "", config={"command": "no-such-program"})
    with pytest.raises(DriverError, match="'no-such-program' not found"):
        await driver.start(task)
    bad = tmp_path / f"{ALLOC}/web/local/bad"
    bad.write_text("not a program")
    bad.chmod(0o755)
    with pytest.raises(DriverError, match="Exec format error"):
        await driver.start(make_task(tmp_path, "", config={"command": "bad"}))
    assert not list((tmp_path / f"{ALLOC}/.nomadpy").glob("*.json"))
    with pytest.raises(DriverError, match="unknown user"):
        await driver.start(make_task(tmp_path, "", user="nobody-of-that-name"))


async def test_all_config_errors_are_reported() -> None:
    driver = make_driver()
    assert driver.validate({"command": "x", "args": ["a", "b"]}) == []
    errors = driver.validate({"args": [{}], "comand": "x", "oom_score_adj": "much"})
    assert len(errors) == 4
    assert "command is required" in errors
    assert "unknown key 'comand'" in errors
    off = RawExecDriver(SystemClock(), RawExecPolicy())
    assert (await off.fingerprint()).detected is False


async def test_a_task_runs_as_its_user_and_without_denied_variables(tmp_path: Path) -> None:
    if os.getuid() != 0:
        pytest.fail("needs root to change the user")
    for directory in (tmp_path, *tmp_path.parents):
        if directory.stat().st_uid == os.getuid() and directory != Path("/"):
            directory.chmod(directory.stat().st_mode | 0o055)
    root_env = {
        "HOME": "/root",
        "USER": "root",
        "LOGNAME": "root",
        "XDG_RUNTIME_DIR": "/run/user/0",
    }
    driver = make_driver(
        host_env={"MY_TOKEN": "x", "LANG": "C", "PATH": os.environ["PATH"], **root_env}
    )
    config = {
        "command": "sh",
        "args": ["-c", "id -u > /dev/stdout; env"],
        "denied_envvars": ["DENY*"],
    }
    task = make_task(
        tmp_path, "", config=config, user="nobody", env={"DENY_ME": "1", "KEPT": "yes"}
    )
    await driver.start(task)
    assert (await driver.wait(task.id)).successful
    text = log_text(tmp_path)
    assert text.startswith("65534\n")
    assert "KEPT=yes" in text
    assert "LANG=C" in text
    assert "DENY_ME" not in text
    assert "MY_TOKEN" not in text
    home = pwd.getpwnam("nobody").pw_dir
    assert {f"HOME={home}", "USER=nobody", "LOGNAME=nobody"} <= set(text.splitlines())
    assert "XDG_RUNTIME_DIR" not in text
    await driver.destroy(task.id)
    denied = RawExecDriver(
        SystemClock(), RawExecPolicy(enabled=True, denied_host_uids="0-10,65534")
    )
    with pytest.raises(DriverError, match="65534 is denied"):
        await denied.start(task)


async def test_logs_rotate_and_no_line_is_lost_across_attempts(tmp_path: Path) -> None:
    driver = make_driver()
    script = "i=0; while [ $i -lt 30000 ]; do echo 0123456789012345678901234567890123456789 $i; i=$((i+1)); done"
    for attempt in range(2):
        task = make_task(tmp_path, script, attempt=attempt, log_max_files=10, log_max_file_mb=1)
        await driver.start(task)
        assert (await driver.wait(task.id)).successful
        await driver.destroy(task.id)
    numbers = [int(line.split()[1]) for line in log_text(tmp_path).splitlines()]
    assert numbers == [*range(30000), *range(30000)]
    files = list((tmp_path / f"{ALLOC}/alloc/logs").glob("web.stdout.*"))
    assert len(files) > 2
    assert all(f.stat().st_size <= 1024 * 1024 for f in files)


async def test_a_full_disk_does_not_stop_the_task(tmp_path: Path) -> None:
    script = "i=0; while [ $i -lt 40000 ]; do echo 0123456789 $i; i=$((i+1)); done; exit 4"
    task = make_task(tmp_path, script)
    small = tmp_path / f"{ALLOC}/alloc/logs"
    mounted = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", "size=64k", "tmpfs", str(small)], capture_output=True
    )
    if mounted.returncode:
        pytest.fail(f"needs a small file system: {mounted.stderr!r}")
    try:
        driver = make_driver()
        await driver.start(task)
        assert (await driver.wait(task.id)).exit_code == 4
        await driver.destroy(task.id)
        text = log_text(tmp_path)
        assert text.startswith("0123456789 0\n0123456789 1\n")
        assert len(text) <= 65536
    finally:
        subprocess.run(["umount", "-l", str(small)], check=True)


async def test_a_run_that_exits_on_a_full_disk_keeps_its_exit_code_and_reports_its_lost_stdout(
    tmp_path: Path,
) -> None:
    disk = tmp_path / "disk"
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", disk], check=True)
    try:
        script = f"until [ -e {tmp_path}/go ]; do sleep 0.05; done; echo result"
        task = make_task(disk, script, has_result=True)
        printed = PrintedOutput(disk / ALLOC, "web")
        printed.note_start()
        driver = make_driver()
        await driver.start(task)
        (disk / "filler").write_bytes(bytes(shutil.disk_usage(disk).free))
        (tmp_path / "go").touch()
        result = await driver.wait(task.id)
        await driver.destroy(task.id)
        assert (result.exit_code, result.error) == (0, "")
        sections, problem = printed.stdout()
        assert sections == []
        assert "may be incomplete" in problem
    finally:
        subprocess.run(["umount", "-l", disk], check=True)


async def test_links_and_fifos_in_the_log_directory_are_not_followed(tmp_path: Path) -> None:
    task = make_task(tmp_path, "echo secret; exit 4")
    victim = tmp_path / "victim"
    victim.write_text("kept")
    (tmp_path / f"{ALLOC}/alloc/logs/web.stdout.0").symlink_to(victim)
    os.mkfifo(tmp_path / f"{ALLOC}/alloc/logs/web.stderr.0")
    driver = make_driver()
    await driver.start(task)
    assert (await driver.wait(task.id)).exit_code == 4
    assert victim.read_text() == "kept"
    await driver.destroy(task.id)


async def test_stats_report_memory_and_cpu_per_process(tmp_path: Path) -> None:
    driver = make_driver()
    task = make_task(tmp_path, "while :; do :; done & while :; do :; done")
    await driver.start(task)
    try:
        usage = await driver.usage(task.id)
        # The task's CPU share depends on the machine's load, so wait for a sample that shows it.
        async with asyncio.timeout(30):
            while len(usage.pids) < 2 or usage.resource_usage.cpu_stats.percent < 10:
                await asyncio.sleep(0.5)
                usage = await driver.usage(task.id)
        assert len(usage.pids) == 2
        assert (await driver.stats(task.id)).memory_stats.rss > 100_000
    finally:
        await driver.stop(task.id, signal="SIGKILL", timeout_s=5)
        await driver.destroy(task.id)


async def events(*items: ExecInput, hold: bool = False) -> AsyncIterator[ExecInput]:
    for item in items:
        yield item
    if hold:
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


async def test_exec_works_with_pipes_and_a_tty(tmp_path: Path) -> None:
    driver = make_driver()
    task = make_task(tmp_path, "sleep 60")
    await driver.start(task)
    piped = driver.exec(
        task.id,
        ["sh", "-c", "cat; echo $NOMAD_TASK_NAME >&2; exit 9"],
        tty=False,
        inputs=events(ExecInput(data=b"hello\n"), ExecInput(closed=True), hold=True),
    )
    assert await collect(piped) == (b"hello\n", b"web\n", 9)
    typed = driver.exec(
        task.id,
        ["sh", "-c", "read line; stty size; tty; echo got $line"],
        tty=True,
        inputs=events(ExecInput(height=33, width=77), ExecInput(data=b"word\n"), hold=True),
    )
    out, _, code = await collect(typed)
    assert b"33 77" in out
    assert b"/dev/pts/" in out
    assert b"got word" in out
    assert code == 0
    with pytest.raises(DriverError, match="not found"):
        driver.exec(task.id, ["nope"], tty=False, inputs=events())
    await driver.stop(task.id, signal="SIGKILL", timeout_s=5)
    await driver.destroy(task.id)


async def test_an_exec_session_has_its_tasks_oom_score(tmp_path: Path) -> None:
    driver = make_driver()
    config = {"command": "/bin/sleep", "args": ["60"], "oom_score_adj": 700}
    task = make_task(tmp_path, "", config=config)
    await driver.start(task)
    command = ["cat", "/proc/self/oom_score_adj"]
    result = await collect(driver.exec(task.id, command, tty=False, inputs=events(hold=True)))
    await driver.stop(task.id, signal="SIGKILL", timeout_s=5)
    await driver.destroy(task.id)
    assert result == (b"700\n", b"", 0)


async def test_an_abandoned_exec_session_is_killed(tmp_path: Path) -> None:
    driver = make_driver()
    task = make_task(tmp_path, "sleep 60")
    await driver.start(task)
    session = driver.exec(
        task.id, ["sh", "-c", "echo $$; exec sleep 300"], tty=False, inputs=events(hold=True)
    )
    first = await anext(session)
    pid = int(first.data)
    await session.aclose()  # type: ignore[attr-defined]
    await until(lambda: not process.read_stat_alive(pid), "session killed")
    await driver.stop(task.id, signal="SIGKILL", timeout_s=5)
    await driver.destroy(task.id)


async def test_many_tasks_share_one_supervisor(tmp_path: Path) -> None:
    driver = make_driver()
    tasks = [make_task(tmp_path, f"exit {n}", id=f"{ALLOC}/t{n}", task=f"t{n}") for n in range(8)]
    await asyncio.gather(*(driver.start(t) for t in tasks))
    results = await asyncio.gather(*(driver.wait(t.id) for t in tasks))
    assert [r.exit_code for r in results] == list(range(8))
    response = await driver._client(tasks[0]).request("ping")
    assert len(response["tasks"]) == 8
    for task in tasks:
        await driver.destroy(task.id)
    os.kill(response["pid"], signal.SIGTERM)


async def test_a_task_without_logs_writes_none(tmp_path: Path) -> None:
    driver = make_driver()
    task = make_task(tmp_path, "echo x", log_disabled=True)
    await driver.start(task)
    assert (await driver.wait(task.id)).successful
    assert log_text(tmp_path) == ""
    await driver.destroy(task.id)


async def test_a_slow_reader_gets_the_last_output_of_a_command(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(terminal, "DRAIN_S", 0.05)
    monkeypatch.setattr(terminal, "READ_SIZE", 1)

    async def program(fds: list[int]) -> int:
        os.write(fds[1], b"x" * 200)
        return 0

    async def no_input() -> AsyncIterator[ExecInput]:
        yield ExecInput(closed=True)

    received = b""
    async for output in terminal.run(program, tty=False, inputs=no_input()):
        if not received:
            await asyncio.sleep(0.2)
        received += output.data
    assert received == b"x" * 200
