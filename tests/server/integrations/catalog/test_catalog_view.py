"""Consul's view of job services. Expected values are from Nomad 1.11.3 registering the same service in Consul 1.7.3."""

import asyncio
from typing import Any

import pytest

from nomadpy.feature_state.catalog import upkeep
from nomadpy.feature_state.catalog.schema import NAME_CLAIMS
from nomadpy.models import calls
from nomadpy.models.consul.catalog import CheckState, ServiceDetails, TaggedAddress
from nomadpy.models.jobs.service import ReportedService
from nomadpy.rpc.methods import catalog, service_registrations
from nomadpy.runtime.errors import InvalidRequestError
from tests.support.server.catalog_world import client, ports, put, share
from tests.support.server.server_world import FakeNode, World, job, running


def service(name: str, port: int = 80, status: Any = "passing") -> ReportedService:
    details = ServiceDetails(
        meta={"version": "1"},
        tagged_addresses={"wan": TaggedAddress(address="1.2.3.4", port=80)},
        passing_weight=5,
        warning_weight=2,
        checks=[CheckState(id=f"check-{name}-{port}", name="alive", status=status, type="http")],
    )
    return ReportedService(
        id=f"_{name}-{port}",
        service_name=name,
        address="10.0.0.1",
        port=port,
        tags=["a", f"P{port}"],
        details=details,
    )


async def report(world: World, node: FakeNode, *rows: ReportedService) -> None:
    if not node.wanted():
        await world.register(job())
        await world.settled()
    services = {node.wanted()[0].id: list(rows)}
    request = calls.ServiceReport(node_id=node.id, secret_id=node.node.secret_id, services=services)
    await world.call(service_registrations.REPORT, request)


async def test_a_job_service_matches_nomads_consul_registration() -> None:
    async with running() as world:
        await report(world, await client(world), service("web"))
        (row,) = await world.get(catalog.HEALTH_SERVICE, "WEB")
        own = {"Address": "10.0.0.1", "Port": 80}
        assert {key: row["Service"][key] for key in row["Service"] if "Index" not in key} == {
            "ID": "_web-80",
            "Service": "web",
            "Tags": ["a", "P80"],
            "Address": "10.0.0.1",
            "TaggedAddresses": {
                "lan_ipv4": own,
                "wan": {"Address": "1.2.3.4", "Port": 80},
                "wan_ipv4": own,
            },
            "Meta": {"external-source": "nomad", "version": "1"},
            "Port": 80,
            "Weights": {"Passing": 5, "Warning": 2},
            "EnableTagOverride": False,
            "Proxy": {"MeshGateway": {}, "Expose": {}},
            "Connect": {},
        }
        assert [
            (check["CheckID"], check["ServiceName"], check["Status"]) for check in row["Checks"]
        ] == [
            ("serfHealth", "", "passing"),
            ("check-web-80", "web", "passing"),
        ]
        assert await world.get(catalog.SERVICES) == {
            "consul": [],
            "nomad": ["http", "rpc"],
            "nomad-client": ["http"],
            "web": ["a", "P80"],
        }
        assert "_web-80" in (await world.get(catalog.NODE, "n0"))["Services"]
        assert await world.get(catalog.NODE, "missing") is None
        (in_nomad,) = await world.get(service_registrations.GET_SERVICE, "web")
        assert not {"Details", "Provider"} & in_nomad.keys()


async def test_flags_and_filters_narrow_the_instances() -> None:
    async with running() as world:
        rows = (service("web", 1), service("web", 2, "warning"), service("web", 3, "critical"))
        await report(world, await client(world), *rows)
        assert await ports(world, "web") == await ports(world, "web", passing="false") == [1, 2, 3]
        assert await ports(world, "web", passing="") == [1]
        assert await ports(world, "web", tag="a\np2") == [2]
        assert await ports(world, "web", **{"node-meta": "rack:nowhere"}) == []
        filtered = await world.get(catalog.SERVICE, "web", filter="ServicePort == 3")
        assert [row["ServiceID"] for row in filtered] == ["_web-3"]
        warned = await world.get(catalog.HEALTH_STATE, "warning")
        assert [row["CheckID"] for row in warned] == ["check-web-2"]
        with pytest.raises(InvalidRequestError, match="No path to datacenter"):
            await ports(world, "web", dc="mars")


async def test_a_blocking_query_returns_only_for_changes_to_its_own_service() -> None:
    async with running() as world:
        node = await client(world)
        await report(world, node, service("web"))

        async def blocked() -> asyncio.Task[Any]:
            index = (await world.read(catalog.HEALTH_SERVICE, "web")).index
            task = asyncio.create_task(world.read(catalog.HEALTH_SERVICE, "web", min_index=index))
            await world.node("n9")
            await put(world, catalog.REGISTER_SERVICE, {"Name": "other", "Port": index})
            await asyncio.sleep(5)
            assert not task.done()
            return task

        changes = (
            lambda: report(world, node, service("web", status="warning")),
            lambda: put(world, catalog.NODE_MAINTENANCE, enable="true"),
            lambda: node.register(meta={"rack": "r1"}),
            lambda: report(world, node),
            lambda: report(world, node, service("web")),
        )
        for change in changes:
            waiting = await blocked()
            await change()
            await asyncio.wait_for(waiting, 1)


@pytest.mark.parametrize(("readers", "kept"), [((), 0), (("*",), 2)])
async def test_names_that_differ_in_every_allocation_do_not_pile_up(
    readers: tuple[str, ...], kept: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(upkeep, "MAX_CLAIMS_WITH_INTERPOLATED", 2)
    async with running() as world:
        node = await client(world)
        await share(world, "default", *readers)
        await world.register(job(group={"Services": [{"Name": "web-${NOMAD_ALLOC_INDEX}"}]}))
        await world.settled()
        for number in range(5):
            await report(world, node, service(f"web-{number}"))
            await report(world, node)
        assert len(world.state.rows(NAME_CLAIMS)) == kept
