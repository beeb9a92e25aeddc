"""Real tasks are unaffected when their agent process is killed at any point."""

import json
import signal
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.agent.plain_tasks import is_alive

pytestmark = [pytest.mark.real_time]

AGENT = """
import asyncio, json, sys, uuid
from pathlib import Path
from tests.support.agent.agent_world import SECOND, FakeServers, LoopClock, NoLogs, allocation, task
import msgspec
from tests.support.agent.hook_world import CrashingHook
from nomadpy.agent.agent import Agent, Extensions, Overrides
from nomadpy.agent.settings import AgentConfig
from nomadpy.agent.hooks.order import HookOrder
from nomadpy.agent.drivers.raw_exec import RawExecDriver, RawExecPolicy
from nomadpy.agent.services.certificates import NoCredentials
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.models.nodes.node import Node
from nomadpy.models.nodes.stats import HostStats

BASE, PLAN = Path(sys.argv[1]), json.loads(sys.argv[2])

async def main():
    servers = FakeServers()
    servers.index = 100 if PLAN["stop"] else 10
    done = json.loads((BASE / "done.json").read_text()) if (BASE / "done.json").exists() else {}
    for number, (name, script, kind) in enumerate(PLAN["jobs"], start=1):
        it = task(name, config={"command": "/bin/sh", "args": ["-c", script]})
        it = msgspec.structs.replace(it, driver="raw_exec")
        # Cgroups are named after the ID, so parallel tests must not share it.
        alloc_id = str(number).zfill(8) + str(uuid.uuid5(uuid.NAMESPACE_URL, str(BASE)))[8:]
        alloc = allocation(it, id=alloc_id, number=number, kind=kind)
        if PLAN["stop"]:
            alloc = msgspec.structs.replace(alloc, desired_status="stop")
        servers.want(msgspec.structs.replace(alloc, client_status=done.get(alloc.id, "pending")))

    async def fingerprint():
        return Node()

    async def host_stats():
        return HostStats()

    clock = SystemClock()
    agent = Agent(
        AgentConfig(name="n1", data_dir=str(BASE / "data"), alloc_dir=str(BASE / "allocs")),
        caller=servers, drivers={"raw_exec": RawExecDriver(clock, RawExecPolicy(enabled=True))},
        fingerprint=fingerprint, host_stats=host_stats, task_logs=NoLogs(),
        clock=clock, entropy=SystemEntropy(), overrides=Overrides(credentials=NoCredentials()),
        extensions=Extensions(more_hooks=HookOrder(tasks=(CrashingHook(BASE, PLAN["dies"]),))),
    )
    async def tell():
        while True:
            await asyncio.sleep(0.02)
            seen = {i: a.client_status for i, a in servers.reported.items()}
            (BASE / "done.json.new").write_text(json.dumps(seen))
            (BASE / "done.json.new").rename(BASE / "done.json")
            print(json.dumps({
                a.job_id + "/" + next(iter(a.task_states)): a.client_status for a in servers.reported.values()
                if a.task_states
            }), flush=True)
    async with asyncio.TaskGroup() as group:
        group.create_task(agent.run())
        group.create_task(tell())

asyncio.run(main())
"""


class AgentProcess:
    """An agent process. `until` reads its allocation reports."""

    def __init__(
        self, base: Path, jobs: list[tuple[str, str, str]], *, stop: bool = False, dies: str = ""
    ) -> None:
        """dies: the hook step at which the process kills itself."""
        plan = json.dumps({"jobs": jobs, "stop": stop, "dies": dies})
        self._process = subprocess.Popen(
            [sys.executable, "-c", AGENT, str(base), plan],
            stdout=subprocess.PIPE,
            stderr=(base / "agent.log").open("a"),
            text=True,
        )

    def until(self, condition: Callable[[dict[str, str]], Any], within_s: float = 30.0) -> None:
        end = time.monotonic() + within_s
        assert self._process.stdout is not None
        for line in self._process.stdout:
            if condition(json.loads(line)):
                return
            assert time.monotonic() < end, f"still {line}"
        raise AssertionError("the agent ended")

    def until_dead(self) -> None:
        assert self._process.stdout is not None
        self._process.stdout.read()
        self._process.stdout.close()
        assert self._process.wait() == -signal.SIGKILL

    def kill(self) -> None:
        self._process.send_signal(signal.SIGKILL)
        self._process.wait()
        assert self._process.stdout is not None
        self._process.stdout.close()


@pytest.fixture(autouse=True)
def unmounted(tmp_path: Path) -> Iterator[None]:
    """Unmount what killed agents left mounted."""
    yield
    for line in Path("/proc/self/mountinfo").read_text().splitlines():
        path = line.split()[4]
        if path.startswith(f"{tmp_path}/"):
            subprocess.run(["umount", "-l", path], check=True)


def pid_in(path: Path, within_s: float = 10.0) -> int:
    end = time.monotonic() + within_s
    while not path.exists() or not path.read_text().strip():
        assert time.monotonic() < end
        time.sleep(0.02)
    return int(path.read_text())


