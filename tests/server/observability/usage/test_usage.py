"""Usage queries in a simulated cluster: fan-out, unreachable nodes, ACLs and the waste report."""

import asyncio
import contextlib

import pytest

from nomadpy.agent.usage.meters import NODE, Source, Totals
from nomadpy.agent.usage.store import UsageStore
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.calls import NamespaceWrite
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.usage import NodeSeries, NodeUsageReply, SeriesKey, UsageRead
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.methods import namespaces, usage
from nomadpy.runtime.errors import InvalidRequestError, PermissionDeniedError
from tests.support.server.acl_world import managed
from tests.support.server.server_world import body, running

GIB_IN_KIB = 1 << 20
HOUR_MS = 3_600_000


def task(job, *, namespace="default", mhz=100, gib=1):
    """An hour of a task that reserved 1 GHz and 2 GiB."""
    totals = Totals(
        task_ms=HOUR_MS,
        cpu=mhz * HOUR_MS,
        cpu_reserved=1000 * HOUR_MS,
        memory=gib * GIB_IN_KIB * HOUR_MS,
        memory_reserved=2 * GIB_IN_KIB * HOUR_MS,
        memory_peak_kib=gib * GIB_IN_KIB,
    )
    return Source("task", namespace, job, "", "g", "t", f"{job}-alloc"), totals


@pytest.fixture
def add_node(tmp_path):
    stores = []

    async def add(world, stack, name, *points, at=None, handler=None):
        """Attach a node that recorded `points` ten minutes ago."""
        store = UsageStore(tmp_path / name, 4 << 20)
        stores.append(store)
        now_s = world.leader.server.core.clock.now_ns() // 10**9
        store.append([(now_s - 600, [(NODE, Totals(observed_ms=HOUR_MS)), *points])], now_s)

        async def query(_context, request):
            return NodeUsageReply(series=tuple(store.query(request)))

        dispatcher = Dispatcher()
        dispatcher.register(usage.CLIENT_USAGE, handler or query)
        node = await world.node(name)
        await world.caught_up()
        addresses = at or [server.address for server in world.servers]
        await stack.enter_async_context(node.attached(dispatcher, *addresses))
        return node

    yield add
    for store in stores:
        store.close()


async def get(world, method=usage.HISTORY, *, at=None, token="", namespace="default", **kwargs):
    lists = {name: kwargs.pop(name) for name in ("jobs", "services", "metrics") if name in kwargs}
    options = QueryOptions(token=token, namespace=namespace)
    return body(await world.call(method, UsageRead(options=options, flags=kwargs, **lists), at=at))


def values(history, metric, *keys):
    return {
        " ".join(series[key] for key in keys): [
            v for v in series["Metrics"][metric] if v is not None
        ]
        for series in history["Series"]
    }


async def test_any_server_merges_many_jobs_from_all_nodes_without_writing_to_the_log(add_node):
    async with running(3) as world, contextlib.AsyncExitStack() as stack:
        await add_node(world, stack, "n1", task("web"), task("db", mhz=7), task("other"))
        await add_node(world, stack, "n2", task("web", mhz=50, gib=3), at=[world.leading.address])
        await world.settled()
        index = world.state.index
        for server in (world.leader, *world.followers):
            history = await get(world, at=server, by="job", jobs=("web", "db"))
            assert values(history, "CPUMHz", "JobID") == {"db": [7], "web": [150]}
            assert values(history, "MemoryPeakBytes", "JobID")["web"] == [3 << 30]
            assert len(history["Series"][0]["Metrics"]["CPUMHz"]) == len(history["Timestamps"])
            assert history["Unreachable"] == []
        tasks = await get(world, jobs=("web",), metrics=("CPUMHz",))
        assert values(tasks, "CPUMHz", "NodeName") == {"n1": [100], "n2": [50]}
        assert list(tasks["Series"][0]["Metrics"]) == ["CPUMHz"]
        assert world.state.index == index


async def test_nodes_that_cannot_answer_are_listed_with_the_reason(add_node):
    async def malformed(_context, _request):
        return NodeUsageReply(series=(NodeSeries(SeriesKey("default", "web"), 10**6, [True], []),))

    async with running() as world, contextlib.AsyncExitStack() as stack:
        await add_node(world, stack, "fine-n0", task("web"))
        await add_node(world, stack, "broken-n2", handler=malformed)
        await add_node(world, stack, "partitioned-n3", task("web"))
        await add_node(world, stack, "hung-n6", handler=lambda *_: asyncio.sleep(3600))
        world.cluster.network.block("agent-partitioned-n3", world.leading.name)
        await world.node("detached-n4")
        await (await world.node("down-n5")).heartbeat("down")
        history = await get(world, by="job")
    assert values(history, "CPUMHz", "JobID") == {"web": [100]}
    errors = {node["NodeName"]: node["Error"] for node in history["Unreachable"]}
    expected = {
        "broken-n2": "malformed",
        "partitioned-n3": "",
        "hung-n6": "timed out after 5 seconds",
        "detached-n4": "not connected to any server",
        "down-n5": "the node is down",
    }
    assert errors.keys() == expected.keys()
    for name, text in expected.items():
        assert text in errors[name]


