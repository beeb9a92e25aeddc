"""A node's responses, compared with recordings of a real Nomad."""

import asyncio
from typing import Any

import msgspec
import pytest

from nomadpy.agent.agent import Agent
from nomadpy.agent.alloc_dir.task_dir import MemoryDirectories
from nomadpy.daemon.setup.held_allocations import HeldAllocations
from nomadpy.models import calls
from nomadpy.pki.roles import Identity
from nomadpy.rpc.dispatch import CallContext, Dispatcher
from nomadpy.rpc.method import AnyMethod, Method, StreamMethod
from nomadpy.rpc.methods import METHODS, client
from nomadpy.runtime.errors import NomadError
from nomadpy.simulator.real_agents.scripted_tasks import Script
from tests.support.agent.agent_world import World, allocation, task

SERVER_CONTEXT = CallContext(peer=Identity(role="server", region="global"))
ALLOC = allocation()


class Node:
    """A running agent behind a dispatcher."""

    def __init__(self, agent: Agent) -> None:
        self.agent = agent
        self.dispatcher = Dispatcher()
        agent.register_endpoints(self.dispatcher)

    async def call(self, method: Method[Any, Any], request: msgspec.Struct) -> Any:
        response = await self.dispatcher.dispatch_local(method, request, SERVER_CONTEXT)
        return msgspec.json.decode(response.body) if response.body else ""

    async def rejection(self, method: AnyMethod[Any], request: msgspec.Struct) -> tuple[int, str]:
        with pytest.raises(NomadError) as caught:
            if isinstance(method, StreamMethod):
                await self.stream(method, request)
            else:
                await self.call(method, request)
        return caught.value.status, caught.value.message

    async def stream(
        self, method: StreamMethod[Any], request: msgspec.Struct, *sent: bytes, finish: bool = True
    ) -> list[bytes]:
        received = []
        async with self.dispatcher.open_local(method, request, SERVER_CONTEXT) as stream:
            for chunk in sent:
                await stream.send(chunk)
            if finish:
                await stream.finish()
            while (chunk_ := await stream.receive()) is not None:
                received.append(chunk_)
        return received


async def until_running(world: World) -> None:
    world.servers.want(ALLOC)
    await world.servers.until(lambda: world.servers.status(ALLOC.id) == "running")


async def test_every_method_of_a_node_is_served() -> None:
    world = World()
    async with world.running() as agent:
        # The daemon serves these itself (nomadpy/daemon/diagnostics/debug_endpoints.py, nomadpy/daemon/faults/).
        served = set(Node(agent).dispatcher.methods) | {
            "Client.CheckHost",
            "Client.Doctor",
            "Client.Fault",
            "Client.FaultCheck",
            "Client.Host",
            "Client.ListPorts",
            "Client.Log",
            "Client.Profile",
            "Client.Usage",
            "ClientFaults.Apply",
            "ClientFaults.Check",
            "ClientFaults.Relay",
            # These are registered in nomadpy/daemon/setup/client_setup.py.
            "Client.OpenConnections",
            "Client.RequestFigures",
            "Client.RequestsInProgress",
            "Client.SearchRequests",
            "ClientIngress.Challenge",
            "ClientIngress.Probe",
            "ClientIngress.ProbeInstance",
            "ClientLogs.Search",
        }
        # Only on a client with a real disk.
        served.add("ClientRunFile.ReadLog")
        # Only with a volume_backups block.
        served |= {"ClientHostVolume.Run", "ClientHostVolume.Backups"}
        assert served == {name for name, row in METHODS.items() if row.where == "node"}
        await world.servers.until(lambda: world.servers.heartbeats)


async def test_metadata_matches_the_recording() -> None:
    world = World()
    async with world.running(meta={"rack": "r1", "tier": "gold"}) as agent:
        await world.servers.until(lambda: world.servers.heartbeats)
        node = Node(agent)
        static = {"rack": "r1", "tier": "gold"}
        assert await node.call(client.META, calls.NodeRead()) == {
            "Dynamic": {},
            "Meta": static,
            "Static": static,
        }
        change = calls.ClientMetaApply(meta={"color": "green", "rack": None})
        assert await node.call(client.META_APPLY, change) == {
            "Dynamic": {"color": "green", "rack": None},
            "Meta": {"color": "green", "tier": "gold"},
            "Static": static,
        }
        revert = calls.ClientMetaApply(meta={"color": None, "rack": "r2"})
        assert (await node.call(client.META_APPLY, revert))["Dynamic"] == {"rack": "r2"}
        for bad in ({}, {"": "x"}, {"a..b": "x"}):
            status, _ = await node.rejection(client.META_APPLY, calls.ClientMetaApply(meta=bad))
            assert status == 400


