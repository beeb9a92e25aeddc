"""Host volumes in a full agent: reporting them, and mounting existing or missing ones."""

import asyncio
from pathlib import Path
from typing import Any

import msgspec
import pytest

from nomadpy.agent.alloc_dir.task_dir import HostDirectories
from nomadpy.agent.drivers.raw_exec import RawExecDriver, RawExecPolicy
from nomadpy.agent.state.local_state import SQLiteState
from nomadpy.models import calls
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls.volume_replicas import ReplicaRequest, ReplicatedVolume
from nomadpy.models.jobs.job import VolumeRequest
from nomadpy.models.jobs.task_blocks import VolumeMount
from nomadpy.models.nodes.node import HostVolumeInfo
from nomadpy.rpc.methods import client
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.errors import ConnectionLostError
from tests.agent.test_endpoints import SERVER_CONTEXT, Node
from tests.support.agent.agent_world import RunningAgent, World, allocation, host_alloc_id, task

VOLUME_ID = "11111111-2222-4333-8444-555555555555"


def alloc_with_volume(script: str = "", *, source: str = "data", **kwargs: Any) -> Allocation:
    """An allocation of one task with the volume at `data` of its directory."""
    task_spec = task(volume_mounts=[VolumeMount(volume="v", destination="data")])
    if script:
        config = {"command": "/bin/sh", "args": ["-c", script]}
        task_spec = msgspec.structs.replace(task_spec, config=config)
    request = VolumeRequest(name="v", type="host", source=source)
    return allocation(
        task_spec,
        id=host_alloc_id(kwargs.get("number", 1)),
        group={"volumes": {"v": request}},
        **kwargs,
    )


def create(volume_id: str = VOLUME_ID, name: str = "data") -> calls.ClientHostVolumeCreateRequest:
    return calls.ClientHostVolumeCreateRequest(
        id=volume_id, name=name, node_id="n", plugin_id="mkdir"
    )


def delete() -> calls.ClientHostVolumeDeleteRequest:
    return calls.ClientHostVolumeDeleteRequest(
        id=VOLUME_ID, name="data", node_id="n", plugin_id="mkdir"
    )


def event_messages(alloc: Allocation) -> list[str]:
    assert alloc.task_states is not None
    return [event.display_message for event in alloc.task_states["task"].events or []]


async def test_a_missing_volume_fails_the_task_with_an_event() -> None:
    world = World()
    alloc = alloc_with_volume(source="gone")
    world.servers.want(alloc)
    async with world.running():
        await world.servers.until(lambda: world.servers.status(alloc.id) == "failed")
    assert any(
        "volume 'gone' is not on this node" in line
        for line in event_messages(world.servers.reported[alloc.id])
    )
    assert world.driver.started == []


@pytest.mark.real_time
async def test_a_directory_that_vanished_fails_the_task_with_an_event_that_names_it(
    tmp_path: Path,
) -> None:
    world = World()
    alloc = alloc_with_volume()
    world.servers.want(alloc)
    static = {"data": HostVolumeInfo(name="data", path=f"{tmp_path}/none")}
    async with world.running(host_volumes=static):
        await world.servers.until(lambda: world.servers.status(alloc.id) == "failed")
    lines = event_messages(world.servers.reported[alloc.id])
    assert any(f"volume 'data': {tmp_path}/none does not exist" in line for line in lines)


@pytest.mark.real_time
async def test_volume_changes_are_reported_immediately(tmp_path: Path) -> None:
    world = World()
    options = {
        "host_volumes_dir": str(tmp_path / "volumes"),
        "host_volume_plugin_dir": str(tmp_path / "plugins"),
        "host_volumes": {"fixed": HostVolumeInfo(name="fixed", path="/srv")},
    }
    async with world.running(**options) as agent:
        await world.servers.until(lambda: len(world.servers.registrations) >= 1)
        node = world.servers.registrations[0]
        assert (node.attributes or {})["plugins.host_volume.mkdir.version"] == "0.0.1"
        assert (node.attributes or {})["kernel.name"] == "linux"
        assert sorted(node.host_volumes or {}) == ["fixed"]
        await agent.volumes.create(None, create())
        path = f"{tmp_path}/volumes/{VOLUME_ID}"
        expected = HostVolumeInfo(name="data", path=path, id=VOLUME_ID)
        await world.servers.until(
            lambda: _reported_volumes(world).get("data") == expected, within_s=30
        )
        await agent.volumes.delete(None, delete())
        await world.servers.until(lambda: "data" not in _reported_volumes(world), within_s=30)
        await agent.volumes.create(None, create())
    # A restarted agent reports the volume in its first registration.
    first = len(world.servers.registrations)
    async with world.running(**options):
        await world.servers.until(lambda: len(world.servers.registrations) > first, within_s=30)
        assert (world.servers.registrations[first].host_volumes or {})["data"] == expected


