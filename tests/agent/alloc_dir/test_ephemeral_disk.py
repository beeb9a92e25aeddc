"""Sticky and migrating ephemeral disks pass an allocation's data to its replacement."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest

from nomadpy.agent.agent import Agent
from nomadpy.agent.alloc_dir import disk_migration
from nomadpy.agent.alloc_dir.task_dir import HostDirectories
from nomadpy.agent.drivers.raw_exec import RawExecDriver, RawExecPolicy
from nomadpy.agent.runner.alloc_cleanup import AllocCleanup
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import EphemeralDisk
from nomadpy.rpc.method import AnyMethod, StreamMethod
from nomadpy.rpc.streams import LocalStream, local_pair
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.errors import NomadError, UnreachableError
from nomadpy.simulator.real_agents.scripted_tasks import Script
from tests.support.agent.agent_world import (
    FakeServers,
    RunningAgent,
    World,
    allocation,
    host_alloc_id,
    task,
)

STICKY = EphemeralDisk(sticky=True, size_mb=10)
MIGRATE = EphemeralDisk(sticky=True, migrate=True, size_mb=10)


class Registered:
    """Keeps a node's handlers."""

    def __init__(self, agent: Agent) -> None:
        self.handlers: dict[AnyMethod[Any], Any] = {}
        agent.register_endpoints(self)

    def register(self, method: AnyMethod[Any], handler: Any) -> None:
        self.handlers[method] = handler

    register_stream = register


class Neighbors(FakeServers):
    """Fake servers that know a second node's allocations and relay its streams. cut: disconnect once, after this many chunks."""

    def __init__(self) -> None:
        super().__init__()
        self.node: Any = None
        self.neighbor: Registered | None = None
        self.cut = -1

    def open(
        self, method: StreamMethod[Any], request: Any
    ) -> AbstractAsyncContextManager[LocalStream]:
        return self._open(method, request)

    @asynccontextmanager
    async def _open(self, method: StreamMethod[Any], request: Any) -> AsyncIterator[LocalStream]:
        if self.neighbor is None:
            raise UnreachableError("no path to the node")
        local, remote = local_pair()
        sent = 0
        send = remote.send

        async def counting(chunk: bytes) -> None:
            nonlocal sent
            if sent == self.cut:
                self.cut = -1
                raise UnreachableError("connection reset")
            sent += 1
            await send(chunk)

        remote.send = counting  # type: ignore[method-assign]

        async def serve(handler: Any) -> None:
            try:
                await handler(None, request, remote)
                remote.end()
            except NomadError as error:
                remote.end(error)

        serving = asyncio.create_task(serve(self.neighbor.handlers[method]))
        try:
            yield local
        finally:
            local.end()
            await serving


def node(directory: Path, *, servers: FakeServers | None = None) -> World:
    """A node with a disk and plain processes."""
    world = World()
    if servers is not None:
        world.servers = servers
    world.directories = HostDirectories(directory / "allocs", mount_secrets=False)  # type: ignore[assignment]
    world.driver = RawExecDriver(SystemClock(), RawExecPolicy(enabled=True))  # type: ignore[assignment]
    return world


def shell(
    script: str, *, number: int = 1, disk: EphemeralDisk = STICKY, **kwargs: Any
) -> Allocation:
    task_spec = task(config={"command": "/bin/sh", "args": ["-c", script]})
    return allocation(
        task_spec,
        id=host_alloc_id(number),
        number=number,
        kind="batch",
        group={"ephemeral_disk": disk},
        **kwargs,
    )


WRITE = """
echo shared > ../alloc/data/db; mkdir local/deep; echo own > local/deep/cache
echo secret > secrets/key; echo log > ../alloc/logs/other
"""
READ = """
test "$(cat ../alloc/data/db)" = shared && test "$(cat local/deep/cache)" = own &&
! test -e secrets/key && ! test -e ../alloc/logs/other
"""
NOTHING = "! test -e ../alloc/data/db && ! test -e local/deep"


def lines(alloc: Allocation) -> list[str]:
    assert alloc.task_states is not None
    return [event.display_message for event in alloc.task_states["task"].events or []]


# -- on one node --------------------------------------------------------------------------------------------


@pytest.mark.real_time
async def test_a_replacement_waits_for_a_restarted_agent_to_clean_up_after_its_predecessor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = node(tmp_path)
    servers, first = world.servers, shell(WRITE)
    second = shell(READ, number=2, previous_allocation=first.id)
    async with world.running():
        servers.want(first)
        await servers.until(lambda: servers.status(first.id) == "complete")
    clean_up = AllocCleanup.clean_up

    async def slowly(cleanup: AllocCleanup) -> None:
        await asyncio.sleep(0.3)
        await clean_up(cleanup)

    monkeypatch.setattr(AllocCleanup, "clean_up", slowly)
    servers.want(second)
    async with world.running():
        await servers.until(lambda: servers.status(second.id) in ("complete", "failed"))
    assert servers.status(second.id) == "complete"