async def test_signal_and_restart_match_the_recording() -> None:
    world = World()
    async with world.running() as agent:
        node = Node(agent)
        await until_running(world)
        signal = calls.AllocSignal(alloc_id=ALLOC.id, signal="SIGUSR1", task="task")
        assert await node.call(client.ALLOC_SIGNAL, signal) == {"Index": 0}
        restart = calls.AllocRestart(alloc_id=ALLOC.id, task="task")
        assert await node.call(client.ALLOC_RESTART, restart) == {"Index": 0}
        unknown = calls.AllocRestart(alloc_id=ALLOC.id, task="nope")
        assert await node.rejection(client.ALLOC_RESTART, unknown) == (
            500,
            "Could not find task runner for task: nope",
        )
        await world.servers.until(lambda: len(world.driver.started) == 2)


async def test_stats_cover_all_tasks_or_one() -> None:
    world = World()
    async with world.running() as agent:
        node = Node(agent)
        await until_running(world)
        stats = await node.call(client.ALLOC_STATS, calls.NodeRead(alloc_id=ALLOC.id))
        assert stats["ResourceUsage"]["MemoryStats"]["RSS"] == 1000
        assert list(stats["Tasks"]) == ["task"]
        unknown_task = calls.NodeRead(alloc_id=ALLOC.id, flags={"task": "nope"})
        assert (await node.rejection(client.ALLOC_STATS, unknown_task))[0] == 500
        host = await node.call(client.STATS, calls.NodeRead())
        assert (host["Uptime"], "Allocations" in host) == (5, False)
        host = await node.call(client.STATS, calls.NodeRead(flags={"allocations": "true"}))
        assert host["Uptime"] == 5
        assert host["Allocations"][ALLOC.id]["MemoryBytes"] == 1000
        assert await node.call(client.ALLOC_CHECKS, calls.NodeRead(alloc_id=ALLOC.id)) is None


async def test_an_unknown_allocation_is_not_found() -> None:
    world = World()
    async with world.running() as agent:
        node = Node(agent)
        await world.servers.until(lambda: world.servers.heartbeats)
        for method, request in {
            client.ALLOC_STATS: calls.NodeRead(alloc_id="x"),
            client.ALLOC_CHECKS: calls.NodeRead(alloc_id="x"),
            client.ALLOC_SIGNAL: calls.AllocSignal(alloc_id="x", signal="SIGINT"),
            client.LIST_FILES: calls.FileRead(alloc_id="x"),
            client.LOGS: calls.LogsRead(alloc_id="x", task="t", type="stdout"),
            client.ALLOC_EXEC: calls.ExecStart(alloc_id="x", task="t", command=["sh"]),
        }.items():
            assert await node.rejection(method, request) == (404, 'Unknown allocation "x"')


async def test_logs_are_framed_or_plain_and_unknown_tasks_are_reported() -> None:
    world = World()
    world.driver.script("later", Script(start_s=1000.0))
    async with world.running() as agent:
        node = Node(agent)
        await until_running(world)
        logs = calls.LogsRead(alloc_id=ALLOC.id, task="task", type="stdout")
        assert [msgspec.json.decode(f) for f in await node.stream(client.LOGS, logs)] == [
            {"Offset": 6, "Data": "aGVsbG8K", "File": "alloc/logs/task.stdout.0"}
        ]
        plain = msgspec.structs.replace(logs, plain=True)
        assert await node.stream(client.LOGS, plain) == [b"hello\n"]
        unknown = msgspec.structs.replace(logs, task="nope")
        assert await node.rejection(client.LOGS, unknown) == (400, 'unknown task name "nope"')
        other = allocation(task("later"), number=5)
        world.servers.want(other)
        await world.servers.until(lambda: other.id in world.servers.reported)
        early = calls.LogsRead(alloc_id=other.id, task="later", type="stdout")
        status, text = await node.rejection(client.LOGS, early)
        assert (status, text) == (404, 'task "later" not started yet. No logs available')


