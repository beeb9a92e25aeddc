"""Every way that a pause ends, with each version of the freezer that this kernel has mounted."""

import asyncio
import contextlib
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace

from nomadpy.agent.drivers.docker.health import was_frozen
from nomadpy.agent.drivers.isolation import cgroups
from nomadpy.agent.fencing import lease_file
from nomadpy.agent.runner.pause import TaskPause
from nomadpy.agent.services.addresses import Place, allowed_networks
from nomadpy.agent.services.check_rules import CheckSpec
from nomadpy.agent.services.checks import Check, Checks
from nomadpy.agent.volumes.capture import freezer
from nomadpy.models.jobs.service import ServiceCheck
from nomadpy.runtime.clock import SystemClock
from tests.support.agent.replica_nodes import node
from tests.support.waiting import until, wait

pytestmark = pytest.mark.real_time

FOUND = cgroups.detect()


@pytest.fixture(params=filter(None, [FOUND.legacy.get("freezer"), FOUND.unified]))
def control(request):
    (cgroup := Path(request.param, f"freezer-test-{os.getpid()}")).mkdir()
    with subprocess.Popen(["sleep", "600"]) as task:
        (cgroup / "cgroup.procs").write_text(str(task.pid))
        yield (path := freezer.control_of([str(cgroup)]))
        freezer._thaw_all([path])
        task.kill()
    cgroup.rmdir()


@contextlib.contextmanager
def freezing(control, directory, limit_s=600):
    """Yield the freezer, and a process that holds the agent's pipe."""
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "lease").touch()
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(["cat"], **pipes) as agent:
        fd = agent.stdout.fileno()
        settings = freezer.Settings(
            [control], [f"{directory}/lease"], [], str(directory), limit_s, fd
        )
        command = [sys.executable, "-I", "-S", freezer.__file__, json.dumps(settings)]
        with subprocess.Popen(command, pass_fds=[fd], **pipes) as process:
            yield process, agent


@pytest.mark.parametrize("ending", ["done", "agent killed", "lease expired"])
def test_a_pause_ends_early(control, tmp_path, ending):
    with freezing(control, tmp_path) as (process, agent):
        assert process.stdout.readline() == "frozen\n"
        assert freezer.is_frozen(control)
        if ending == "done":
            process.stdin.close()
        elif ending == "agent killed":
            agent.kill()
        else:
            with (tmp_path / "lease").open("wb") as file:
                lease_file.write(file.fileno(), 0, 0)
        assert process.stdout.read().split()[0] == (
            "complete" if ending == "done" else "interrupted"
        )
    wait(lambda: not freezer.is_frozen(control))


def test_a_pause_ends_at_its_limit_although_the_worker_hangs(control, tmp_path):
    with freezing(control, tmp_path, 0.05) as (process, _):
        assert "expired" in process.stdout.read()
    wait(lambda: not freezer.is_frozen(control))


EXEC_WITH_A_THREAD = """
import os, threading
(thread := threading.Thread(target=threading.Event().wait)).start()
print(thread.native_id, flush=True)
input()
os.execv("/bin/sleep", ["sleep", "600"])
"""


@pytest.mark.parametrize("control", [*filter(None, [FOUND.legacy.get("freezer")])], indirect=True)
def test_v1_freezes_a_task_whose_exec_waits_for_a_frozen_thread(control, tmp_path):
    members = Path(control).with_name("tasks")
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([sys.executable, "-IS", "-c", EXEC_WITH_A_THREAD], **pipes) as task:
        try:
            # Arrange the outcome of a race, in which the request arrives just after exec has begun.
            members.write_text(task.stdout.readline())
            Path(control).write_text("FROZEN")
            wait(lambda: freezer.is_frozen(control))
            print(file=task.stdin, flush=True)
            wait(lambda: "State:\tD" in Path(f"/proc/{task.pid}/status").read_text())
            members.write_text(str(task.pid))
            with freezing(control, tmp_path, 10) as (process, _):
                assert process.stdout.readline() == "frozen\n"
                assert freezer.is_frozen(control)
        finally:
            freezer._thaw_all([control])
            task.kill()


async def test_the_next_agent_thaws_what_a_killed_freezer_left_but_another_pause_does_not(
    control, tmp_path
):
    with freezing(control, tmp_path / "volumes/.captures/old") as (process, _):
        process.stdout.readline()
        process.kill()
    with freezing(control, tmp_path) as (process, _):
        process.communicate()
    assert freezer.is_frozen(control)
    async with node(tmp_path):
        await until(lambda: not freezer.is_frozen(control))


class StuckWorker:
    """Stays in its pause until `resume` is set."""

    def __init__(self):
        self.messages, self.resume = [], asyncio.Event()
        self.send, self.read = self.messages.append, self.resume.wait


@pytest.mark.parametrize("event", ["nothing", "start", "stop"])
async def test_a_task_that_starts_or_stops_does_not_wait_and_invalidates_the_pause(tmp_path, event):
    async with node(tmp_path) as host:
        await host.create("a")
        alloc, worker = await host.run(["/bin/sleep", "600"], "a"), StuckWorker()
        records = [host.agent.volumes.available("a")]
        pause = asyncio.create_task(host.agent.storage.replication.captures.pause(records, worker))
        (writers,) = await until(lambda: worker.messages)
        assert alloc.id in writers.controls[0]
        if event == "start":
            await host.run(["/bin/sleep", "600"], "a")
        elif event == "stop":
            host.world.servers.want(replace(alloc, desired_status="stop"))
            await until(lambda: worker.messages[1:])
        worker.resume.set()
        await pause
        assert worker.messages[1:] == [event == "nothing"]


@pytest.mark.parametrize("is_paused", [True, False])
async def test_a_check_that_fails_during_a_pause_runs_again(is_paused):
    pause, requests = TaskPause(), []

    async def serve(reader, writer):
        with contextlib.closing(writer):
            requests.append(await reader.readuntil(b"\r\n\r\n"))
            if len(requests) == 1:
                with pause.held(list) if is_paused else contextlib.nullcontext():
                    return
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        block = ServiceCheck(
            name="up", type="http", path="/", method="POST", interval=10**9, timeout=30 * 10**9
        )
        port = server.sockets[0].getsockname()[1]
        spec = CheckSpec(
            id="c",
            service="s",
            alloc="a",
            task="t",
            address="127.0.0.1",
            port=port,
            definition=block,
        )
        checks = Checks(SystemClock(), None, allowed_networks("127.0.0.1/32"))
        place = Place(host_ip="", ports=[], driver=None, network=None)
        check = Check(
            spec,
            place,
            record=checks.first(spec),
            began_s=0,
            script=list,
            changed=None,
            restart=None,
            pauses=lambda: [pause],
        )
        outcome = await checks._outcome(check)
        await checks._probes.close()
    assert (outcome.status == "success") is is_paused


def test_an_image_check_that_docker_could_not_start_is_recognized():
    recorded = "OCI runtime exec failed: exec failed: cannot exec in a paused container (use --ignore-paused to override): unknown"
    runs = [{"ExitCode": -1, "Output": recorded}, {"ExitCode": 1, "Output": "connection refused"}]
    assert was_frozen({"State": {"Health": {"Log": runs[:1]}}})
    assert not was_frozen({"State": {"Health": {"Log": runs}}})
