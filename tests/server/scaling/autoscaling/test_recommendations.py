"""Submitted recommendations, and those that the leader derives from measured usage."""

import asyncio
import contextlib

import msgspec
import pytest

from nomadpy.feature_state.recommendations import RECOMMENDATIONS, TASK_USAGE
from nomadpy.models.access.job_policy import SOFT
from nomadpy.models.allocations.allocation import TaskEvent, TaskState
from nomadpy.models.autoscaling.recommendation import (
    Recommendation,
    RecommendationApplyRequest,
    RecommendationsApply,
    RecommendationWrite,
    Usage,
)
from nomadpy.models.calls import JobDeregister, JobWrite
from nomadpy.models.envelope import Answer, WriteOptions
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.methods import client, jobs, recommendations
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError, PermissionDeniedError
from nomadpy.scheduler.scaling.usage import DAY_S, mean, peak, percentile, with_samples
from nomadpy.server.kernel.settings import AutoscalerSettings
from nomadpy.server.scaling.autoscaling import recommender
from nomadpy.state.engine.table import values
from tests.server.access.namespaces.test_quotas import limit
from tests.server.kernel.leader.test_duties import change_leader
from tests.server.organizations.job_policies.test_job_policies import apply as apply_policy
from tests.support.server.acl_world import Operator, managed
from tests.support.server.server_world import job, running

FAST_SETTINGS = AutoscalerSettings(sample_interval_s=1, evaluate_after_s=10)
RECOMMENDATION = Recommendation(job_id="web", group="group", task="task", resource="CPU", value=300)


def sized(name="web", *, policy=None, resources=None, **fields):
    new_job = job(name, **{"cpu": 500, "memory": 400, **fields})
    task = new_job["TaskGroups"][0]["Tasks"][0]
    task["Resources"] |= resources or {}
    task["ScalingPolicies"] = [
        {"Type": f"vertical_{kind}", "Policy": policy or {"cooldown": "30s"}}
        for kind in ("cpu", "mem")
    ]
    return new_job


def rows(world):
    return list(values(world.state.rows(RECOMMENDATIONS)))


def offered(world):
    return {row.resource: row.value for row in rows(world)}


async def submit(user, **fields):
    request = RecommendationWrite(recommendation=msgspec.structs.replace(RECOMMENDATION, **fields))
    return (await user.write(recommendations.UPSERT, request))["ID"]


async def settle(user, **fields):
    return await user.write(
        recommendations.APPLY, RecommendationsApply(body=RecommendationApplyRequest(**fields))
    )


@contextlib.asynccontextmanager
async def measured(world, *specs):
    """Run jobs on a node whose agent reports the yielded dict's values and a large page cache."""
    node, use = await world.node(), {"cpu": 100, "memory": 200, "calls": 0}

    async def stats(_context, _request):
        use["calls"] += 1
        memory = {"Usage": (use["memory"] + 150) << 20, "Cache": 150 << 20}
        used = {"MemoryStats": memory, "CpuStats": {"TotalTicks": use["cpu"]}}
        return Answer(body=msgspec.json.encode({"Tasks": {"task": {"ResourceUsage": used}}}))

    await world.caught_up()
    dispatcher = Dispatcher()
    dispatcher.register(client.ALLOC_STATS, stats)
    async with node.attached(dispatcher, *(server.address for server in world.servers)):
        for spec in specs:
            await world.register(spec)
        await world.settled()
        await node.obey()
        yield use


async def test_measured_usage_is_recommended_and_applied_as_one_version():
    async with running(autoscaler=FAST_SETTINGS) as world, measured(world, sized()):
        await asyncio.sleep(8)
        assert not offered(world)
        await world.until(lambda: offered(world) == {"CPU": 115, "MemoryMB": 230})
        await asyncio.sleep(1)
        index = world.state.table_index("recommendations", "task_usage")
        await asyncio.sleep(20)
        assert world.state.table_index("recommendations", "task_usage") == index, (
            "steady usage writes nothing"
        )
        response = await settle(Operator(world), apply=[row.id for row in rows(world)])
        await world.evaluated(response["UpdatedJobs"][0]["EvalID"])
        stored = world.state.job("default", "web")
        resources = stored.task_groups[0].tasks[0].resources
        assert (stored.version, resources.cpu, resources.memory_mb) == (1, 115, 230)
        await asyncio.sleep(40)
        assert not offered(world)


