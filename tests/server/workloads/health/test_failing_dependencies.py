"""Which jobs a node's failing dependency degrades."""

import pytest
from msgspec.structs import replace

from nomadpy.feature_state.alerts import ALERTS
from nomadpy.models.cluster.alerts import Alert
from nomadpy.models.jobs.resources import NetworkResource
from nomadpy.models.jobs.service import Ingress, Service, ServiceProxy
from nomadpy.models.nodes import dependencies
from nomadpy.models.nodes.dependencies import FAILING, RESTARTED, DependencyFailure, attribute_of
from nomadpy.models.nodes.node import DEPENDENCIES_ATTRIBUTE
from nomadpy.rpc.methods import jobs
from nomadpy.server.workloads.health.assess import assess
from tests.support.scheduler.scheduling_world import World, make_group, make_job, make_node
from tests.support.server.routed_jobs import register_instances, routed_job
from tests.support.server.server_world import running

GROUPS = {
    "plain": {},
    "bridged": {"networks": [NetworkResource(mode="bridge")]},
    "routed": {"services": [Service(name="routed", ingress=Ingress())]},
    "proxied": {"services": [Service(name="proxied", proxy=ServiceProxy(port=8080))]},
}


@pytest.fixture
def world():
    world, node = World(), make_node("own")
    bridged = replace(node.node_resources, networks=[NetworkResource(mode="bridge")])
    world.add_nodes(replace(node, node_resources=bridged))
    for name, fields in GROUPS.items():
        job = make_job(name, make_group(**fields))
        world.deploy(job)
        world.report(*world.live(job))
    world.add_nodes(make_node("other"))
    assert not unhealthy(world)
    return world


def unhealthy(world):
    healths = {
        job.id: assess(world.snapshot, job, world.now).health for job in world.snapshot.jobs()
    }
    return {name: health for name, health in healths.items() if health.state != "healthy"}


def report(world, node_name, attribute):
    (node,) = (node for node in world.snapshot.nodes() if node.name == node_name)
    world.change_node(node.id, attributes=node.attributes | attribute)


@pytest.mark.parametrize(
    ("scope", "node_name", "stage", "degraded"),
    [
        (dependencies.ALLOCATIONS, "own", FAILING, set(GROUPS)),
        (dependencies.ALLOCATIONS, "own", RESTARTED, set()),
        (dependencies.ALLOCATIONS, "other", FAILING, set()),
        (dependencies.NETWORKS, "own", FAILING, {"bridged"}),
        (dependencies.NETWORKS, "other", FAILING, set()),
        (dependencies.ROUTES, "other", FAILING, {"routed"}),
        (dependencies.PROXY_PORTS, "other", FAILING, {"proxied"}),
    ],
)
def test_a_failure_degrades_the_jobs_in_its_scope(world, scope, node_name, stage, degraded):
    failure = DependencyFailure(
        name="it", stage=stage, summary="it is down", detail="/private/path", scopes=(scope,)
    )
    report(world, node_name, attribute_of([failure]))
    assert unhealthy(world).keys() == degraded
    for health in unhealthy(world).values():
        assert (health.state, health.reason) == ("degraded", f'it is down on node "{node_name}"')
        assert health.has_healthy_tasks, "a deployment or a reboot may be the repair"


def test_a_tunnel_that_drops_pings_degrades_the_jobs_in_the_cluster_network(world):
    alert = Alert(
        id="a",
        kind="tunnel-broken",
        severity="critical",
        namespace="",
        subject="host/own",
        cause="",
        next_step="",
    )
    with world.transaction() as tx:
        tx.put(ALERTS, alert.id, alert)
    assert unhealthy(world).keys() == {"bridged"}


def test_a_failed_driver_is_named_after_its_allocation_has_failed(world):
    job = make_job("plain")
    world.report(*world.live(job), status="failed")
    world.run(job, "alloc-failure")
    failure = DependencyFailure(
        name="d", stage=FAILING, summary="it is down", drivers=("raw_exec",)
    )
    report(world, "own", attribute_of([failure]))
    assert unhealthy(world)["plain"].reason.startswith('it is down on node "own"; ')


def test_an_unreadable_report_breaks_no_assessment(world):
    report(world, "own", {DEPENDENCIES_ATTRIBUTE: "[1"})
    assert not unhealthy(world)


async def test_cached_health_follows_the_ingress_of_a_node_without_the_job():
    async with running() as servers:
        own = await servers.node("n0")
        await servers.register(routed_job(HostNames=["a.example.org"], Redirect=False))
        await register_instances(servers, own)
        other = await servers.node("n1")
        attributes = other.node.attributes
        failure = DependencyFailure(
            name="it", stage=FAILING, summary="it is down", scopes=(dependencies.ROUTES,)
        )
        for failures, state in (([], "healthy"), ([failure], "degraded"), ([], "healthy")):
            await other.register(attributes=attributes | attribute_of(failures))
            assert (await servers.get(jobs.HEALTH, "web"))["State"] == state
