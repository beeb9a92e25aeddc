"""Metric sources for scaling policies, including their handling of malformed responses."""

import random
from typing import Any

import msgspec
import pytest

from nomadpy.feature_state.registry import SCHEMA
from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import Allocation, TaskState
from nomadpy.models.calls import JobDispatch
from nomadpy.models.envelope import Answer
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.resources import (
    AllocatedCpuResources,
    AllocatedMemoryResources,
    AllocatedResources,
    AllocatedTaskResources,
)
from nomadpy.models.nodes.stats import AllocResourceUsage, CpuStats, MemoryStats, ResourceUsage
from nomadpy.rpc.methods import jobs
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.errors import DefiniteError
from nomadpy.scheduler.scaling.policy import Check
from nomadpy.scheduler.scaling.queries import KINDS, over_allocations, per_allocation, read_query
from nomadpy.scheduler.scaling.strategies import Measurement, PassThrough
from nomadpy.server.kernel.settings import ApmSettings
from nomadpy.server.kernel.web import WebReply
from nomadpy.server.scaling.metric_sources.allocation_usage import AllocationUse, value_of
from nomadpy.server.scaling.metric_sources.external import (
    DocumentNumber,
    PrometheusQuery,
    number_at,
    points_of,
)
from nomadpy.server.scaling.metric_sources.source import Group
from nomadpy.state.engine.store import StateStore
from tests.server.scaling.autoscaling.test_autoscaler import check, count, scaled
from tests.support.server.server_world import World, job, running

SECOND = 1_000_000_000