def test_a_task_survives_sigkill_of_the_agent_and_can_be_stopped(
    tmp_path: Path,
) -> None:
    jobs = [("web", f"echo $$ > {tmp_path}/pid; exec sleep 600", "service")]
    first = AgentProcess(tmp_path, jobs)
    first.until(lambda s: s.get("web/web") == "running")
    pid = pid_in(tmp_path / "pid")
    first.kill()
    assert is_alive(pid)
    second = AgentProcess(tmp_path, jobs)
    second.until(lambda s: s.get("web/web") == "running")
    assert is_alive(pid)
    assert pid_in(tmp_path / "pid") == pid
    second.kill()
    third = AgentProcess(tmp_path, jobs, stop=True)
    third.until(lambda s: s.get("web/web") == "complete")
    third.kill()
    assert not is_alive(pid)


@pytest.mark.parametrize("damage", ["zeros", "row"])
def test_corrupt_state_restarts_a_task_without_duplicating_it(tmp_path: Path, damage: str) -> None:
    script = f"echo $$ > {tmp_path}/pid.new; mv {tmp_path}/pid.new {tmp_path}/pid; exec sleep 600"
    jobs = [("web", script, "service")]
    first = AgentProcess(tmp_path, jobs)
    first.until(lambda s: s.get("web/web") == "running")
    pid = pid_in(tmp_path / "pid")
    first.kill()
    (tmp_path / "pid").unlink()
    (tmp_path / "done.json").unlink()
    path = tmp_path / "data" / "client.db"
    if damage == "zeros":
        path.write_bytes(bytes(4096))
        path.with_name("client.db-wal").write_bytes(bytes(4096))
    else:
        with sqlite3.connect(path) as database:
            database.execute("UPDATE allocs SET since_ns = since_ns + 1")
        database.close()
    second = AgentProcess(tmp_path, jobs)
    second.until(lambda s: s.get("web/web") == "running")
    new_pid = pid_in(tmp_path / "pid")
    assert new_pid != pid
    assert not is_alive(pid)
    assert "stopped tasks of an unknown allocation" in (tmp_path / "agent.log").read_text()
    second.kill()
    third = AgentProcess(tmp_path, jobs, stop=True)
    third.until(lambda s: s.get("web/web") == "complete")
    third.kill()
    assert not is_alive(new_pid)


def test_an_exit_code_is_kept_while_the_agent_is_down(tmp_path: Path) -> None:
    jobs = [("bad", "sleep 1; exit 7", "batch"), ("good", "sleep 1", "batch")]
    first = AgentProcess(tmp_path, jobs)
    first.until(lambda s: s.get("web/bad") == "running" and s.get("web/good") == "running")
    first.kill()
    time.sleep(1.5)
    second = AgentProcess(tmp_path, jobs)
    second.until(lambda s: s.get("web/bad") == "failed" and s.get("web/good") == "complete")
    second.kill()


def test_kill_9_between_any_two_steps_of_a_hook_leaves_nothing_behind(tmp_path: Path) -> None:
    jobs = [("web", f"echo $$ > {tmp_path}/pid; exec sleep 600", "service")]
    created = tmp_path / "made"
    for step in ("stored", "made", "run"):
        AgentProcess(tmp_path, jobs, dies=step).until_dead()
        assert created.exists() == (step != "stored")
    pid = pid_in(tmp_path / "pid")
    agent = AgentProcess(tmp_path, jobs)
    agent.until(lambda s: s.get("web/web") == "running")
    agent.kill()
    assert is_alive(pid)
    for step in ("before_stop", "stop", "undone"):
        AgentProcess(tmp_path, jobs, stop=True, dies=step).until_dead()
        assert created.exists() == (step != "undone")
    last = AgentProcess(tmp_path, jobs, stop=True)
    last.until(lambda s: s.get("web/web") == "complete")
    last.kill()
    assert not created.exists()
    assert not is_alive(pid)
    with sqlite3.connect(tmp_path / "data" / "client.db") as database:
        assert database.execute("SELECT name FROM facts WHERE name LIKE 'hook/%'").fetchall() == []
    database.close()


@pytest.mark.slow
def test_a_batch_task_runs_once_at_a_time_whenever_the_agent_dies(tmp_path: Path) -> None:
    """Kill the agent at many points around the start. Two copies never run, and the task eventually completes."""
    script = (
        f"mkdir {tmp_path}/lock || {{ echo twice >> {tmp_path}/twice; exit 1; }};"
        f" trap 'rmdir {tmp_path}/lock' EXIT; echo run >> {tmp_path}/runs; sleep 0.4"
    )
    jobs = [("once", script, "batch")]
    for delay_s in (0.35, 0.45, 0.5, 0.55, 0.6, 0.65, 0.7, 0.8, 1.0):
        agent = AgentProcess(tmp_path, jobs)
        time.sleep(delay_s)
        agent.kill()
    last = AgentProcess(tmp_path, jobs)
    last.until(lambda s: s.get("web/once") in ("complete", "failed"))
    last.kill()
    assert not (tmp_path / "twice").exists()
    assert (tmp_path / "runs").read_text() == "run\n"
    assert not (tmp_path / "lock").exists()
