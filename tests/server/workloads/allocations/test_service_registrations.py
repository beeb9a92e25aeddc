"""ServiceRegistration RPCs: agent reports, lists and instance selection."""

import asyncio
from typing import Any

import pytest

from nomadpy.models import calls
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.rpc.methods import allocs, jobs, nodes, service_registrations
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError, PermissionDeniedError
from nomadpy.server.kernel.reads.listing import STEP
from nomadpy.server.workloads.allocations.service_registrations import Choice, _Names
from tests.support.server.server_world import FakeNode, World, job, running


def service(name: str, number: int = 1, **kwargs: Any) -> ServiceRegistration:
    fields = {"service_name": name, "address": "10.0.0.1", "port": 8000 + number, "tags": []}
    return ServiceRegistration(id=f"_{name}-{number}", **{**fields, **kwargs})


async def report(
    world: World,
    node: FakeNode,
    services: dict[str, list[ServiceRegistration]],
    *,
    full: bool = False,
    secret: str | None = None,
) -> str:
    """The mark that the node gets."""
    request = calls.ServiceReport(
        node_id=node.id,
        secret_id=node.node.secret_id if secret is None else secret,
        services=services,
        whole=full,
    )
    reply = await world.call(service_registrations.REPORT, request)
    return str(reply.mark)


async def placed(world: World, name: str = "web", **kwargs: Any) -> tuple[FakeNode, str]:
    """A node, and the id of an allocation on it."""
    node = await world.node()
    await world.register(job(name, **kwargs))
    await world.settled()
    return node, node.wanted()[0].id


async def test_lists_show_names_with_the_tags_of_all_instances() -> None:
    async with running() as world:
        node, alloc_id = await placed(world)
        assert await world.get(service_registrations.LIST) == []
        rows = [service("web", 1, tags=["v1"]), service("web", 2, tags=["v2", "v1"]), service("db")]
        await report(world, node, {alloc_id: rows})
        services = [
            {"ServiceName": "db", "Tags": []},
            {"ServiceName": "web", "Tags": ["v1", "v2"]},
        ]
        for namespace in ("default", "*"):
            listed = await world.get(service_registrations.LIST, namespace=namespace)
            assert listed == [{"Namespace": "default", "Services": services}]
        assert await world.get(service_registrations.LIST, namespace="other") == []
        for method, name in ((allocs.SERVICES, alloc_id), (jobs.SERVICES, "web")):
            result = await world.get(method, name)
            assert [row["ID"] for row in result] == ["_db-1", "_web-1", "_web-2"]
        with pytest.raises(NotFoundError, match="alloc not found"):
            await world.get(allocs.SERVICES, "11111111-2222-4333-8444-555555555555")


def test_many_names_are_sorted_in_steps() -> None:
    names, wanted = _Names(), [f"s{number:04}" for number in range(5 * STEP)]
    for name in reversed(wanted):
        names.add(service(name, namespace="default"))
    assert len(list(names.sort())) == 5
    assert [service.service_name for service in names.stubs[0].services] == wanted


async def test_a_service_is_read_in_pages_and_filtered() -> None:
    async with running() as world:
        node, alloc_id = await placed(world)
        rows = [service("web", n, status="failure" if n == 2 else "") for n in range(3)]
        await report(world, node, {alloc_id: rows})
        first = await world.read(service_registrations.GET_SERVICE, "web", per_page=2)
        assert first.next_token == "default._web-2"
        rest = await world.get(
            service_registrations.GET_SERVICE, "web", next_token=first.next_token
        )
        assert [(row["ID"], row.get("Status")) for row in rest] == [("_web-2", "failure")]
        passing = await world.get(
            service_registrations.GET_SERVICE, "web", filter='Status != "failure"', namespace="*"
        )
        assert [row["ID"] for row in passing] == ["_web-0", "_web-1"]
        assert "Status" not in passing[0]


