"""The leader's autoscaler, on full servers with virtual time and scripted node reports."""

import asyncio
from typing import Any

import msgspec
import pytest

from nomadpy.models import calls
from nomadpy.models.autoscaling.scaling import ScalingEvent
from nomadpy.models.cluster.operator import SchedulerConfiguration
from nomadpy.models.envelope import Answer, WriteOptions
from nomadpy.models.nodes.stats import AllocResourceUsage, CpuStats, MemoryStats, ResourceUsage
from nomadpy.rpc.dispatch import CallContext, Dispatcher
from nomadpy.rpc.methods import client, jobs, operator, scaling
from nomadpy.runtime.errors import ProviderError
from nomadpy.server.kernel.settings import ApmSettings, AutoscalerSettings
from nomadpy.server.kernel.web import WebReply
from nomadpy.server.scaling.autoscaling import autoscaler as autoscaler_module
from nomadpy.server.scaling.autoscaling.autoscaler import Autoscaler
from tests.server.access.access_control.test_access_control import ROOT, controlled
from tests.support.server.server_world import SECOND, FakeNode, World, body, job, rolling, running


def check(query: str, strategy: str = "target-value", source: str = "", **config: Any) -> Any:
    body = {"query": query, "strategy": [{strategy: [config or {"target": 10}]}]}
    return [{"load": [body | ({"source": source} if source else {})]}]


def scaled(
    checks: Any = None, *, count: int = 1, low: int = 0, high: int = 9, **kwargs: Any
) -> Any:
    policy = {"evaluation_interval": "2s", "cooldown": "20s", "cooldown_on_scale_up": "4s"}
    if checks:
        policy["check"] = checks
    group = {
        "Scaling": {"Min": low, "Max": high, "Enabled": True, "Policy": policy},
        "Services": [{"Name": "web", "Provider": "nomad", "PortLabel": "8080"}],
    }
    return job(count=count, group=group, **kwargs)


def count(world: World) -> int:
    job = world.state.job("default", "web")
    assert job is not None
    return (job.task_groups or [])[0].count


def events(world: World) -> list[ScalingEvent]:
    """Return the scaling events, newest first."""
    return world.state.scaling_events("default", "web").get("group", [])


async def last_evaluation(world: World) -> Any:
    (policy,) = await world.get(scaling.LIST_POLICIES)
    return (await world.get(scaling.GET_POLICY, policy["ID"])).get("LastEvaluation")


class Traffic:
    """A node whose proxy reports constant traffic and whose allocations start immediately."""

    def __init__(self, node: FakeNode) -> None:
        self.node = node
        self.requests = 0.0
        self.waiting = 0

    async def report(self) -> None:
        traffic = calls.ServiceTraffic(
            namespace="default",
            service="web",
            requests_per_s=self.requests,
            connections=int(self.requests) + self.waiting,
            waiting=self.waiting,
        )
        report = calls.TrafficReport(
            node_id=self.node.id, secret_id=self.node.node.secret_id, services=[traffic]
        )
        await self.node.world.call(scaling.REPORT_TRAFFIC, report)

    async def run(self) -> None:
        while True:
            await self.report()
            await self.node.obey()
            await asyncio.sleep(1)


async def passed(seconds: float) -> None:
    await asyncio.sleep(seconds)


async def test_service_scales_out_immediately_and_in_after_a_cooldown() -> None:
    async with running() as world, asyncio.TaskGroup() as tasks:
        traffic = Traffic(await world.node())
        reporting = tasks.create_task(traffic.run())
        traffic.requests = 45
        await world.register(scaled(check("avg_requests", source="proxy")))
        await world.until(lambda: count(world) == 5, "five allocations", seconds=20)
        newest = events(world)[0]
        assert newest.message == (
            'autoscaler: 1 -> 5 because measured 45 against a target of 10 (check "load")'
        )
        assert (newest.meta or {})["value"] == "45"
        assert newest.eval_id
        await passed(40)
        assert len(events(world)) == 1
        traffic.requests = 12
        await passed(15)
        status = await last_evaluation(world)
        assert (status["Count"], status["Wanted"]) == (5, 2)
        assert status["Held"] == "waiting to see if the load stays low"
        assert status["Until"] > status["Time"]
        assert status["Checks"][0]["Value"] == 2.4
        await world.until(lambda: count(world) == 2, "two allocations", seconds=15)
        await passed(40)
        assert count(world) == 2
        reporting.cancel()