@pytest.mark.real_time
async def test_a_log_file_reads_as_empty_until_the_task_writes_it(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(MemoryDirectories, "root", lambda *_: str(tmp_path / "root"))
    world, logs = World(), tmp_path / "root/alloc/logs"
    world.driver.script("task", Script(start_s=1000.0))

    def cat(name):
        return client.CAT_FILE, calls.FileRead(alloc_id=ALLOC.id, path=f"alloc/logs/{name}")

    async with world.running() as agent:
        node = Node(agent)
        world.servers.want(ALLOC)
        await world.servers.until(lambda: ALLOC.id in world.servers.reported)
        assert await node.stream(*cat("task.stdout.0")) == []
        logs.mkdir(parents=True)
        (logs / "task.stdout.0").write_text("hello")
        assert await node.stream(*cat("task.stdout.0")) == [b"hello"]
        assert await node.stream(*cat("task.stderr.0")) == []
        (logs / "task.stdout.0").rename(logs / "task.stdout.1")
        for missing in ("task.stdout.0", "task.stderr.1", "other.stdout.0"):
            assert (await node.rejection(*cat(missing)))[0] == 404


async def test_the_operator_can_disable_exec() -> None:
    world = World()
    async with world.running(remote_exec=False) as agent:
        node = Node(agent)
        await until_running(world)
        start = calls.ExecStart(alloc_id=ALLOC.id, task="task", command=["echo", "hi"])
        assert await node.rejection(client.ALLOC_EXEC, start) == (403, "Permission denied")


async def test_an_exec_session_uses_the_wire_format() -> None:
    world = World()
    async with world.running() as agent:
        node = Node(agent)
        await until_running(world)
        start = calls.ExecStart(alloc_id=ALLOC.id, task="task", command=["echo", "hi"], tty=True)
        sent = [
            b"{}",
            b'{"tty_size":{"height":24,"width":80}}',
            b'{"stdin":{"data":"YWJj"}}',
            b'{"stdin":{"close":true}}',
        ]
        out = await node.stream(client.ALLOC_EXEC, start, *sent, finish=False)
        assert [msgspec.json.decode(message) for message in out] == [
            {"stdout": {"data": "ZWNobyBoaQ=="}},
            {"stdout": {"data": "MjR4ODA="}},
            {"stderr": {"data": "QUJD"}},
            {"exited": True, "result": {"exit_code": 3}},
        ]
        # EOF from the user closes stdin.
        assert len(await node.stream(client.ALLOC_EXEC, start)) == 2
        for task_, status in (("nope", 404), ("", 400)):
            bad = calls.ExecStart(alloc_id=ALLOC.id, task=task_, command=[] if not task_ else ["x"])
            assert (await node.rejection(client.ALLOC_EXEC, bad))[0] == status
        with pytest.raises(NomadError, match="invalid exec message"):
            await node.stream(client.ALLOC_EXEC, start, b"garbage", finish=False)


async def test_only_terminal_allocations_are_collected_on_request() -> None:
    world = World()
    world.driver.script("quick", Script(runs_s=0.5))
    quick = allocation(task("quick"), number=9, kind="batch")
    async with world.running() as agent:
        node = Node(agent)
        await until_running(world)
        world.servers.want(quick)
        await world.servers.until(lambda: world.servers.status(quick.id) == "complete")
        status, _ = await node.rejection(
            client.ALLOC_GARBAGE_COLLECT, calls.NodeRead(alloc_id=ALLOC.id)
        )
        assert status == 500
        await asyncio.sleep(1)
        assert await node.call(client.GARBAGE_COLLECT, calls.NodeRead()) == ""
        assert list(agent.sync.runners) == [ALLOC.id]


async def test_acl_rules_see_only_local_allocations() -> None:
    world = World()
    async with world.running() as agent:
        await until_running(world)
        held = HeldAllocations(agent.sync.runners)
        alloc = held.alloc(ALLOC.id)
        assert alloc is not None
        assert alloc.namespace == ALLOC.namespace
        assert held.alloc("f" * 36) is None