async def test_a_reader_of_one_service_waits_only_for_its_changes() -> None:
    async with running() as world:
        node, alloc_id = await placed(world)
        await report(world, node, {alloc_id: [service("web")]})
        first = await world.read(service_registrations.GET_SERVICE, "web")
        waiting = asyncio.create_task(
            world.read(service_registrations.GET_SERVICE, "web", min_index=first.index)
        )
        await report(world, node, {alloc_id: [service("web"), service("db")]})
        await asyncio.sleep(5)
        assert not waiting.done()
        await report(world, node, {alloc_id: [service("db")]})
        assert (await waiting).body == b"[]"


async def test_unchanged_report_is_not_written() -> None:
    async with running() as world:
        node, alloc_id = await placed(world)
        mark = await report(world, node, {alloc_id: [service("web")]})
        index = world.state.table_index("services")
        assert await report(world, node, {alloc_id: [service("web")]}, full=True) == mark
        assert world.state.table_index("services") == index
        beat = calls.NodeHeartbeat(node_id=node.id, secret_id=node.node.secret_id, status="ready")
        assert (await world.call(nodes.HEARTBEAT, beat)).services == mark
        await world.write(service_registrations.DELETE, "_web-1")
        assert (await world.call(nodes.HEARTBEAT, beat)).services != mark
        with pytest.raises(NotFoundError, match="service registration not found"):
            await world.write(service_registrations.DELETE, "_web-1")


@pytest.mark.parametrize("status", ["down", "disconnected"])
async def test_a_report_from_an_unresponsive_node_is_requested_again_when_it_is_ready(status):
    async with running(heartbeat_min_ttl_s=10.0) as world:
        disconnect = {"Disconnect": {"LostAfter": 3600 * 10**9}}
        node, alloc_id = await placed(world, group=disconnect if status == "disconnected" else {})
        await world.until(lambda: world.state.node(node.id).status == status, seconds=120)
        mark = await report(world, node, {alloc_id: [service("web")]})
        assert await world.get(service_registrations.LIST) == []
        assert mark
        assert (await node.heartbeat()).services != mark


async def test_a_report_needs_the_secret_of_the_node() -> None:
    async with running() as world:
        node, alloc_id = await placed(world)
        with pytest.raises(PermissionDeniedError):
            await report(world, node, {alloc_id: [service("web")]}, secret="wrong")
        with pytest.raises(InvalidRequestError, match="1001 services; the limit is 1000"):
            await report(world, node, {alloc_id: [service("web", n) for n in range(1001)]})
        assert await world.get(service_registrations.LIST) == []


# -- choose -----------------------------------------------------------------------------------------------


def choose(rows, text):
    choice = Choice(text)
    for row in rows:
        choice.add(row)
    return choice.rows()


def test_a_key_always_gets_the_same_instances_and_loses_only_those_that_end() -> None:
    rows = [service("web", number) for number in range(20)]
    chosen = {key: choose(rows, f"3|{key}") for key in map(str, range(50))}
    assert all(len(part) == 3 for part in chosen.values())
    assert len({row.id for part in chosen.values() for row in part}) == 20
    for key, part in chosen.items():
        assert choose(rows[::-1], f"3|{key}") == part
        remaining = choose([row for row in rows if row is not part[1]], f"3|{key}")
        assert (remaining[0], remaining[1]) == (part[0], part[2])


def test_selection_is_stable_across_releases() -> None:
    # Servers of several versions answer for one cluster, and the order is Nomad's.
    rows = [service("web", number, namespace="default", tags=["v1"]) for number in range(4)]
    assert [row.port for row in choose(rows, "4|blue")] == [8003, 8001, 8000, 8002]
    assert [row.port for row in choose(rows, "4|green")] == [8003, 8002, 8001, 8000]


@pytest.mark.parametrize("text", ["1", "1|", "|key", "x|key", "-1|key", "²|key", "1" * 10 + "|k"])
async def test_invalid_choose_parameter_is_rejected(text: str) -> None:
    async with running() as world:
        with pytest.raises(InvalidRequestError, match="must be in form '<number>"):
            await world.get(service_registrations.GET_SERVICE, "web", flags={"choose": text})