@pytest.mark.real_time
@pytest.mark.parametrize("disk", [STICKY, EphemeralDisk(migrate=True, size_mb=10)])
async def test_a_local_replacement_inherits_only_the_data(
    tmp_path: Path, disk: EphemeralDisk
) -> None:
    world = node(tmp_path)
    first = shell(WRITE, disk=disk)
    second = shell(READ, number=2, disk=disk, previous_allocation=first.id)
    plain = shell(NOTHING, number=3, disk=EphemeralDisk(), previous_allocation=second.id)
    async with world.running():
        for alloc in (first, second, plain):
            world.servers.want(alloc)
            await world.servers.until(lambda a=alloc: world.servers.status(a.id) == "complete")


@pytest.mark.real_time
async def test_data_moves_only_after_the_previous_allocation_stops(tmp_path: Path) -> None:
    world = node(tmp_path)
    stopping = (
        f"trap 'sleep 0.5; echo last >> ../alloc/data/db; exit 0' INT; {WRITE} sleep 600 & wait"
    )
    first = shell(stopping)
    second = shell("grep -q last ../alloc/data/db", number=2, previous_allocation=first.id)
    async with world.running() as agent:
        world.servers.want(first)
        db = Path(agent._directories.root(first.id), "alloc/data/db")
        await world.servers.until(db.exists)
        world.servers.want(
            msgspec.structs.replace(first, desired_status="stop", alloc_modify_index=9)
        )
        world.servers.want(second)
        await world.servers.until(lambda: world.servers.status(second.id) == "complete")


@pytest.mark.real_time
async def test_a_running_allocation_keeps_its_data(tmp_path: Path) -> None:
    world = node(tmp_path)
    first = shell(f"{WRITE} sleep 600")
    second = shell(NOTHING, number=2, previous_allocation=first.id)
    async with world.running() as agent:
        world.servers.want(first)
        cache = Path(agent._directories.root(first.id), "task/local/deep/cache")
        await world.servers.until(cache.exists)
        world.servers.want(second)
        await world.servers.until(lambda: world.servers.status(second.id) == "complete")
        assert cache.exists()
        await agent.sync.remove(first.id)


async def test_waiting_for_the_previous_allocation_survives_an_agent_restart() -> None:
    world = World()
    world.driver.script("old", Script(stop_s=40.0))
    old = allocation(task("old", kill_timeout=60_000_000_000))
    new = allocation(task("new"), number=2, previous_allocation=old.id)
    world.servers.want(old)
    async with world.running(max_kill_timeout_s=100.0):
        await world.servers.until(lambda: world.driver.live() == ["old"])
        world.servers.want(
            msgspec.structs.replace(old, desired_status="stop", alloc_modify_index=9)
        )
        world.servers.want(new)
        await world.servers.until(lambda: new.id in world.servers.reported)
        assert world.driver.live() == ["old"]
    async with world.running(max_kill_timeout_s=100.0):
        await world.servers.until(lambda: "new" in world.driver.live(), within_s=300)
        assert world.driver.live() == ["new"]


# -- from node to node --------------------------------------------------------------------------------------


class NodePair:
    """Two nodes: `old` has a stopped allocation with data, and `new` runs its replacement."""

    def __init__(self, directory: Path) -> None:
        self.servers = Neighbors()
        self.old = node(directory / "old")
        self.new = node(directory / "new", servers=self.servers)
        self.first = shell(WRITE, disk=MIGRATE)

    @asynccontextmanager
    async def running(self, script: str = WRITE) -> AsyncIterator[Agent]:
        self.first = shell(script, disk=MIGRATE, node_id="old-node")
        async with RunningAgent(self.old.agent()) as agent:
            self.servers.neighbor = Registered(agent)
            self.old.servers.want(self.first)
            expected = "running" if "sleep" in script else "complete"
            await self.old.servers.until(lambda: self.old.servers.status(self.first.id) == expected)
            self.servers.others[self.first.id] = msgspec.structs.replace(
                self.first,
                client_status=expected,
                task_states=self.old.servers.reported[self.first.id].task_states,
            )
            async with RunningAgent(self.new.agent()):
                yield agent

    async def follow(
        self, script: str, disk: EphemeralDisk = MIGRATE, status: str = "complete"
    ) -> Allocation:
        second = shell(
            script, number=2, disk=disk, previous_allocation=self.first.id, node_id="new-node"
        )
        self.servers.want(second)
        await self.servers.until(
            lambda: self.servers.status(second.id) in ("complete", "failed"), within_s=60
        )
        reported = self.servers.reported[second.id]
        assert reported.client_status == status, lines(reported)
        return reported


