"""Once finished work is garbage collected, neither a server nor a real client holds anything for it."""

import asyncio
import gc
from collections import Counter, deque

import pytest

from nomadpy.models import calls
from nomadpy.rpc.methods import jobs
from nomadpy.runtime.units import SECOND
from nomadpy.simulator.cluster import SimCluster
from nomadpy.simulator.loop import SimClock
from nomadpy.simulator.real_agents.host import RealClient
from tests.support.server.server_world import World, WorldServer, job, rolling

RUNS = 4
WEEK_NS = 7 * 86_400 * SECOND
BOUNDED = {
    "AllocSync._collected",
    "EventStream._entries",
    "EventStream._indexes",
    "JobShape",
    "Journal.entries",
    "NodeRanking._log",
    "NodeView.log",
    "SimilarJobs._shapes",
    # Only two intervals exist, with the metrics of whatever ran in them. A leaked series also stays in the registry.
    "_Interval.counters",
    "_Interval.timers",
}
"""Each has a limit of its own, which this much work does not reach."""


@pytest.fixture
def census():
    """Counts the product's new objects by class, and the items of their containers by attribute."""

    def count():
        gc.collect()
        sizes = Counter()
        for instance in gc.get_objects():
            kind = type(instance)
            module = str(kind.__module__)
            if module.startswith("nomadpy.") and not module.startswith("nomadpy.simulator"):
                for name, value in getattr(instance, "__dict__", {}).items():
                    if isinstance(value, dict | list | set | deque):
                        sizes[f"{kind.__name__}.{name}"] += len(value)
                sizes[kind.__name__] += hasattr(instance, "__dict__")
        return sizes

    gc.freeze()
    yield count
    gc.unfreeze()


def site(name, release):
    service = {"Name": name, "PortLabel": "http", "Ingress": {"HostNames": [f"{name}.example.org"]}}
    group = {"Networks": [{"DynamicPorts": [{"Label": "http"}]}], "Services": [service]}
    return job(name, group=group, config={"release": release}, Update=rolling(MinHealthyTime=0))


async def work_for_a_week(world, week):
    for number in range(RUNS):
        preview = f"preview-{week}-{number}"
        await world.register(site("web", preview))
        await world.register(site(preview, 0))
        await world.call(jobs.DISPATCH, calls.JobDispatch(job_id="report"))
        await asyncio.sleep(5)
        assert [a.client_status for a in world.state.allocs_by_job("default", preview)] == [
            "running"
        ]
        await world.call(
            jobs.DEREGISTER, calls.JobDeregister(job_id=preview, purge=number % 2 == 0)
        )
    await asyncio.sleep(5)
    for clock in world.cluster.clocks.values():
        clock.skew_ns += WEEK_NS
    await asyncio.sleep(15)


async def test_deploys_previews_and_batch_runs_leave_nothing_behind(census, monkeypatch):
    # The jumps stand for time that has really passed.
    monkeypatch.setattr("nomadpy.runtime.event_loop.clock_jumps.TRUSTED_AFTER_S", 0)
    # The retention of results ignores jumps, so its clock advances by a week every five seconds.
    monkeypatch.setattr("nomadpy.server.workloads.runs.retention.RETENTION_TICK_NS", WEEK_NS)
    monkeypatch.setattr("nomadpy.server.workloads.runs.retention.SECOND", WEEK_NS // 5)
    cluster = SimCluster(1, servers=1, clients=1, make_client=RealClient)
    settings = {"gc_interval_s": 5.0, "event_buffer_size": 10, "state_check_interval_s": 0}
    cluster.servers = [WorldServer(cluster, 0, settings)]
    cluster.clocks = {name: SimClock(asyncio.get_running_loop()) for name in ("s0", "c0")}
    cluster.clients[0].calm_down()
    world, sizes = World(cluster), []
    try:
        await cluster.start()
        await world.until(lambda: [n.status for n in world.state.nodes()] == ["ready"], "a node")
        await world.register(
            job("report", Type="batch", Update=None, ParameterizedJob={}, config={"run_for": 0.1})
        )
        for week in range(3):
            await work_for_a_week(world, week)
            rows = Counter({name: len(table) for name, table in world.state.tables.items()})
            sizes.append(census() + rows + Counter(tasks=len(asyncio.all_tasks())))
    finally:
        await cluster.close()
    growth = {name: count for name, count in (sizes[2] - sizes[1]).items() if count >= RUNS}
    assert sorted(growth.keys() - BOUNDED) == []
    assert growth["AllocSync._collected"] == 3 * RUNS
