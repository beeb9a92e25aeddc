"""raw_exec tasks survive when the init system stops the agent's service and kills everything in its cgroups.

The tests simulate systemd: they put the agent in service cgroups, in the hierarchies that systemd tracks, and then kill
every process in them.
"""

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from nomadpy.agent.drivers.base import TaskHandle
from nomadpy.agent.drivers.isolation import cgroups
from nomadpy.agent.drivers.supervisor import process
from nomadpy.runtime.entropy import SystemEntropy
from tests.support.agent.plain_tasks import log_text, make_driver, make_task
from tests.support.waiting import until

pytestmark = pytest.mark.real_time

_AGENT = """
import asyncio, sys, msgspec
from pathlib import Path
for group in {groups!r}:
    Path(group, "cgroup.procs").write_text("0")
from tests.support.agent.plain_tasks import make_driver, make_task
from nomadpy.agent.drivers.isolation import cgroups
if {earlier}:
    cgroups.supervisor_folders = lambda *_: []
async def main():
    started = await make_driver().start(make_task(Path({root!r}), {script!r}))
    print(msgspec.json.encode(started.handle).decode(), flush=True)
    await asyncio.sleep(600)
asyncio.run(main())
"""


@pytest.fixture
def service() -> Iterator[list[str]]:
    """A service's empty cgroups."""
    hierarchies = cgroups.detect()
    mounts = [mount for mount in (hierarchies.unified, hierarchies.named) if mount]
    if os.getuid() != 0 or not mounts:
        pytest.fail("needs root and cgroups")
    name = f"nomadpy-test-{SystemEntropy().uuid()[:8]}.service"
    groups = [f"{mount}/{name}" for mount in mounts]
    process.make_cgroups(groups)
    yield groups
    end_service(groups)
    process.remove_cgroups(groups)


def end_service(groups: list[str]) -> None:
    """Simulate `systemctl stop` with KillMode=control-group, skipping SIGTERM."""
    while pids := [pid for pid in process.cgroup_pids(groups) if process.read_stat_alive(pid)]:
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)


def start_in_service(
    groups: list[str], root: Path, script: str, *, earlier: bool = False
) -> TaskHandle:
    source = _AGENT.format(
        groups=groups,
        root=str(root),
        script=script,
        earlier=earlier,
    )
    agent = subprocess.Popen([sys.executable, "-c", source], stdout=subprocess.PIPE)
    assert agent.stdout is not None
    handle = msgspec.json.decode(agent.stdout.readline(), type=TaskHandle)
    if not earlier:
        end_service(groups)
        agent.wait()
    return handle


COUNT = "i=0; while [ $i -lt 300 ]; do echo line $i; i=$((i+1)); sleep 0.01; done; exit 5"


async def test_a_task_outlives_the_service_of_its_agent_with_every_log_line(
    service: list[str], tmp_path: Path
) -> None:
    handle = start_in_service(service, tmp_path, COUNT)
    assert process.read_stat_alive(handle.state["pid"])
    driver = make_driver()
    task = make_task(tmp_path, COUNT)
    await driver.recover(handle, task)
    assert (await driver.wait(task.id)).exit_code == 5
    assert log_text(tmp_path) == "".join(f"line {i}\n" for i in range(300))
    await driver.destroy(task.id)


async def test_recovery_moves_an_older_versions_task_out_of_the_service(
    service: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    handle = start_in_service(service, tmp_path, "exec sleep 300", earlier=True)
    pid = handle.state["pid"]
    assert pid in process.cgroup_pids(service)
    # The next agent of the service.
    hierarchies = cgroups.detect()
    membership = {name: f"/{os.path.basename(service[0])}" for name in ("", "name=systemd")}
    in_service = msgspec.structs.replace(hierarchies, own={**hierarchies.own, **membership})
    monkeypatch.setattr(cgroups, "detect", lambda: in_service)
    driver = make_driver()
    task = make_task(tmp_path, "")
    await driver.recover(handle, task)
    end_service(service)
    assert process.read_stat_alive(pid)
    await driver.stop(task.id, signal="SIGTERM", timeout_s=5)
    assert (await driver.wait(task.id)).signal == signal.SIGTERM
    await until(lambda: not process.read_stat_alive(pid), "task ended")
    await driver.destroy(task.id)