@pytest.mark.parametrize("update", [{"MaxParallel": 0}, rolling()], ids=["immediate", "deployed"])
async def test_idle_group_scales_to_zero_and_wakes_on_a_connection(
    update: dict[str, Any],
) -> None:
    async with running() as world, asyncio.TaskGroup() as tasks:
        traffic = Traffic(await world.node())
        reporting = tasks.create_task(traffic.run())
        await world.register(scaled(check("avg_requests", source="proxy"), Update=update))
        await world.until(lambda: count(world) == 0, "nothing to run", seconds=60)
        await passed(60)
        reporting.cancel()
        traffic.waiting = 1
        await traffic.report()
        await world.until(lambda: count(world) == 1, "an allocation", seconds=0.5)
        assert events(world)[0].message == (
            "autoscaler: 0 -> 1 because 1 connection is waiting for an allocation"
        )
        traffic.waiting = 0
        reporting = tasks.create_task(traffic.run())
        await passed(15)
        assert count(world) == 1
        await world.until(lambda: count(world) == 0, "nothing to run again", seconds=30)
        reporting.cancel()


async def test_new_leader_does_not_wake_idle_groups() -> None:
    async with running() as world:
        await world.register(scaled(check("avg_requests", source="proxy"), count=0))
        await passed(40)
        assert (count(world), events(world)) == (0, [])
        status = await last_evaluation(world)
        assert (status["Count"], status["Wanted"], status["Held"]) == (0, 0, "")


@pytest.mark.slow
async def test_new_leader_keeps_cooldowns_and_delays_scale_in() -> None:
    async with running(3) as world, asyncio.TaskGroup() as tasks:
        traffic = Traffic(await world.node())
        reporting = tasks.create_task(traffic.run())
        traffic.requests = 45
        await world.register(scaled(check("avg_requests", source="proxy")))
        await world.until(lambda: count(world) == 5, "five allocations", seconds=20)
        await passed(30)
        reporting.cancel()
        before = world.leader
        await world.leading.crash(power=False)
        await world.has_leader(not_=before)
        # Without reports, the new leader must treat traffic as unknown, not zero.
        await passed(19)
        assert (count(world), len(events(world))) == (5, 1)


class Agent:
    """Reports resource usage for one node's allocations."""

    def __init__(self, percent: float) -> None:
        self.percent = percent
        self.requests = 0
        self.dispatcher = Dispatcher()
        self.dispatcher.register(client.ALLOC_STATS, self.stats)

    async def stats(self, _: CallContext, _request: calls.NodeRead) -> Answer:
        self.requests += 1
        usage = ResourceUsage(
            cpu_stats=CpuStats(percent=self.percent, total_ticks=self.percent),
            memory_stats=MemoryStats(rss=32 << 20),
        )
        return Answer(body=msgspec.json.encode(AllocResourceUsage(resource_usage=usage)))


async def test_cpu_usage_is_queried_from_agents() -> None:
    async with running() as world:
        node = await world.node()
        agent = Agent(percent=90)
        address = world.leader.server.settings.rpc_address
        async with node.attached(agent.dispatcher, address):
            # The allocation has 100 MHz and uses 90.
            spec = scaled(check("avg_cpu-allocated", target=45), low=1)
            await world.register(spec)
            await world.sync_until([node], lambda: count(world) == 2)
            agent.percent = 45
            for _ in range(60):
                await node.obey()
                await passed(1)
            assert count(world) == 2
            assert agent.requests > 20
            status = await last_evaluation(world)
            assert (status["Checks"][0]["Value"], status["Held"]) == (45, "")


async def test_acls_do_not_block_the_built_in_autoscaler() -> None:
    async with controlled() as (world, _):
        node = await world.node()
        agent = Agent(percent=90)
        async with node.attached(agent.dispatcher, world.leader.server.settings.rpc_address):
            spec = scaled(check("avg_cpu-allocated", target=45), low=1)
            request = calls.JobWrite(job=spec, options=WriteOptions(token=ROOT))
            await world.call(jobs.REGISTER, request)
            await world.sync_until([node], lambda: count(world) == 2)


class Prometheus:
    """A fake Prometheus that can stop responding."""

    def __init__(self) -> None:
        self.value = "3"
        self.down = False
        self.requests: list[tuple[str, dict[str, str]]] = []

    async def __call__(self, url: str, **kwargs: Any) -> WebReply:
        self.requests.append((url, kwargs["headers"]))
        if self.down:
            raise ProviderError("metrics:9090 cannot be reached")
        series = {"metric": {}, "values": [[1, "1"], [2, self.value]]}
        data = {"resultType": "matrix", "result": [series]}
        return WebReply(200, msgspec.json.encode({"status": "success", "data": data}))


