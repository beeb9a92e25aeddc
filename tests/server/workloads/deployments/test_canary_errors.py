"""A deployment fails when nodes report too many errors from its canaries."""

import asyncio

import pytest

from nomadpy.models.calls.services import (
    CanaryTraffic,
    IngressTraffic,
    ServiceTraffic,
    TrafficReport,
)
from nomadpy.rpc.methods import scaling
from tests.support.server.routed_jobs import service_job
from tests.support.server.server_world import rolling, running


def site(style, canaries=1):
    ingress = {"HostNames": ["a.example.org"], "CanaryMaxErrorPercent": 5}
    update = rolling(Canary=canaries, AutoRevert=True, AutoPromote=bool(canaries))
    return service_job("web", {"Ingress": ingress}, config={"style": style}, Update=update)


@pytest.mark.parametrize(
    ("reports", "is_canary", "status"),
    [
        ([(50, 3), (50, 3)], True, "failed"),
        ([(50, 5), (50, 0)], True, "successful"),
        ([(19, 19)], True, "successful"),
        ([(20, 2)], True, "successful"),
        ([(100, 100)], False, "successful"),
    ],
)
async def test_the_canaries_errors_are_added_up_across_nodes(reports, is_canary, status):
    async with running() as world:
        nodes = [await world.node() for _ in reports]

        def deployment(version):
            deployments = world.state.deployments_by_job("default", "web")
            return next(
                (candidate for candidate in deployments if candidate.job_version == version), None
            )

        await world.register(site("a"))
        await world.sync_until(
            nodes, lambda: deployment(0) and deployment(0).status == "successful"
        )
        await world.register(site("b"))
        await world.sync_until(
            nodes, lambda: deployment(1) and deployment(1).task_groups["group"].healthy_allocs
        )
        # The nodes' samples arrive after the canary is healthy.
        await asyncio.sleep(5)
        (alloc,) = world.state.allocs_by_deployment(deployment(int(is_canary)).id)
        for node, (requests, errors) in zip(nodes, reports, strict=True):
            counts = (CanaryTraffic(alloc_id=alloc.id, requests=requests, errors=errors),)
            row = ServiceTraffic(
                namespace="default", service="web", ingress=IngressTraffic(canaries=counts)
            )
            report = TrafficReport(node_id=node.id, secret_id=node.node.secret_id, services=[row])
            await world.call(scaling.REPORT_TRAFFIC, report)
        await asyncio.sleep(10)
        assert deployment(1).status == status
        assert deployment(1).task_groups["group"].promoted == (status != "failed")
        if status == "failed":
            assert deployment(1).status_description == (
                'Failed due to canary errors: 6 of 100 requests to service "web" failed (limit: 5%)'
                " - rolling back to job version 0"
            )


async def test_limit_without_canaries_produces_a_warning():
    async with running() as world:
        response = await world.register(site("a", canaries=0))
        assert "has no effect: set canary" in response["Warnings"]