async def test_a_token_sees_only_its_namespaces_even_though_the_jobs_are_gone(add_node):
    traffic = [
        (Source("service", name, name="api"), Totals(requests=1)) for name in ("red", "blue")
    ]
    points = [task("web", namespace=name) for name in ("red", "blue", "deleted")]
    async with (
        managed(isolate_namespace_history=False) as admin,
        contextlib.AsyncExitStack() as stack,
    ):
        world = admin.world
        for name in ("red", "blue"):
            await admin.write(namespaces.UPSERT, NamespaceWrite(namespace=Namespace(name=name)))
        await admin.policy("red", 'namespace "red" { policy = "read" }')
        await admin.policy("nodes", 'node { policy = "read" }')
        red, nodes = [(await admin.token(name))["SecretID"] for name in ("red", "nodes")]
        await add_node(world, stack, "n1", *points, *traffic)
        await (await world.node("down-n5")).heartbeat("down")

        async def seen(token, by):
            history = await get(world, token=token, namespace="*", by=by)
            return {series["Namespace"] for series in history["Series"]}

        for group_by in ("task", "job", "namespace", "service"):
            assert await seen(red, group_by) == {"red"}
            assert await seen(nodes, group_by) == await seen("", group_by) == set()
        assert await seen(admin.secret, "job") == {"red", "blue", "deleted"}
        report = await get(world, usage.WASTE, token=red, namespace="*")
        assert report["Total"]["CPU"]["Reserved"] == 1
        assert [node["NodeName"] for node in report["Unreachable"]] == [""]
        for method in (usage.HISTORY, usage.WASTE):
            with pytest.raises(PermissionDeniedError):
                await get(world, method, token=red, namespace="blue")
        with pytest.raises(PermissionDeniedError):
            await get(world, usage.NODE_HISTORY, token=red, namespace="red", by="node")
        with pytest.raises(InvalidRequestError):
            await get(world, usage.HISTORY, token=red, namespace="red", by="node")
        with pytest.raises(InvalidRequestError):
            await get(world, usage.NODE_HISTORY, token=nodes, by="job")
        (host,) = (await get(world, usage.NODE_HISTORY, token=nodes, by="node"))["Series"]
        assert host.keys() == {"NodeID", "NodeName", "Metrics"}


async def test_the_waste_report_ranks_jobs_and_namespaces_by_idle_cost(add_node):
    async with running() as world, contextlib.AsyncExitStack() as stack:
        await add_node(world, stack, "n1", task("web"), task("hog", mhz=3000, gib=2))
        await add_node(world, stack, "n2", task("web"), task("db", namespace="data", mhz=500))
        report = await get(world, usage.WASTE, namespace="*", cpu_price="10", memory_price="1")
        unpriced = await get(world, usage.WASTE)
    assert [row["JobID"] for row in report["Jobs"]] == ["web", "db", "hog"]
    web = report["Jobs"][0]
    assert web["CPU"] == pytest.approx({"Reserved": 2, "Used": 0.2, "Idle": 1.8})
    assert web["Memory"] == pytest.approx({"Reserved": 4, "Used": 2, "Idle": 2})
    assert (web["Cost"], web["IdleCost"]) == pytest.approx((24, 20))
    costs = {row["Namespace"]: row["IdleCost"] for row in report["Namespaces"]}
    assert costs == pytest.approx({"default": 20, "data": 6})
    assert report["Total"]["IdleCost"] == pytest.approx(26)
    assert unpriced["Total"]["Cost"] is None


async def test_a_response_that_is_too_large_only_when_merged_is_rejected(add_node, monkeypatch):
    monkeypatch.setattr("nomadpy.server.observability.usage.merge.MAX_VALUES", 3000)
    async with running() as world, contextlib.AsyncExitStack() as stack:
        for name in ("n1", "n2"):
            await add_node(world, stack, name, task("web"))
        with pytest.raises(InvalidRequestError, match="use a larger step"):
            await get(world)


async def test_a_recreated_namespace_sees_earlier_usage_only_after_adopting_it(add_node):
    async with (
        managed(isolate_namespace_history=True) as admin,
        contextlib.AsyncExitStack() as stack,
    ):
        await add_node(admin.world, stack, "n1", task("predecessor", namespace="red"))
        await admin.policy("red", 'namespace "red" { policy = "read" }')
        red = (await admin.token("red"))["SecretID"]

        async def series_after(token, **fields):
            await admin.write(
                namespaces.UPSERT, NamespaceWrite(namespace=Namespace(name="red", **fields))
            )
            return len((await get(admin.world, token=token, namespace="red"))["Series"])

        assert await series_after(red) == 0
        assert await series_after(red, description="edited") == 0
        assert await series_after(admin.secret) == 1
        assert await series_after(red, history_start=0) == 1
        assert await series_after(red) == 1
