"""Host volume endpoints: validation, node selection and node failures."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import msgspec
import pytest

from nomadpy.models import calls
from nomadpy.models.envelope import WriteOptions
from nomadpy.models.jobs.constraint import Constraint
from nomadpy.models.nodes.host_volume import (
    HostVolume,
    HostVolumeCapability,
    TaskGroupHostVolumeClaim,
)
from nomadpy.models.nodes.node import (
    DrainSpec,
    HostVolumeInfo,
    NodePool,
)
from nomadpy.rpc.dispatch import CallContext, Dispatcher
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import client, host_volumes, jobs, node_pools, search
from nomadpy.rpc.methods import nodes as node_methods
from nomadpy.runtime.errors import (
    DefiniteError,
    IndefiniteError,
    LogFormatError,
    NomadError,
    NotFoundError,
)
from tests.support.server.server_world import SECOND, FakeNode, World, body, job, running

MKDIR = {"plugins.host_volume.mkdir.version": "0.0.1"}
WRITER = HostVolumeCapability(attachment_mode="file-system", access_mode="single-node-writer")


def volume_request(name: str = "data", **kwargs: Any) -> HostVolume:
    fields: dict[str, Any] = {"plugin_id": "mkdir", "requested_capabilities": [WRITER]}
    return HostVolume(**{**fields, "name": name, **kwargs})


class VolumeNode:
    """A node that creates volumes on request and reports them when it registers."""

    def __init__(self, node: FakeNode) -> None:
        self.node = node
        self.calls: list[tuple[str, Any]] = []
        self.failure: NomadError | None = None
        self.hold: asyncio.Event | None = None
        self.dispatcher = Dispatcher()
        self.dispatcher.register(client.CREATE_VOLUME, self._handler("Create"))
        self.dispatcher.register(client.REGISTER_VOLUME, self._handler("Register"))
        self.dispatcher.register(client.DELETE_VOLUME, self._handler("Delete"))

    def _handler(self, method: str) -> Any:
        async def handle(_: CallContext, request: Any) -> Any:
            self.calls.append((method, request))
            if self.hold is not None:
                await self.hold.wait()
            if self.failure is not None:
                raise self.failure
            if method == "Create":
                return calls.ClientHostVolumeCreateReply(
                    volume_name=request.name,
                    volume_id=request.id,
                    host_path=f"/volumes/{request.id}",
                    capacity_bytes=request.requested_capacity_max_bytes,
                )
            if method == "Register":
                return calls.Empty()
            return calls.ClientHostVolumeDeleteReply(volume_name=request.name, volume_id=request.id)

        return handle

    async def report_volumes(self, *volumes: HostVolume) -> None:
        """Register with these volumes."""
        infos = {v.name: HostVolumeInfo(name=v.name, path=v.host_path, id=v.id) for v in volumes}
        await self.node.register(host_volumes=infos)


@asynccontextmanager
async def volume_node(world: World, **changes: Any) -> AsyncIterator[VolumeNode]:
    node = await world.node(f"n{sum(1 for _ in world.state.nodes())}")
    attributes = {**(node.node.attributes or {}), **MKDIR}
    await node.register(**{"attributes": attributes, **changes})
    new_node = VolumeNode(node)
    async with node.attached(new_node.dispatcher, *(s.address for s in world.servers)):
        yield new_node


async def create(world: World, volume: HostVolume, **options: Any) -> HostVolume:
    return await _written(world, host_volumes.CREATE, volume, **options)


async def register(world: World, volume: HostVolume, **options: Any) -> HostVolume:
    return await _written(world, host_volumes.REGISTER, volume, **options)


async def _written(
    world: World, method: Method[Any, Any], volume: HostVolume, **options: Any
) -> HostVolume:
    request = calls.HostVolumeWrite(volume=volume, options=WriteOptions(**options))
    response = body(await world.call(method, request))
    assert set(response) == {"Volume", "Warnings", "Index"}
    return msgspec.convert(response["Volume"], HostVolume)


async def rejection(
    world: World, volume: HostVolume, method: Method[Any, Any] = host_volumes.CREATE
) -> str:
    with pytest.raises(NomadError) as caught:
        await _written(world, method, volume)
    assert caught.value.status == 400
    return caught.value.message


async def delete(world: World, volume: HostVolume, *, force: bool = False) -> Any:
    request = calls.Write(id=volume.id, flags={"force": "true"} if force else {})
    return body(await world.call(host_volumes.DELETE, request))


def stored(world: World) -> list[HostVolume]:
    return list(world.state.host_volumes())


# -- create ---------------------------------------------------------------------------------------------------


async def test_created_volume_is_ready_with_the_nodes_response() -> None:
    async with running() as world, volume_node(world) as node:
        parameters = {"mode": "0750"}
        created = await create(
            world,
            volume_request(
                requested_capacity_min_bytes=1,
                requested_capacity_max_bytes=1 << 30,
                parameters=parameters,
            ),
        )
        ((method, request),) = node.calls
        assert (method, request.name, request.plugin_id) == ("Create", "data", "mkdir")
        assert (request.id, request.node_id) == (created.id, node.node.id)
        assert request.parameters == parameters
        assert (created.state, created.host_path) == ("ready", f"/volumes/{created.id}")
        assert (created.capacity_bytes, created.node_pool) == (1 << 30, "default")
        assert created.modify_index > created.create_index > 0
        assert stored(world) == [created]
        assert await world.get(host_volumes.GET, created.id) == msgspec.to_builtins(created)
        (row,) = await world.get(host_volumes.LIST)
        assert (row["ID"], row["Name"], row["State"]) == (created.id, "data", "ready")
        assert "HostPath" not in row


async def test_volume_is_pending_during_creation() -> None:
    async with running() as world, volume_node(world) as node:
        node.hold = asyncio.Event()
        async with asyncio.TaskGroup() as group:
            task = group.create_task(create(world, volume_request()))
            while not node.calls:
                await asyncio.sleep(0.01)
            (known,) = stored(world)
            assert (known.state, known.host_path) == ("pending", "")
            node.hold.set()
        assert task.result().state == "ready"


async def test_failed_creation_leaves_no_record() -> None:
    async with running() as world, volume_node(world) as node:
        node.failure = DefiniteError("disk on fire")
        with pytest.raises(
            NomadError, match=r'failed to create volume "data" on node .* disk on fire'
        ):
            await create(world, volume_request())
        assert stored(world) == []
        node.failure = IndefiniteError("no answer")
        with pytest.raises(IndefiniteError, match=r"no answer.*delete volume"):
            await create(world, volume_request())
        # The volume may exist, and could never be deleted without its record.
        (remaining,) = stored(world)
        assert remaining.state == "pending"
        node.failure = None
        await delete(world, remaining)
        assert (await create(world, volume_request())).state == "ready"


async def test_creation_on_a_disconnected_node_fails_with_a_reason() -> None:
    async with running() as world:
        node = await world.node()
        await node.register(attributes=MKDIR)
        message = await rejection(world, volume_request())
        assert f"node {node.id}: No path to node" in message
        assert stored(world) == []


async def test_retried_request_creates_one_volume() -> None:
    async with running() as world, volume_node(world) as node:
        first = await create(world, volume_request(), request_id="r1")
        retried = await create(world, volume_request(), request_id="r1")
        assert retried == first
        assert len(node.calls) == 1


@pytest.mark.slow
async def test_plugin_can_take_a_minute_through_any_server() -> None:
    async with running(3) as world, volume_node(world) as node:
        node.hold = asyncio.Event()
        asyncio.get_running_loop().call_later(55, node.hold.set)
        request = calls.HostVolumeWrite(volume=volume_request(), options=WriteOptions())
        response = await world.call(
            host_volumes.CREATE, request, at=world.followers[0], timeout_s=90
        )
        assert body(response)["Volume"]["State"] == "ready"
        assert len(node.calls) == 1


@pytest.mark.parametrize("power", [False, True])
async def test_creation_survives_leader_loss(power: bool) -> None:
    async with running(3) as world, volume_node(world) as node:
        node.hold = asyncio.Event()
        old, follower = world.leading, world.followers[0]
        request = calls.HostVolumeWrite(volume=volume_request(), options=WriteOptions())
        async with asyncio.TaskGroup() as group:
            response = group.create_task(world.call(host_volumes.CREATE, request, at=follower))
            while not node.calls:
                await asyncio.sleep(0.01)
            await old.crash(power=power)
            await world.has_leader(not_=old.process)
            node.hold.set()
        created = msgspec.convert(body(response.result())["Volume"], HostVolume)
        # On the retry, the node returns the volume that it already has.
        assert {request.id for _, request in node.calls} == {created.id}
        assert len(node.calls) > 1
        assert stored(world) == [created]
        assert created.state == "ready"


async def test_a_new_volume_avoids_disposable_nodes() -> None:
    async with running() as world, volume_node(world) as lasting, volume_node(world) as other:
        node = other.node
        await node.register(attributes={**node.node.attributes, "nomadpy.disposable": "true"})
        created = [await create(world, volume_request(f"v{number}")) for number in range(2)]
        assert {volume.node_id for volume in created} == {lasting.node.id}


async def test_feasible_node_with_the_fewest_volumes_is_chosen() -> None:
    async with (
        running() as world,
        volume_node(world) as first,
        volume_node(world) as other,
        volume_node(world, attributes={}),
    ):
        created = [await create(world, volume_request(f"v{number}")) for number in range(4)]
        nodes = [volume.node_id for volume in created]
        assert sorted(nodes) == sorted([first.node.id, other.node.id] * 2)
        assert len(set(nodes[:2])) == 2
        # Names are unique per node, so eventually no node is left.
        same = [await create(world, volume_request("same")) for _ in range(2)]
        assert {volume.node_id for volume in same} == {first.node.id, other.node.id}
        message = await rejection(world, volume_request("same"))
        assert "2 nodes" in message
        assert 'it already has a volume "same" in namespace "default"' in message
        assert 'it has no host volume plugin "mkdir"' in message


async def test_node_selection_uses_constraints_pool_capacity_and_plugin() -> None:
    async with running() as world:
        await world.call(node_pools.UPSERT, calls.NodePoolWrite(pool=NodePool(name="gpu")))
        async with volume_node(world) as node:
            rack = Constraint(l_target="${meta.rack}", operand="=", r_target="r9")
            for volume, reason in (
                (
                    volume_request(constraints=[rack]),
                    "constraint ${meta.rack} = r9 is not satisfied",
                ),
                (volume_request(node_pool="gpu"), 'its node pool is "default", not "gpu"'),
                (
                    volume_request(plugin_id="zfs"),
                    'it has no host volume plugin "zfs"; available plugins: mkdir',
                ),
                (volume_request(requested_capacity_min_bytes=1 << 60), "bytes of free disk space"),
            ):
                message = await rejection(world, volume)
                assert message.startswith(
                    f'no node is available for volume "data": 1 node ({node.node.node.name}): '
                )
                assert reason in message
                named = msgspec.structs.replace(volume, node_id=node.node.id)
                message = await rejection(world, named)
                assert message.startswith(
                    f'cannot place volume "data" on node {node.node.node.name}'
                )
            assert 'node pool "zz" does not exist' in await rejection(
                world, volume_request(node_pool="zz")
            )
            message = await rejection(world, volume_request(node_id="f" * 36))
            assert f'node "{"f" * 36}" does not exist' in message
            await node.node.heartbeat("down")
            assert "is not ready for placements" in await rejection(world, volume_request())
            assert node.calls == []


@pytest.mark.parametrize(
    ("invalid", "message"),
    [
        ({"name": ""}, "missing name"),
        ({"id": "nothing"}, 'invalid ID "nothing"'),
        ({"name": "x" * 129}, "name must be at most 128"),
        ({"name": "a\x00b"}, "printable characters"),
        ({"plugin_id": ""}, "missing plugin_id"),
        ({"requested_capabilities": None}, "at least one capability block"),
        (
            {"requested_capabilities": [HostVolumeCapability(access_mode="mine")]},
            'invalid attachment mode: ""; must be one of file-system, block-device',
        ),
        (
            {"requested_capabilities": [HostVolumeCapability(access_mode="mine")]},
            'invalid access mode: "mine"; must be one of single-node-reader-only',
        ),
        (
            {"requested_capacity_min_bytes": 9, "requested_capacity_max_bytes": 8},
            "capacity_max (8) must not be less than capacity_min (9)",
        ),
        ({"requested_capacity_min_bytes": -1}, "capacity must not be negative"),
        (
            {"constraints": [Constraint(operand="distinct_hosts", r_target="true")]},
            "constraint distinct_hosts is not allowed",
        ),
        ({"host_path": "/srv"}, "host_path is chosen by the plugin"),
        ({"id": "f" * 36}, f"volume {'f' * 36} not found in namespace"),
    ],
)
async def test_invalid_volume_is_rejected_with_a_reason(
    invalid: dict[str, Any], message: str
) -> None:
    async with running() as world, volume_node(world) as node:
        assert message in await rejection(world, volume_request(**invalid))
        assert node.calls == []
        assert stored(world) == []


async def test_all_errors_are_reported_together() -> None:
    async with running() as world:
        message = await rejection(world, HostVolume())
        assert "3 errors occurred" in message


async def test_existing_volume_is_updated_by_its_plugin_not_recreated() -> None:
    async with running() as world, volume_node(world) as node:
        created = await create(world, volume_request())
        updated = msgspec.structs.replace(created, requested_capacity_max_bytes=4096, host_path="")
        grown = await create(world, updated)
        assert (grown.id, grown.create_index, grown.capacity_bytes) == (
            created.id,
            created.create_index,
            4096,
        )
        assert [request.id for _, request in node.calls] == [created.id] * 2
        message = await rejection(world, msgspec.structs.replace(updated, name="other"))
        assert 'name cannot be changed from "data" to "other"' in message
        message = await rejection(
            world, msgspec.structs.replace(updated, requested_capacity_max_bytes=9)
        )
        assert "capacity_max (9) must not be less than the current capacity (4096)" in message
        node.failure = DefiniteError("cannot grow")
        with pytest.raises(NomadError, match="The volume is unchanged"):
            await create(
                world, msgspec.structs.replace(updated, requested_capacity_max_bytes=1 << 20)
            )
        assert stored(world) == [grown]


async def test_volumes_wait_until_every_server_can_read_them() -> None:
    async with running(log_formats=(1, 2)) as world, volume_node(world) as node:
        with pytest.raises(LogFormatError, match="nomadpy cluster finalize"):
            await create(world, volume_request())
        assert node.calls == []


async def test_request_cannot_set_server_owned_fields() -> None:
    async with running() as world, volume_node(world):
        fields = {"deleting": True, "state": "unavailable", "create_index": 7, "modify_time": 7}
        created = await create(world, volume_request(**fields))
        assert (created.deleting, created.state) == (False, "ready")
        assert created.create_index != 7
        assert created.modify_time > 7


# -- register -------------------------------------------------------------------------------------------------


async def test_existing_directory_is_registered_in_place() -> None:
    async with running() as world, volume_node(world, attributes={}) as node:
        existing = volume_request(
            "old", plugin_id="", node_id=node.node.id, host_path="/srv/old", capacity_bytes=9
        )
        registered = await register(world, existing)
        ((method, request),) = node.calls
        assert (method, request.host_path, request.capacity_bytes) == ("Register", "/srv/old", 9)
        assert (registered.state, registered.host_path, registered.capacity_bytes) == (
            "ready",
            "/srv/old",
            9,
        )
        assert registered.node_pool == "default"
        node.failure = DefiniteError("no such directory")
        with pytest.raises(NomadError, match="no such directory"):
            await register(world, msgspec.structs.replace(existing, name="older"))
        assert stored(world) == [registered]


async def test_registration_requires_a_location() -> None:
    async with running() as world:
        message = await rejection(world, volume_request(plugin_id=""), host_volumes.REGISTER)
        assert "missing node_id" in message
        assert "host_path must be the absolute path" in message


# -- delete ---------------------------------------------------------------------------------------------------


async def test_delete_removes_the_volume_from_its_node_and_the_state() -> None:
    async with running() as world, volume_node(world) as node:
        created = await create(world, volume_request())
        assert (await delete(world, created))["Index"] > created.modify_index
        assert stored(world) == []
        method, request = node.calls[-1]
        assert (method, request.id, request.plugin_id) == ("Delete", created.id, "mkdir")
        with pytest.raises(NotFoundError, match="volume not found"):
            await delete(world, created)


async def test_a_volume_whose_node_does_not_remove_it_stays_unless_forced() -> None:
    async with running() as world, volume_node(world) as node:
        created = await create(world, volume_request())
        node.failure = DefiniteError("device is busy")
        with pytest.raises(
            NomadError, match=r"failed to delete .* device is busy.* force the deletion"
        ):
            await delete(world, created)
        (remaining,) = stored(world)
        assert remaining.state == "ready"
        await delete(world, created, force=True)
        assert stored(world) == []


async def test_forced_deletion_gives_up_on_an_allocation_that_was_kept_on_a_down_node() -> None:
    async with running() as world, volume_node(world) as node:
        created = await create(world, volume_request())
        await node.report_volumes(created)
        await world.register(job_with_volume())
        await world.settled()
        await node.node.obey()
        await node.node.heartbeat("down")
        await world.until(lambda: node.node.allocs()[0].client_status == "unknown")
        await delete(world, created, force=True)
        assert stored(world) == []
        assert [alloc.client_status for alloc in node.node.allocs()] == ["lost"]


async def test_a_volume_that_allocations_use_is_not_deleted_even_by_force() -> None:
    async with running() as world, volume_node(world) as node:
        created = await create(world, volume_request())
        await node.report_volumes(created)
        await world.register(job_with_volume())
        await world.settled()
        (alloc,) = node.node.wanted()
        for force in (False, True):
            with pytest.raises(NomadError, match=f"in use by allocations: {alloc.id}") as caught:
                await delete(world, created, force=force)
            assert caught.value.status == 400
        assert [method for method, _ in node.calls] == ["Create"]
        response = await world.get(host_volumes.GET, created.id)
        assert [row["ID"] for row in response["Allocations"]] == [alloc.id]
        await world.call(jobs.DEREGISTER, calls.JobDeregister(job_id="db"))
        await world.settled()
        response = await world.get(host_volumes.GET, created.id)
        assert [row["ID"] for row in response["Allocations"]] == [alloc.id], "it is still stopping"
        await node.node.obey()
        assert not (await world.get(host_volumes.GET, created.id)).get("Allocations")


async def test_only_the_capacity_of_a_volume_in_use_can_change() -> None:
    async with running() as world, volume_node(world) as node:
        created = await create(world, volume_request())
        await node.report_volumes(created)
        await world.register(job_with_volume())
        await world.settled()
        (alloc,) = node.node.wanted()
        same = msgspec.structs.replace(created, host_path="")
        first = same.requested_capabilities[0]
        reader = msgspec.structs.replace(first, access_mode="single-node-reader-only")
        for change in ({"requested_capabilities": [reader]}, {"parameters": {"mode": "0700"}}):
            with pytest.raises(NomadError, match=f"{alloc.id}. To change its (capab|param)\\w+,"):
                await create(world, msgspec.structs.replace(same, **change))
        assert len(node.calls) == 1
        updated = msgspec.structs.replace(same, requested_capacity_max_bytes=4096)
        assert (await create(world, updated)).capacity_bytes == 4096


@pytest.mark.parametrize("name", ["data", "other"])
async def test_an_empty_duplicate_of_a_volume_in_use_gets_a_warning(name: str) -> None:
    async with running() as world, volume_node(world) as node:
        first = await create(world, volume_request())
        await node.report_volumes(first)
        await world.register(job_with_volume())
        await world.settled()
        async with volume_node(world, name="n1"):
            request = calls.HostVolumeWrite(volume=volume_request(name))
            response = body(await world.call(host_volumes.CREATE, request))
        assert (first.id in response["Warnings"]) == (name == "data")


# -- effects on jobs and reads ---------------------------------------------------------------------


def job_with_volume(name: str = "db", **kwargs: Any) -> dict[str, Any]:
    volume = {"Name": "v", "Type": "host", "Source": "data", **kwargs}
    actual_job: dict[str, Any] = job(name)
    actual_job["TaskGroups"][0]["Volumes"] = {"v": volume}
    actual_job["TaskGroups"][0]["Count"] = 1
    return actual_job


async def test_blocked_job_is_placed_once_its_volume_exists() -> None:
    async with running() as world, volume_node(world) as node:
        await world.register(job_with_volume())
        await world.settled()
        assert node.node.wanted() == []
        created = await create(world, volume_request())
        await world.settled()
        assert node.node.wanted() == []
        await node.report_volumes(created)
        (alloc,) = await world.until(node.node.wanted, "the job to be placed")
        assert alloc.job_id == "db"


async def test_system_job_is_placed_when_a_node_gets_its_volume() -> None:
    async with running() as world, volume_node(world) as first, volume_node(world) as other:
        job_spec = {**job_with_volume(), "Type": "system"}
        await first.report_volumes(await create(world, volume_request(node_id=first.node.id)))
        await world.register(job_spec)
        await world.settled()
        assert (len(first.node.wanted()), len(other.node.wanted())) == (1, 0)
        await other.report_volumes(await create(world, volume_request(node_id=other.node.id)))
        await world.until(other.node.wanted, "the system job to be placed")


async def test_sticky_allocation_stops_during_a_drain_and_returns_afterward() -> None:
    async with running() as world, volume_node(world) as first, volume_node(world) as other:
        await first.report_volumes(await create(world, volume_request(node_id=first.node.id)))
        await world.register(job_with_volume(Sticky=True))
        await world.settled()
        await other.report_volumes(await create(world, volume_request(node_id=other.node.id)))
        nodes = [first.node, other.node]
        await world.sync_until(nodes, lambda: first.node.allocs()[0].client_status == "running")
        drain = calls.NodeDrainWrite(node_id=first.node.id, spec=DrainSpec(deadline=3600 * SECOND))
        await world.call(node_methods.DRAIN, drain)
        await world.sync_until(nodes, lambda: first.node.allocs()[0].client_status == "complete")
        await world.until(
            lambda: world.state.node(first.node.id).drain_strategy is None, "the drain to end"
        )
        assert first.node.wanted() == other.node.wanted() == []
        again = calls.NodeEligibilityWrite(node_id=first.node.id, eligibility="eligible")
        await world.call(node_methods.ELIGIBILITY, again)
        await world.until(first.node.wanted, "the job to be placed again")
        assert other.node.wanted() == []


async def test_volume_availability_follows_node_status() -> None:
    async with running() as world, volume_node(world) as node:
        created = await create(world, volume_request())
        await node.report_volumes(created)
        await node.node.heartbeat("down")
        assert stored(world)[0].state == "unavailable"
        await node.node.heartbeat("ready")
        assert stored(world)[0].state == "ready"


async def test_lists_are_filtered_and_paginated() -> None:
    async with running() as world, volume_node(world) as holder, volume_node(world):
        created = sorted(
            [(await create(world, volume_request(f"v{n}"))) for n in range(4)], key=lambda v: v.id
        )
        rows = await world.get(host_volumes.LIST, flags={"node_id": holder.node.id})
        assert [r["ID"] for r in rows] == [v.id for v in created if v.node_id == holder.node.id]
        assert await world.get(host_volumes.LIST, flags={"node_pool": "gpu"}) == []
        assert await world.get(host_volumes.LIST, namespace="elsewhere") == []
        assert len(await world.get(host_volumes.LIST, namespace="*")) == 4
        (row,) = await world.get(host_volumes.LIST, prefix=created[2].id[:8])
        assert row["ID"] == created[2].id
        first = await world.read(host_volumes.LIST, per_page=3)
        assert [r["ID"] for r in body(first)] == [v.id for v in created[:3]]
        assert first.next_token == f"default.{created[3].id}"
        (row,) = await world.get(host_volumes.LIST, per_page=3, next_token=first.next_token)
        assert row["ID"] == created[3].id
        filtered = await world.get(host_volumes.LIST, filter='Name == "v2"')
        assert [r["Name"] for r in filtered] == ["v2"]
        matches = await world.get(
            search.PREFIX, created[0].id[:6], flags={"context": "host_volumes"}
        )
        assert matches["Matches"]["host_volumes"] == [created[0].id]


async def test_a_read_waits_for_a_volume_to_change() -> None:
    async with running() as world, volume_node(world):
        created = await create(world, volume_request())
        async with asyncio.TaskGroup() as group:
            waiting = group.create_task(
                world.get(
                    host_volumes.GET, created.id, min_index=created.modify_index, wait_ns=10**12
                )
            )
            await asyncio.sleep(1)
            assert not waiting.done()
            updated = msgspec.structs.replace(created, parameters={"a": "b"}, host_path="")
            await create(world, updated)
        assert waiting.result()["Parameters"] == {"a": "b"}


async def test_claims_are_listed_filtered_and_deleted() -> None:
    async with running() as world, volume_node(world) as node:
        created = await create(world, volume_request())
        await node.report_volumes(created)
        await world.register(job_with_volume(Sticky=True))
        await world.settled()
        (alloc,) = node.node.wanted()
        (row,) = await world.get(host_volumes.LIST_CLAIMS)
        claim = msgspec.convert(row, TaskGroupHostVolumeClaim)
        assert (claim.alloc_id, claim.volume_id, claim.volume_name) == (
            alloc.id,
            created.id,
            "data",
        )
        for flags, matches in (
            ({"job_id": "db"}, True),
            ({"job_id": "web"}, False),
            ({"task_group": claim.task_group_name, "volume_name": "data"}, True),
            ({"volume_name": "logs"}, False),
        ):
            assert (await world.get(host_volumes.LIST_CLAIMS, flags=flags) == [row]) is matches
        assert await world.get(host_volumes.LIST_CLAIMS, prefix=claim.id[:4]) == [row]
        await world.call(host_volumes.DELETE_CLAIM, calls.Write(id=claim.id))
        assert await world.get(host_volumes.LIST_CLAIMS) == []
        with pytest.raises(NotFoundError, match="volume claim not found"):
            await world.call(host_volumes.DELETE_CLAIM, calls.Write(id=claim.id))


async def test_group_can_move_after_its_claim_is_deleted() -> None:
    async with running() as world, volume_node(world) as holder, volume_node(world) as other:
        first = await create(world, volume_request(node_id=holder.node.id))
        await holder.report_volumes(first)
        await world.register(job_with_volume(Sticky=True))
        await world.settled()
        await holder.node.obey()
        second = await create(world, volume_request(node_id=other.node.id))
        await other.report_volumes(second)
        await holder.node.heartbeat("down")
        await world.settled()
        assert other.node.wanted() == []
        (row,) = await world.get(host_volumes.LIST_CLAIMS)
        assert row["VolumeID"] == first.id
        await world.call(host_volumes.DELETE_CLAIM, calls.Write(id=row["ID"]))
        (alloc,) = await world.until(other.node.wanted, "the job to be placed")
        (row,) = await world.get(host_volumes.LIST_CLAIMS)
        assert (row["VolumeID"], row["AllocID"]) == (second.id, alloc.id)
