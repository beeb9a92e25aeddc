"""Real agents and servers on virtual time: a client drains itself before it exits."""

import asyncio

import pytest

from nomadpy.agent.node.leaving import UNREACHABLE_S, drain_before_exit
from nomadpy.models.calls import NodeDrainWrite, NodeEligibilityWrite
from nomadpy.models.nodes.node import REBOOT_DRAIN_KEY, DrainSpec, has_left, is_drained, is_leaving
from nomadpy.rpc.methods import nodes
from nomadpy.runtime.units import SECOND
from nomadpy.simulator import loop as virtual
from tests.simulation.test_failing_drivers import running_job

SPEC = DrainSpec(deadline=60 * SECOND)


async def leave(host):
    """Do what the daemon does on SIGTERM, and power the host off."""
    assert await drain_before_exit(host._process, SPEC, stops_host=True)
    await host._process.registration.leave()
    assert not host.running
    await host.crash(power=True)


async def call(scene, method, request):
    await scene.cluster.leader().process.server.call(method, request)


def test_a_node_that_leaves_hands_over_its_work_and_raises_no_alert():
    async def main():
        async with running_job(2) as (scene, host):
            (alloc_id,) = host.running
            await leave(host)
            assert has_left(scene.state.node(host.node_id))
            assert scene.state.alloc(alloc_id).client_status == "complete"
            await scene.until(scene.hosts_running, 5)
            await asyncio.sleep(120)
            assert not scene.alerts()

    virtual.run(main)


def test_a_host_that_loses_power_during_its_drain_has_still_left():
    async def main():
        async with running_job(2, config={"stop_for": 4}) as (scene, host):
            draining = asyncio.create_task(drain_before_exit(host._process, SPEC, stops_host=True))
            await scene.until(lambda: is_leaving(scene.state.node(host.node_id)), 5)
            draining.cancel()
            await host.crash(power=True)
            await asyncio.sleep(120)
            assert has_left(scene.state.node(host.node_id))
            assert scene.hosts_running()
            assert not scene.alerts()

    virtual.run(main)


@pytest.mark.parametrize("eligibility", ["eligible", "ineligible"])
def test_a_node_that_returns_has_its_former_eligibility(eligibility):
    async def main():
        async with running_job(2) as (scene, host):
            change = NodeEligibilityWrite(node_id=host.node_id, eligibility=eligibility)
            await call(scene, nodes.ELIGIBILITY, change)
            for _ in range(2):
                await leave(host)
                host.start()
                await asyncio.sleep(10)
                node = scene.state.node(host.node_id)
                assert (node.status, node.status_description) == ("ready", "")
                assert (node.scheduling_eligibility, node.drain) == (eligibility, False)
                assert not is_leaving(node)

    virtual.run(main)


def test_the_loss_of_a_node_that_returned_raises_an_alert():
    async def main():
        async with running_job(2) as (scene, host):
            await leave(host)
            host.start()
            await asyncio.sleep(10)
            await host.crash(power=True)
            await scene.until(lambda: "node-lost" in scene.alerts(), 120)

    virtual.run(main)


def test_an_operators_drain_keeps_its_metadata():
    async def main():
        async with running_job(2) as (scene, host):
            drain = NodeDrainWrite(node_id=host.node_id, spec=SPEC, meta={"ticket": "7"})
            await call(scene, nodes.DRAIN, drain)
            await leave(host)
            host.start()
            await asyncio.sleep(10)
            node = scene.state.node(host.node_id)
            assert is_drained(node)
            assert node.last_drain.meta == {"ticket": "7"}

    virtual.run(main)


def test_a_host_in_a_cluster_reboot_does_not_leave():
    async def main():
        async with running_job(2) as (scene, host):
            drain = NodeDrainWrite(node_id=host.node_id, spec=SPEC, meta={REBOOT_DRAIN_KEY: "true"})
            await call(scene, nodes.DRAIN, drain)
            assert not await drain_before_exit(host._process, SPEC, stops_host=True)
            assert not is_leaving(scene.state.node(host.node_id))

    virtual.run(main)


def test_an_agent_without_servers_gives_up_and_keeps_its_tasks():
    async def main():
        async with running_job(2) as (scene, host):
            await scene.cluster.servers[0].crash(power=True)
            async with asyncio.timeout(UNREACHABLE_S + 10):
                assert not await drain_before_exit(host._process, SPEC, stops_host=False)
            assert host.running

    virtual.run(main)