async def test_failing_source_changes_nothing_and_is_reported_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(autoscaler_module, "REPEAT_NS", 90 * SECOND)
    metrics = Prometheus()
    apm = ApmSettings(driver="prometheus", address="http://metrics:9090/", headers={"X-Org": "me"})
    settings = AutoscalerSettings(apm={"prom": apm})
    async with running(autoscaler=settings) as world:
        autoscaler = world.leader.server.duties.find(Autoscaler)
        assert autoscaler is not None
        autoscaler._sources["prom"]._web = metrics  # type: ignore[attr-defined]
        await world.node()
        await world.register(scaled(check("queue{a='b'}", "pass-through", "prom", max_scale_up=9)))
        await world.until(lambda: count(world) == 3, "three allocations", seconds=10)
        url, headers = metrics.requests[0]
        assert url.startswith(
            "http://metrics:9090/api/v1/query_range?query=queue%7Ba%3D%27b%27%7D&"
        )
        assert headers["X-Org"] == "me"
        metrics.down = True
        await passed(60)
        assert (count(world), len(events(world))) == (3, 2)
        assert events(world)[0].error
        assert events(world)[0].message.endswith("metrics:9090 cannot be reached")
        assert (await last_evaluation(world))["Checks"][0][
            "Error"
        ] == "metrics:9090 cannot be reached"
        # A flapping source is not reported every time.
        metrics.down = False
        await passed(4)
        metrics.down = True
        await passed(30)
        assert len(events(world)) == 2
        await passed(90)
        assert len(events(world)) == 3


async def test_concurrent_scalings_and_a_registration_all_apply() -> None:
    async with running() as world:
        await world.register(job(count=1))
        scale = calls.JobScale(job_id="web", group="group", count=4)
        await asyncio.gather(
            world.register(job(count=1, Priority=70), preserve_counts=True),
            world.call(jobs.SCALE, scale),
        )
        stored_job = world.state.job("default", "web")
        assert stored_job is not None
        assert (stored_job.priority, count(world)) == (70, 4)


async def test_scaling_waits_for_a_deploying_or_unregistrable_job() -> None:
    async with running() as world:
        traffic = Traffic(await world.node())
        traffic.requests = 45
        await world.register(scaled(check("avg_requests", source="proxy"), Update=rolling()))
        for _ in range(12):
            await traffic.report()
            await passed(1)
        assert (await last_evaluation(world))["Held"] == "a deployment is in progress"
        await world.sync_until(
            [traffic.node],
            lambda: world.state.latest_deployment("default", "web").status == "successful",
        )
        config = SchedulerConfiguration(reject_job_registration=True)
        await world.call(
            operator.SET_SCHEDULER_CONFIGURATION, calls.SchedulerConfigWrite(config=config)
        )
        for _ in range(5):
            await traffic.report()
            await passed(1)
        assert "currently disabled by the operator" in (await last_evaluation(world))["Held"]
        assert count(world) == 1


async def test_invalid_policy_is_reported_on_registration_and_on_read() -> None:
    async with running() as world:
        response = await world.register(scaled(check("avg_cpus")))
        assert (
            'its scaling policy is not evaluated: check "load": the query "avg_cpus"'
            in (response["Warnings"])
        )
        await passed(5)
        assert "is not one of avg|min|max|sum_cpu" in (await last_evaluation(world))["Held"]


async def test_servers_without_an_autoscaler_leave_policies_to_others() -> None:
    async with running(autoscaler=None) as world:
        traffic = Traffic(await world.node())
        traffic.requests = 45
        response = await world.register(scaled(check("whatever", source="mine")))
        assert "scaling" not in response["Warnings"]
        for _ in range(10):
            await traffic.report()
            await passed(1)
        assert (count(world), await last_evaluation(world)) == (1, None)
        assert body(
            await world.call(jobs.SCALE, calls.JobScale(job_id="web", group="group", count=2))
        )


@pytest.mark.parametrize("level", ["policy", "check"])
async def test_nothing_is_scaled_before_its_schedule_starts(level: str) -> None:
    async with running() as world:
        start_min = (world.leader.server.core.clock.now_ns() // SECOND + 70) // 60
        spec = scaled(check("", "fixed-value", value=3))
        policy = spec["TaskGroups"][0]["Scaling"]["Policy"]
        block = policy if level == "policy" else policy["check"][0]["load"][0]
        block["schedule"] = [{"start": f"{start_min % 60} * * * *", "duration": "5m"}]
        await world.register(spec)
        await world.until(lambda: count(world) == 3, "the scheduled count", seconds=80)
        assert [event.time // (60 * SECOND) for event in events(world)] == [start_min]
