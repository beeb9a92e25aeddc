"""A real client with injected faults. Its servers are two files: it follows `desired` and writes `reported`."""

import asyncio
import json
import os
import subprocess
from pathlib import Path

import msgspec

from nomadpy.agent.alloc_dir.task_dir import HostDirectories
from nomadpy.agent.drivers.docker.engine import DockerEngine, EngineError, EngineUnreachableError
from nomadpy.agent.drivers.isolation import cpu_control
from nomadpy.agent.drivers.registry import build
from nomadpy.agent.drivers.supervisor import fork_client
from nomadpy.agent.drivers.supervisor.client import SupervisorClient, SupervisorGoneError
from nomadpy.agent.garbage_collector import GarbageLimits
from nomadpy.agent.hooks.order import HookOrder
from nomadpy.agent.network.alloc_networks import AllocNetworks
from nomadpy.agent.network.firewall import Firewall
from nomadpy.agent.network.hook import NetworkHook
from nomadpy.agent.network.plugins import Plugins
from nomadpy.agent.network.settings import PACKAGED, NetworkSettings
from nomadpy.agent.state.local_state import SQLiteState
from nomadpy.models.nodes.node import HostVolumeInfo, Node
from nomadpy.runtime import libc
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.clock import SystemClock
from tests.support.agent.agent_world import World
from tests.support.step_faults.injection import Injector, os_error

NETWORK = NetworkSettings(plugin_dirs=[PACKAGED])


def run_agent(case):
    """Run until killed."""
    log = os.open(case.directory / "agent.log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    os.dup2(log, 1)
    os.dup2(log, 2)
    Backoff.next_s = lambda _: 0.2
    asyncio.run(_serve(case))


async def _serve(case):
    world, clock = World(), SystemClock()
    world.directories = HostDirectories(case.data / "alloc")
    world.state = SQLiteState(case.data / "client.db", fsync=False)
    drivers = build(case.workload.plugins, clock, alloc_dir=str(case.data / "alloc"))
    # Skip the test container that each new agent process runs.
    drivers["exec"]._runtime = case.workload.runtime
    world.drivers = {case.workload.driver: drivers[case.workload.driver]}
    networks = AllocNetworks(NETWORK.run_dir, Plugins([PACKAGED]), Firewall(NETWORK.run_dir), clock)
    running = world.running(
        hooks=HookOrder(allocs=(NetworkHook(NETWORK, networks, Node, region="global"),)),
        host_volumes={"data": HostVolumeInfo(name="data", path=str(case.volume))},
        # No periodic sweep, which would hide the bugs of drivers and runners.
        garbage=GarbageLimits(interval_s=3600),
        data_dir=str(case.data),
    )
    _inject(case.directory)
    desired = _apply(case, world, "")
    restarted, written = False, None
    async with running as agent:
        while True:
            await asyncio.sleep(0.1)
            desired = _apply(case, world, desired)
            reported = world.servers.reported.get(case.alloc.id)
            runner = agent.sync.runners.get(case.alloc.id)
            if desired == "keep" and runner and not (runner.is_ending or runner._hooks.is_decided):
                continue
            task = runner and runner.tasks["task"]
            if desired == "restart" and reported and task.is_running and not restarted:
                restarted = True
                await runner.restart()
            if desired == "purge" and agent.sync.restored.is_set() and not runner:
                await agent._garbage._remove_orphans()
            state = reported and reported.task_states and reported.task_states["task"]
            report = {
                "agent": os.getpid(),
                "status": reported.client_status if reported else "",
                "restarts": state.restarts if state else 0,
                "events": [event.display_message for event in state.events] if state else [],
            }
            if report != written:
                case.write("reported", json.dumps(written := report))


def _apply(case, world, before):
    desired = (case.directory / "desired").read_text()
    if desired == before:
        return desired
    # Indexes must keep rising across agent processes.
    world.servers.index = 100 * ["", "run", "restart", "keep", "stop", "purge"].index(desired)
    if desired != "purge":
        status = "stop" if desired == "stop" else "run"
        world.servers.want(msgspec.structs.replace(case.alloc, desired_status=status))
    elif before:
        world.servers.forget(case.alloc.id)
    return desired


def _inject(directory):
    injector = Injector(directory)
    for name in ("mount", "umount", "unshare"):
        injector.wrap(libc, name)
    for name in ("rmdir", "rename", "unlink"):
        injector.wrap(os, name)
    for name in ("put_alloc", "put_task", "put_hook", "delete_alloc"):
        injector.wrap(SQLiteState, name, every=True)
    cpu_control.open = open
    injector.wrap(cpu_control, "open", label=lambda *_: "cgroup file")
    injector.wrap(subprocess, "run", _command_error, label=lambda words: Path(words[0]).name)
    injector.wrap(DockerEngine, "_json", _engine_error, label=lambda _, method, *rest: method)
    injector.wrap(
        SupervisorClient,
        "request",
        lambda _: SupervisorGoneError("injected fault"),
        label=lambda _, operation, *rest: f"supervisor {operation}",
    )
    script = directory / "fork_server.py"
    script.write_text(
        f"import sys; sys.path.append({str(Path(__file__).parents[3])!r})\n"
        "from tests.support.step_faults.injection import run_fork_server\n"
        f"run_fork_server({str(directory)!r})\n"
    )
    fork_client._SCRIPT = str(script)


def _command_error(mode):
    return os_error(mode) if mode == "error" else subprocess.TimeoutExpired("injected fault", 30)


def _engine_error(mode):
    if mode == "error":
        return EngineError("injected fault", recoverable=True)
    return EngineUnreachableError("injected fault: timed out")