@pytest.mark.slow
async def test_a_new_leader_knows_an_earlier_peak_and_a_dismissal():
    async with running(3, autoscaler=FAST_SETTINGS) as world, measured(world, sized()) as use:
        await world.until(lambda: len(rows(world)) == 2)
        use["memory"] = 20
        await settle(Operator(world), dismiss=[row.id for row in rows(world)])
        await change_leader(world)
        await asyncio.sleep(15)
        assert not offered(world)
        await world.until(lambda: offered(world) == {"CPU": 115, "MemoryMB": 230})


async def test_recommendation_tracks_usage_and_is_deleted_with_its_policy():
    async with running(autoscaler=FAST_SETTINGS) as world, measured(world, sized()) as use:
        await submit(Operator(world))
        await world.until(lambda: offered(world) == {"CPU": 300, "MemoryMB": 230})
        use["memory"] = 340
        await world.until(lambda: offered(world) == {"CPU": 300}, seconds=3)
        use["memory"] = 600
        await world.until(lambda: offered(world).get("MemoryMB") == 690, seconds=40)
        await world.register(job())
        assert offered(world) == {"CPU": 300}
        assert not world.state.rows(TASK_USAGE)


@pytest.mark.parametrize(("memory_max", "value"), [(0, 500), (420, 420)])
async def test_a_task_that_runs_out_of_memory_at_its_start_gets_more_once(memory_max, value):
    async with running(autoscaler=FAST_SETTINGS) as world:
        node = await world.node()
        await world.register(sized(resources={"MemoryMaxMB": memory_max}))
        (alloc,) = await world.until(node.wanted)
        for restarts in range(1, 5):
            event = TaskEvent(
                time=world.leader.server.core.clock.now_ns(), details={"oom_killed": "true"}
            )
            await node.report(
                alloc,
                status="pending",
                tasks={"task": TaskState(restarts=restarts, events=[event])},
            )
            await asyncio.sleep(3)
            assert offered(world) == {"MemoryMB": value}


async def test_agents_are_polled_only_for_sized_jobs_and_with_a_rate_limit(monkeypatch):
    monkeypatch.setattr(recommender, "CALLS_PER_S", 5)
    async with running(autoscaler=FAST_SETTINGS) as world, measured(world, job()) as use:
        await asyncio.sleep(20)
        assert use["calls"] == 0
    specs = [sized(f"j{number}", count=3, cpu=10, memory=10) for number in range(10)]
    async with running(autoscaler=FAST_SETTINGS) as world, measured(world, *specs) as use:
        await asyncio.sleep(30)
        assert 100 <= use["calls"] <= 5 * 30


async def test_submitted_recommendations_follow_their_job():
    async with running() as world:
        user = Operator(world)
        await world.register(job())
        assert await submit(user, value=200) == await submit(user)
        await submit(user, resource="MemoryMB", enforce_version=True)
        await world.register(job(cpu=150))
        (row,) = await user.get(recommendations.LIST, job="web", group="group")
        assert (row["Value"], row["Current"], row["JobVersion"]) == (300, 150, 1)
        assert await user.get(recommendations.LIST, job="other") == []
        await world.register(job(group={"Name": "renamed"}))
        assert not rows(world)
        await submit(user, group="renamed")
        await user.write(jobs.DEREGISTER, JobDeregister(job_id="web", purge=True))
        assert not rows(world)


async def test_bad_requests_change_nothing():
    async with running(autoscaler=None) as world:
        user = Operator(world)
        await world.register(sized(resources={"MemoryMaxMB": 450}))
        submitted = await submit(user, resource="MemoryMB", value=451)
        for fields, message in [
            ({"resource": "cpu"}, "Resource must be"),
            ({"value": 0}, "must be between 1 and"),
            ({"task": "other"}, 'no task "other"'),
            ({"id": submitted}, "another task or resource"),
            ({"meta": {"text": "x" * 20_000}}, "is limited to"),
        ]:
            with pytest.raises(InvalidRequestError, match=message):
                await submit(user, **fields)
        with pytest.raises(InvalidRequestError, match="both"):
            await settle(user, apply=[submitted], dismiss=[submitted])
        with pytest.raises(NotFoundError):
            await settle(user, apply=["none"], dismiss=[submitted])
        assert "MemoryMaxMB" in (await settle(user, apply=[submitted]))["Errors"][0]["Error"]
        assert offered(world) == {"MemoryMB": 451}