@pytest.mark.real_time
async def test_the_data_comes_from_the_other_node(tmp_path: Path) -> None:
    nodes = NodePair(tmp_path)
    async with nodes.running():
        reported = await nodes.follow(READ)
    assert any("Migrated 11 bytes of ephemeral disk" in line for line in lines(reported))


@pytest.mark.real_time
async def test_sticky_without_migrate_does_not_copy_data(tmp_path: Path) -> None:
    nodes = NodePair(tmp_path)
    async with nodes.running():
        await nodes.follow(NOTHING, STICKY)


@pytest.mark.real_time
async def test_migration_waits_for_the_previous_allocation_to_stop(tmp_path: Path) -> None:
    nodes = NodePair(tmp_path)
    async with nodes.running(
        f"trap 'echo last > local/last; exit 0' INT; {WRITE} sleep 600 & wait"
    ):
        stopping = msgspec.structs.replace(
            nodes.first, desired_status="stop", client_status="running"
        )
        nodes.servers.others[nodes.first.id] = stopping
        async with asyncio.TaskGroup() as group:
            following = group.create_task(nodes.follow("test -e local/last"))
            second_id = nodes.first.id.replace("00000001", "00000002")
            await nodes.servers.until(
                lambda: (
                    second_id in nodes.servers.reported
                    and any(
                        "Waiting for" in line for line in lines(nodes.servers.reported[second_id])
                    )
                )
            )
            nodes.old.servers.want(
                msgspec.structs.replace(nodes.first, desired_status="stop", alloc_modify_index=9)
            )
            await nodes.old.servers.until(
                lambda: nodes.old.servers.status(nodes.first.id) == "complete"
            )
            nodes.servers.others[nodes.first.id] = msgspec.structs.replace(
                stopping, client_status="complete"
            )
            await following


@pytest.mark.real_time
async def test_a_disk_that_exceeds_its_size_migrates_despite_a_connection_reset(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(disk_migration, "_RETRY_S", 0.01)
    nodes = NodePair(tmp_path)
    async with nodes.running():
        nodes.servers.cut = 3
        reported = await nodes.follow(READ, EphemeralDisk(migrate=True, size_mb=0))
    assert any("Retrying" in line and "connection reset" in line for line in lines(reported))


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("failure", "message"),
    [
        ("lost", "is not responding"),
        ("collected", "garbage collected"),
        ("forgotten", "garbage collected"),
    ],
)
async def test_the_task_starts_and_reports_the_loss_if_the_data_is_gone(tmp_path, failure, message):
    nodes = NodePair(tmp_path)
    async with nodes.running() as old:
        if failure == "lost":
            nodes.servers.down_nodes.add("old-node")
        elif failure == "collected":
            await old.sync.remove(nodes.first.id)
        else:
            del nodes.servers.others[nodes.first.id]
        reported = await nodes.follow(NOTHING)
    assert any("empty ephemeral disk" in line and message in line for line in lines(reported))
    assert not Path(nodes.new.directories.root(reported.id), ".migrating").exists()


@pytest.mark.real_time
@pytest.mark.parametrize("message", ["no path to the node", "does not fit", "is not terminal"])
async def test_the_task_does_not_start_without_data_that_still_exists(
    tmp_path, monkeypatch, message
):
    monkeypatch.setattr(disk_migration, "_RETRY_S", 0.01)
    monkeypatch.setattr(disk_migration, "END_WAIT_S", 0)
    nodes = NodePair(tmp_path)
    async with nodes.running(f"{WRITE} exec sleep 600" if "terminal" in message else WRITE) as old:
        known = nodes.servers.others[nodes.first.id]
        nodes.servers.others[known.id] = msgspec.structs.replace(known, client_status="complete")
        if "no path" in message:
            nodes.servers.neighbor = None
        elif "fit" in message:
            monkeypatch.setattr(disk_migration, "_FREE_SPACE_SHARE", 0)
        reported = await nodes.follow("true", status="failed")
        await old.sync.remove(known.id)
    assert any(message in line and "To start without it" in line for line in lines(reported))
    assert not Path(nodes.new.directories.root(reported.id), ".migrating").exists()


@pytest.mark.real_time
async def test_the_disk_survives_a_replacement_that_never_started(tmp_path):
    world = node(tmp_path)
    gate = tmp_path / "gate"
    first = shell(f"trap '' INT; {WRITE} until test -e {gate}; do sleep 0.05; done")
    second = shell("true", number=2, previous_allocation=first.id)
    third = shell(READ, number=3, previous_allocation=second.id)
    async with world.running():
        world.servers.want(first)
        await world.servers.until(Path(world.directories.root(first.id), "alloc/logs/other").exists)
        for old, new in ((first, second), (second, third)):
            world.servers.change(old.id, desired_status="stop")
            world.servers.want(new)
            await world.servers.until(lambda new=new: world.servers.status(new.id))
        gate.touch()
        await world.servers.until(lambda: world.servers.status(third.id) in ("complete", "failed"))
    assert world.servers.status(third.id) == "complete"
