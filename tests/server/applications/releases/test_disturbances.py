"""What counts as an outage of a service that a release does not change."""

import asyncio

import pytest
from msgspec.structs import replace

from nomadpy.models.calls import NodeDrainWrite
from nomadpy.models.jobs.resources import NetworkResource
from nomadpy.models.nodes.dependencies import (
    FAILING,
    NETWORKS,
    PROXY_PORTS,
    ROUTES,
    DependencyFailure,
    attribute_of,
)
from nomadpy.models.nodes.node import DrainSpec
from nomadpy.rpc.methods import nodes
from tests.support.server.network_world import PLUGINS
from tests.support.server.release_site import application, site
from tests.support.server.release_world import App, service, stack, web


@pytest.mark.parametrize(("db_restarts", "verdict"), [(False, "fail"), (True, "unknown")])
async def test_crashes_are_excused_while_an_unchanged_service_keeps_restarting(
    db_restarts, verdict
):
    async with site() as running:
        running.has_visitors = False
        await running.up(service("db", 1), application(1, "good", "one-replica", 1)[1])
        await running.up(service("db", 1), application(2, "crashing-worker", "one-replica", 1)[1])
        while not running.app.release.verdict:
            if db_restarts:
                running.restart_all("db")
            await asyncio.sleep(20)
        assert running.app.release.verdict == verdict


@pytest.mark.parametrize(
    ("scopes", "recovers", "status"),
    [
        ((NETWORKS, PROXY_PORTS), False, "failed"),
        ((NETWORKS, PROXY_PORTS), True, "deployed"),
        ((NETWORKS,), False, "deployed"),
    ],
)
async def test_a_release_is_not_deployed_while_its_proxy_is_down(scopes, recovers, status):
    def bridged(version):
        spec = service("worker", version)
        spec["TaskGroups"][0]["Networks"] = [{"Mode": "bridge"}]
        return spec

    async with stack() as app:
        node = app.node.node
        networks = [*node.node_resources.networks, NetworkResource(mode="bridge")]
        resources = replace(node.node_resources, networks=networks)
        working = node.attributes | {f"plugins.cni.version.{name}": "1.1.1" for name in PLUGINS}
        await app.node.register(node_resources=resources, attributes=working)
        await app.up(bridged(1))
        failure = DependencyFailure(name="it", stage=FAILING, summary="it is down", scopes=scopes)
        await app.node.register(attributes=working | attribute_of([failure]))
        await app.submit(bridged(2))
        for second in range(120):
            await asyncio.sleep(1)
            await app.obey()
            if recovers and second == 30:
                await app.node.register(attributes=working)
        assert (app.release.status, app.running()) == (status, [("worker", 2)])
        assert status == "deployed" or "it is down on node" in app.release.failure.reason


@pytest.mark.parametrize(
    ("fails", "status", "version"), [(False, "deployed", 2), (True, "failed", 1)]
)
async def test_a_release_gets_its_own_verdict_while_its_node_is_drained(fails, status, version):
    async with stack() as app:
        await app.up(web(1), service("worker", 1))
        other = App(app.world, await app.world.node("n1"))
        await app.submit(web(2, fails=fails), service("worker", 2))
        await app.world.settled()
        await app.world.call(nodes.DRAIN, NodeDrainWrite(node_id=app.node.id, spec=DrainSpec()))
        for _ in range(300):
            await asyncio.sleep(1)
            await app.obey()
            await other.obey()
        assert (app.release.phase, app.release.status) == ("done", status)
        assert (app.running(), other.running()) == ([], [("web", version), ("worker", version)])


async def break_dependency(app):
    failure = DependencyFailure(name="it", stage=FAILING, summary="it is down", scopes=(ROUTES,))
    attributes = app.world.state.node(app.node.id).attributes
    await app.node.register(attributes=attributes | attribute_of([failure]))


@pytest.mark.parametrize("kind", ["fails-soon", "crashing-worker"])
async def test_a_dependency_that_was_already_failing_excuses_nothing(kind):
    async with site() as running:
        await running.up(*application(1, "good", "one-replica", 1))
        await break_dependency(running.app)
        release = await running.up(*application(2, kind, "one-replica", 1), until="done")
        assert (release.status, running.running()) == ("failed", {"web": [1], "worker": [1]})


async def test_a_dependency_that_the_old_instances_work_without_excuses_nothing():
    async with site() as running:
        await running.up(*application(1, "good", "one-replica", 2))
        await asyncio.sleep(20)
        await running.app.submit(*application(2, "one-path", "one-replica", 2))
        await break_dependency(running.app)
        release = await running.wait()
        assert (release.status, running.running()) == ("failed", {"web": [1, 1], "worker": [1]})


async def test_a_release_that_could_not_be_judged_says_so():
    async with site() as running:
        await running.up(*application(1, "good", "one-replica", 1))
        await running.up(*application(2, "fails-soon", "one-replica", 1))
        await break_dependency(running.app)
        release = await running.wait()
        assert (release.status, release.verdict) == ("deployed", "unknown")
        assert "while it is down on node" in release.notes[-1]
