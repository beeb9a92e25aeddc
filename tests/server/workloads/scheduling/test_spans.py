"""The servers' spans, in a simulated cluster."""

import contextlib

from nomadpy.server.workloads.scheduling.tracer import Tracer
from tests.support.otlp_traces import span_paths
from tests.support.server.server_world import job, rolling, running

EVALUATION = "job.submit > evaluation"
PLACEMENT = f"{EVALUATION} > placement"
HEALTH = f"{PLACEMENT} > allocation.health"


@contextlib.asynccontextmanager
async def traced(servers=1):
    spans = []
    async with running(servers, form=False) as world:
        await world.cluster.start()
        for server in world.servers:
            server.process.server.duties.add(Tracer(server.process.server.core, spans.append))
        await world.has_leader()
        await world.until(lambda: world.state.active_root_key())
        yield world, spans


def named(spans, name):
    return [span for span in spans if span.name == name]


def spans_for_version(spans, version):
    return [span for span in spans if span.attributes["nomad.job.version"] == version]


async def test_a_new_leader_continues_the_trace_without_duplicates():
    async with traced(3) as (world, spans):
        node = await world.node()
        await world.register(job(count=2, Update=rolling()))
        await world.until(lambda: len(node.wanted()) == 2)
        old = world.leader
        await world.leading.crash(power=True)
        await world.has_leader(not_=old)
        await world.sync_until([node], lambda: named(spans, "deployment"))
    assert span_paths(spans) == sorted(
        ["job.submit", "job.submit > deployment", EVALUATION, *[PLACEMENT, HEALTH] * 2]
    )
    assert not any(span.error for span in spans)


async def test_each_version_has_its_own_trace_including_in_place_and_rolling_updates():
    versions = [{}, {"Priority": 60}, {"Priority": 60, "cpu": 200}]
    async with traced() as (world, spans):
        node = await world.node()
        for number, changes in enumerate(versions, 1):
            await world.register(job(count=2, Update=rolling(), **changes))
            await world.sync_until([node], lambda n=number: len(named(spans, "deployment")) == n)
    assert len({span.trace_id for span in spans}) == 3
    for version, in_place in enumerate([False, True, False]):
        own = spans_for_version(spans, version)
        assert span_paths(own).count(HEALTH) == 2
        placements = named(own, "placement")
        assert [span.attributes["nomad.alloc.in_place"] for span in placements] == [in_place] * 2


async def test_a_blocked_job_shows_the_failed_evaluation_and_each_later_placement():
    async with traced() as (world, spans):
        await world.register(job(count=2, cpu=1500))
        await world.until(lambda: named(spans, "evaluation"))
        for count in (1, 2):
            await world.node(f"n{count}")
            await world.until(lambda n=count: len(named(spans, "placement")) == n)
            assert span_paths(spans).count(PLACEMENT) == count
    first = named(spans, "evaluation")[0]
    assert first.error == "some allocations could not be placed"
    assert first.attributes["nomad.eval.unplaced"] == 2


async def test_an_unhealthy_allocation_and_its_deployment_are_errors():
    async with traced() as (world, spans):
        node = await world.node()
        await world.register(job(Update=rolling(ProgressDeadline=0)))
        await node.report(*await world.until(node.wanted), healthy=False)
        await world.until(lambda: named(spans, "deployment"))
    assert {span.name for span in spans if span.error} == {"allocation.health", "deployment"}