@pytest.mark.parametrize(
    ("driver", "query", "message"),
    [
        ("nomad-apm", "avg_cpus", r"avg\|min\|max\|sum_cpu"),
        ("nomad-apm", "avg_cpu/web", "is not one of"),
        (
            "proxy",
            "max_requests",
            r"avg\|sum_requests\|connections\|latency\|error-percent\[/SERVICE\]",
        ),
        ("proxy", "sum_latency", "use avg_latency"),
        ("dispatch", "sum_pending", "requires a name: avg|sum_pending/JOB"),
        ("url", "value", "is not one of"),
    ],
)
def test_unknown_query_lists_the_valid_ones(driver: str, query: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        read_query(driver, query)


def test_operations_aggregate_across_allocations() -> None:
    def value(operation: str) -> float:
        query = read_query("nomad-apm", f"{operation}_cpu")
        return over_allocations(query, [1.0, 2.0, 6.0], 6).points[0]

    assert [value(name) for name in KINDS["nomad-apm"].operations] == [3.0, 1.0, 6.0, 18.0]
    requests = read_query("proxy", "avg_requests/web")
    assert (requests.metric, requests.name) == ("requests", "web")
    assert per_allocation(requests, 12.0, 4) == Measurement(points=(3.0,), of=4)
    assert per_allocation(requests, 12.0, 0) == Measurement(points=(12.0,))


def test_usage_is_relative_to_allocated_resources() -> None:
    task = AllocatedTaskResources(
        cpu=AllocatedCpuResources(cpu_shares=500), memory=AllocatedMemoryResources(memory_mb=64)
    )
    alloc = Allocation(allocated_resources=AllocatedResources(tasks={"a": task, "b": task}))
    usage = ResourceUsage(
        cpu_stats=CpuStats(percent=50, total_ticks=1500), memory_stats=MemoryStats(rss=32 << 20)
    )
    alloc_usage = AllocResourceUsage(resource_usage=usage)
    metrics = KINDS["nomad-apm"].metrics
    assert [value_of(alloc_usage, alloc, metric) for metric in metrics] == [50, 150, 32 << 20, 25]
    values = [value_of(AllocResourceUsage(), Allocation(), metric) for metric in metrics]
    assert values == [0, 0, 0, 0]


def test_page_cache_is_not_load() -> None:
    memory = MemoryStats(rss=10, cache=80, usage=92)
    alloc_usage = AllocResourceUsage(resource_usage=ResourceUsage(memory_stats=memory))
    assert value_of(alloc_usage, Allocation(), "memory") == 12


def prometheus(kind: str, result: Any) -> Any:
    return {"status": "success", "data": {"resultType": kind, "result": result}}


def test_prometheus_responses_become_points() -> None:
    assert points_of(prometheus("scalar", [1, "4.5"]), "p") == (4.5,)
    assert points_of(prometheus("vector", [{"value": [1, "4"]}]), "p") == (4,)
    series = {"values": [[1, "1"], [2, "NaN"], [3, "+Inf"], [4, "7"]]}
    assert points_of(prometheus("matrix", [series]), "p") == (1, 7)
    assert points_of(prometheus("matrix", []), "p") == ()
    with pytest.raises(
        DefiniteError, match=r"returned 2 series instead of one; wrap it in sum\(\)"
    ):
        points_of(prometheus("matrix", [series, series]), "p")
    with pytest.raises(DefiniteError, match="p rejected the query: parse error at char 3"):
        points_of({"status": "error", "error": "parse error\n at char 3"}, "p")


def test_no_response_crashes_a_source() -> None:
    rng = random.Random(3)
    words = ["status", "success", "data", "result", "resultType", "matrix", "vector", "values", "1"]

    def anything(depth: int) -> Any:
        match rng.randrange(6 if depth else 3):
            case 0:
                return rng.choice(words)
            case 1:
                return rng.choice([None, True, 0, 1e308, -5])
            case 2:
                return prometheus(rng.choice(words), rng.choice([None, 4, "x"]))
            case 3 | 4:
                return {rng.choice(words): anything(depth - 1) for _ in range(3)}
        return [anything(depth - 1) for _ in range(rng.randrange(3))]

    for _ in range(3000):
        response = prometheus(rng.choice(["matrix", "vector", "scalar"]), anything(4))
        for read in (lambda a: points_of(a, "p"), lambda a: number_at(a, "data.result.0", "p")):
            try:
                read(response)
            except DefiniteError:
                continue


class Site:
    """A fake HTTP source."""

    def __init__(self, body: Any, status: int = 200) -> None:
        self.reply = WebReply(status, msgspec.json.encode(body))
        self.requests: list[str] = []

    async def __call__(self, url: str, **_: Any) -> WebReply:
        self.requests.append(url)
        return self.reply


GROUP = Group(Job(id="web"), TaskGroup(name="g"), StateStore(SCHEMA).snapshot(), ())


async def document(site: Site, query: str) -> Measurement:
    source = DocumentNumber(ApmSettings(driver="url", address="http://q/depth"), site)
    check = Check(name="c", query=query, strategy=PassThrough())
    return await source(GROUP, check, read_query("url", query))


async def test_document_is_a_number_or_has_one_at_a_path() -> None:
    assert (await document(Site(7), "sum_value")).points == (7,)
    site = Site({"mail": [{"depth": "12"}]})
    assert (await document(site, "sum_value/mail.0.depth")).points == (12,)
    for path in ("mail.1.depth", "mail.x", "mail.0", "mail.0.depth.z", "mail.99999999999999999999"):
        with pytest.raises(DefiniteError, match="the response"):
            await document(site, f"sum_value/{path}")
    # A query cannot change the address that the operator configured.
    with pytest.raises(DefiniteError):
        await document(site, "sum_value/http://elsewhere/../x?y")
    assert set(site.requests) == {"http://q/depth"}
    with pytest.raises(DefiniteError, match="q returned status 302"):
        await document(Site(1, status=302), "sum_value")


async def test_query_cannot_escape_its_parameter() -> None:
    site = Site(prometheus("scalar", [1, "2"]))
    settings = ApmSettings(driver="prometheus", address="http://p:9090/x/")
    source = PrometheusQuery(settings, site, SystemClock())
    query = "up&time=0#/../../admin?\r\nHost: other"
    for window_ns, path in ((0, "query"), (3600 * SECOND, "query_range")):
        check = Check(name="c", query=query, strategy=PassThrough(), window_ns=window_ns)
        assert (await source(GROUP, check, read_query("prometheus", query))).points == (2,)
        quoted = "up%26time%3D0%23%2F..%2F..%2Fadmin%3F%0D%0AHost%3A+other&"
        assert site.requests[-1].startswith(f"http://p:9090/x/api/v1/{path}?query={quoted}")
    assert site.requests[-1].endswith("&step=60")


async def dispatch(world: World) -> None:
    await world.call(jobs.DISPATCH, JobDispatch(job_id="etl"))


async def test_workers_scale_with_pending_dispatches() -> None:
    async with running() as world:
        await world.register(job("etl", Type="batch", Update=None, ParameterizedJob={}))
        for _ in range(3):
            await dispatch(world)
        # There is no node, so all of them wait.
        await world.register(
            scaled(check("sum_pending/etl", "pass-through", "dispatch", max_scale_up=2))
        )
        await world.until(lambda: count(world) == 3, "three workers", seconds=15)


@pytest.mark.parametrize(
    ("query", "ages_s", "expected"),
    [
        ("avg_cpu", (60, 60, 1, 1, 1), Measurement(points=(10.0,), of=2)),
        ("avg_cpu", (60, 6), Measurement(points=(10.0,), of=2)),
        ("avg_cpu", (1,), Measurement(points=())),
        ("avg_memory", (60, 1), Measurement(points=(1000.0,), of=2)),
    ],
)
async def test_startup_cpu_is_not_measured(query, ages_s, expected):
    now_ns = 1_800_000_000 * 10**9

    class Nodes:
        async def call_node(self, _node_id, _method, request, **_):
            percent = 95.0 if ages_s[int(request.alloc_id)] == 1 else 10.0
            usage = ResourceUsage(
                cpu_stats=CpuStats(percent=percent), memory_stats=MemoryStats(rss=1000)
            )
            alloc_usage = AllocResourceUsage(resource_usage=usage, timestamp=now_ns)
            return Answer(body=msgspec.json.encode(alloc_usage))

    allocs = tuple(
        Allocation(
            id=str(number),
            task_states={"web": TaskState(started_at=gotime.from_ns(now_ns - age_s * 10**9))},
        )
        for number, age_s in enumerate(ages_s)
    )
    group = Group(Job(), TaskGroup(), StateStore(SCHEMA).snapshot(), allocs)
    check = Check(name="load", query=query, strategy=PassThrough())
    assert await AllocationUse(Nodes())(group, check, read_query("nomad-apm", query)) == expected