@pytest.mark.real_time
async def test_processes_share_a_volume_over_a_restart_of_the_agent(tmp_path: Path) -> None:
    world = World()
    options = {"host_volumes_dir": str(tmp_path / "volumes")}

    def next_agent() -> Any:
        world.state = SQLiteState(tmp_path / "client.db")  # type: ignore[assignment]
        world.directories = HostDirectories(tmp_path / "allocs", mount_secrets=False)  # type: ignore[assignment]
        world.driver = RawExecDriver(SystemClock(), RawExecPolicy(enabled=True))  # type: ignore[assignment]
        return world.running(**options)

    writer = alloc_with_volume("echo rows > data/db", kind="batch")
    reader = alloc_with_volume(
        "test $(cat data/db) = rows && echo ok > data/seen", number=2, kind="batch"
    )
    async with next_agent() as agent:
        await world.servers.until(lambda: world.servers.registrations, within_s=30)
        await agent.volumes.create(None, create())
        world.servers.want(writer)
        await world.servers.until(lambda: world.servers.status(writer.id) == "complete")
    async with next_agent() as agent:
        world.servers.want(reader)
        await world.servers.until(lambda: world.servers.status(reader.id) == "complete")
        volume = tmp_path / "volumes" / VOLUME_ID
        assert (volume / "seen").read_text() == "ok\n"
        # Removing the allocations deletes their symlinks, not the targets.
        await agent.sync.remove(writer.id)
        await agent.sync.remove(reader.id)
        assert (volume / "db").read_text() == "rows\n"


async def call_during_startup(agent, method, request):
    dispatcher = Node(agent).dispatcher
    call = asyncio.create_task(dispatcher.dispatch_local(method, request, SERVER_CONTEXT))
    await asyncio.sleep(0.05)
    async with RunningAgent(agent):
        await asyncio.wait([call])
    return call.result()


@pytest.mark.real_time
async def test_requests_to_a_starting_agent_wait_for_its_volumes(tmp_path):
    world = World()
    options = {"host_volumes_dir": str(tmp_path)}
    await call_during_startup(world.agent(**options), client.CREATE_VOLUME, create())
    assert (tmp_path / VOLUME_ID).is_dir()
    await call_during_startup(world.agent(**options), client.DELETE_VOLUME, delete())
    assert not (tmp_path / VOLUME_ID).exists()
    assert await world.state.volumes() == []


@pytest.mark.real_time
async def test_a_volume_of_a_running_task_is_not_deleted(tmp_path: Path) -> None:
    world = World()
    async with world.running(host_volumes_dir=str(tmp_path / "volumes")) as agent:
        await world.servers.until(lambda: world.servers.registrations, within_s=30)
        await agent.volumes.create(None, create())
        alloc = alloc_with_volume()
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        (volume,) = world.driver.configs[-1].volumes
        assert (volume.name, volume.path) == ("data", f"{tmp_path}/volumes/{VOLUME_ID}")
        with pytest.raises(Exception, match=f"in use by allocation {alloc.id}"):
            await agent.volumes.delete(None, delete())
        world.servers.want(msgspec.structs.replace(alloc, desired_status="stop"))
        await world.servers.until(lambda: world.servers.status(alloc.id) == "complete")
        await agent.volumes.delete(None, delete())
        assert not Path(volume.path).exists()


@pytest.mark.real_time
async def test_a_replica_action_that_an_agent_restart_interrupts_can_be_retried(
    tmp_path, monkeypatch
):
    async def slow_work(*_):
        started.set()
        await asyncio.Event().wait()

    monkeypatch.setattr("nomadpy.agent.volumes.replicas.target.Target._work", slow_work)
    world, started = World(), asyncio.Event()
    volume = ReplicatedVolume(id=VOLUME_ID, namespace="default", name="data")
    request = ReplicaRequest(node_id="n", volume=volume, action="delete")
    async with world.running(host_volumes_dir=str(tmp_path)) as agent:
        await world.servers.until(lambda: world.servers.registrations, within_s=30)
        dispatch = Node(agent).dispatcher.dispatch_local
        interrupted = asyncio.create_task(dispatch(client.REPLICA, request, SERVER_CONTEXT))
        await started.wait()
    with pytest.raises(ConnectionLostError, match="shutting down"):
        await interrupted
    with pytest.raises(ConnectionLostError, match="shutting down"):
        await dispatch(client.REPLICA, request, SERVER_CONTEXT)


def _reported_volumes(world: World) -> dict[str, HostVolumeInfo]:
    return (
        (world.servers.registrations[-1].host_volumes or {}) if world.servers.registrations else {}
    )