async def test_a_policy_rejects_one_job_and_the_other_is_updated():
    async with running() as world:
        user = Operator(world)
        for name in ("web", "api"):
            await world.register(job(name))
        await apply_policy(user, "job.TaskGroups[0].Tasks[0].Resources.CPU < 250", SOFT)
        ids = [await submit(user), await submit(user, job_id="api", value=200)]
        response = await settle(user, apply=ids)
        assert [job["JobID"] for job in response["UpdatedJobs"]] == ["api"]
        assert 'policy "small"' in response["Errors"][0]["Error"]
        response = await settle(user, apply=ids[:1], policy_override=True)
        assert "overridden" in response["UpdatedJobs"][0]["Warnings"]


async def test_quota_limits_an_applied_recommendation():
    async with running() as world:
        await world.node()
        await limit(world, cpu=150)
        await world.register(job(), namespace="team")
        await world.call(
            recommendations.UPSERT,
            RecommendationWrite(
                recommendation=RECOMMENDATION, options=WriteOptions(namespace="team")
            ),
        )
        await settle(Operator(world), apply=[rows(world)[0].id])
        await world.until(
            lambda: any(evaluation.quota_limit_reached for evaluation in world.state.evals())
        )


async def test_recommendation_is_authorized_in_its_namespace():
    async with managed() as root:
        await root.write(jobs.REGISTER, JobWrite(job=job()))
        await root.policy(
            "adviser", 'namespace "default" { capabilities = ["submit-recommendation"] }'
        )
        await root.policy("stranger", 'namespace "other" { policy = "write" }')
        await root.policy("reader")
        adviser, outsider, reader = [
            Operator(root.world, (await root.token(name))["SecretID"])
            for name in ("adviser", "stranger", "reader")
        ]
        submitted = await submit(adviser)
        for user, action in ((adviser, "apply"), (reader, "dismiss")):
            with pytest.raises(PermissionDeniedError):
                await settle(user, **{action: [submitted]})
        assert (
            await root.world.get(recommendations.LIST, namespace="*", token=outsider.secret) == []
        )
        other_namespace = WriteOptions(namespace="other", token=outsider.secret)
        with pytest.raises(NotFoundError):
            await root.world.call(
                recommendations.APPLY,
                RecommendationsApply(
                    body=RecommendationApplyRequest(apply=[submitted]), options=other_namespace
                ),
            )
        await settle(adviser, dismiss=[submitted])
        assert not rows(root.world)


async def test_a_registration_warns_of_a_policy_that_cannot_be_used():
    percent = {"app-sizing-percentile": {"percentile": "nan"}}
    async with running() as world:
        assert not (await world.register(sized()))["Warnings"]
        for spec, message in [
            (sized(policy={"cooldwn": "1h"}), '"cooldown"'),
            (sized(policy={"check": {"a": {"strategy": 7}}}), "requires exactly one strategy"),
            (sized(policy={"check": {"a": {"strategy": percent}}}), "percentile must be"),
            (sized(resources={"CPU": 0, "Cores": 1}), "whole cores"),
        ]:
            assert message in (await world.register(spec))["Warnings"]


def test_a_summary_is_within_five_percent_and_keeps_a_peak_for_a_week():
    usage = with_samples(Usage(target=RECOMMENDATION.target), range(1, 1001), 0)
    for percent in (10, 50, 95, 100):
        assert percent * 10 <= percentile(usage, percent) <= percent * 10.5
    assert 500 <= mean(usage) <= 526
    for day in range(1, 20):
        usage = with_samples(usage, [10] * 1000, DAY_S)
        assert peak(usage) == (1000 if day <= 7 else 10)
    assert len(usage.weights) == 1
