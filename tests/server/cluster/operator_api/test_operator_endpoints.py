"""Settings, health, pools and searches."""

import asyncio
from typing import Any

import pytest

from nomadpy.models import calls
from nomadpy.models.cluster.operator import AutopilotConfiguration, SchedulerConfiguration
from nomadpy.models.nodes.node import NodePool
from nomadpy.rpc.methods import (
    allocs,
    deployments,
    evals,
    jobs,
    node_pools,
    nodes,
    operator,
    search,
    status,
)
from nomadpy.runtime.errors import InvalidRequestError, NomadError, NotFoundError, ValidationError
from tests.support.server.server_world import World, body, job, rolling, running


async def set_scheduler(world: World, cas: int | None = None, **fields: Any) -> Any:
    config = SchedulerConfiguration(**fields)
    request = calls.SchedulerConfigWrite(config=config, cas=cas)
    return body(await world.call(operator.SET_SCHEDULER_CONFIGURATION, request))


async def test_scheduler_config_round_trips() -> None:
    async with running() as world:
        actual = await world.get(operator.SCHEDULER_CONFIGURATION)
        assert actual["SchedulerConfig"]["SchedulerAlgorithm"] == "binpack"
        response = await set_scheduler(world, scheduler_algorithm="spread")
        assert response["Updated"] is True
        actual = await world.get(operator.SCHEDULER_CONFIGURATION)
        assert actual["SchedulerConfig"]["SchedulerAlgorithm"] == "spread"
        assert actual["Index"] == response["Index"]
        await set_scheduler(world)
        assert world.state.scheduler_config().scheduler_algorithm == "binpack"
        with pytest.raises(InvalidRequestError, match="invalid scheduler algorithm: fastest"):
            await set_scheduler(world, scheduler_algorithm="fastest")


async def test_scheduler_config_supports_cas() -> None:
    async with running() as world:
        index = world.state.scheduler_config().modify_index
        assert (await set_scheduler(world, index + 1, scheduler_algorithm="spread"))[
            "Updated"
        ] is False
        assert world.state.scheduler_config().scheduler_algorithm == "binpack"
        assert (await set_scheduler(world, index, scheduler_algorithm="spread"))["Updated"] is True


async def test_autopilot_config_round_trips_with_cas() -> None:
    async with running() as world:
        actual = await world.get(operator.AUTOPILOT_CONFIGURATION)
        assert actual["CleanupDeadServers"] is True
        config = AutopilotConfiguration(cleanup_dead_servers=False, max_trailing_logs=7)
        index = world.state.autopilot_config().modify_index
        request = calls.AutopilotConfigWrite(config=config, cas=index + 5)
        assert body(await world.call(operator.SET_AUTOPILOT_CONFIGURATION, request)) is False
        request = calls.AutopilotConfigWrite(config=config, cas=index)
        assert body(await world.call(operator.SET_AUTOPILOT_CONFIGURATION, request)) is True
        assert (await world.get(operator.AUTOPILOT_CONFIGURATION))["MaxTrailingLogs"] == 7


async def test_every_server_reports_the_same_leader_peers_and_configuration() -> None:
    async with running(3) as world:
        for server in world.servers:
            read = calls.Read()
            responses = {
                method: body(await world.call(method, read, at=server.process))
                for method in (status.LEADER, status.PEERS, operator.RAFT_CONFIGURATION)
            }
            assert responses[status.LEADER] == world.leading.address
            assert sorted(responses[status.PEERS]) == [s.address for s in world.servers]
            rows = responses[operator.RAFT_CONFIGURATION]["Servers"]
            assert [r["Address"] for r in rows if r["Leader"]] == [world.leading.address]
            assert all(r["Voter"] for r in rows)


async def test_health_reports_failure_tolerance() -> None:
    async with running(3) as world:
        await asyncio.sleep(5)
        actual = await world.get(operator.AUTOPILOT_HEALTH)
        assert (actual["Healthy"], actual["FailureTolerance"]) == (True, 1)
        gone = next(s for s in world.servers if s is not world.leading)
        await gone.crash(power=False)
        await asyncio.sleep(10)
        actual = await world.get(operator.AUTOPILOT_HEALTH)
        assert (actual["Healthy"], actual["FailureTolerance"]) == (False, 0)
        unhealthy = [s["Address"] for s in actual["Servers"] if not s["Healthy"]]
        assert unhealthy == [gone.address]


# -- pools ----------------------------------------------------------------------------------------------------


async def upsert(world: World, **fields: Any) -> None:
    await world.call(node_pools.UPSERT, calls.NodePoolWrite(pool=NodePool(**fields)))


async def test_pool_with_nodes_or_jobs_cannot_be_deleted() -> None:
    async with running() as world:
        await upsert(world, name="gpu", description="fast")
        node = await world.node(node_pool="gpu")
        await world.register(job("train", NodePool="gpu"))
        await world.register(job("web"))
        await world.settled()
        assert [r["ID"] for r in await world.get(node_pools.NODES, "gpu")] == [node.id]
        assert [r["ID"] for r in await world.get(node_pools.NODES, "all")] == [node.id]
        assert [r["ID"] for r in await world.get(node_pools.JOBS, "gpu")] == ["train"]
        with pytest.raises(ValidationError, match='node pool "gpu" has nodes'):
            await world.write(node_pools.DELETE, "gpu")
        await world.write(nodes.PURGE, node.id)
        with pytest.raises(ValidationError, match="non-terminal jobs"):
            await world.write(node_pools.DELETE, "gpu")
        await world.call(jobs.DEREGISTER, calls.JobDeregister(job_id="train", purge=True))
        await world.write(node_pools.DELETE, "gpu")
        with pytest.raises(NotFoundError, match="node pool not found"):
            await world.read(node_pools.GET, "gpu")


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"name": "bad name"}, "invalid name"),
        ({"name": ""}, "invalid name"),
        ({"name": "x" * 129}, "invalid name"),
        ({"name": "ok", "description": "x" * 257}, "description longer than 256"),
        ({"name": "all"}, 'modifying node pool "all" is not allowed'),
        ({"name": "default"}, 'modifying node pool "default" is not allowed'),
    ],
)
async def test_invalid_pool_is_rejected(fields: dict[str, str], text: str) -> None:
    async with running() as world:
        with pytest.raises(InvalidRequestError) as caught:
            await upsert(world, **fields)
        assert text in caught.value.message


async def test_built_in_pools_and_unknown_ones_cannot_be_deleted() -> None:
    async with running() as world:
        for name in ("all", "default"):
            with pytest.raises(NomadError):
                await world.write(node_pools.DELETE, name)
            assert (await world.get(node_pools.GET, name))["Name"] == name
        with pytest.raises(NotFoundError):
            await world.write(node_pools.DELETE, "zz")


# -- search and other reads ------------------------------------------------------------------------


async def test_prefix_search_covers_every_kind_and_reports_truncation() -> None:
    async with running() as world:
        node = await world.node()
        for number in range(25):
            await world.register(job(f"web-{number:02}", cpu=10))
        await world.settled()
        result = await world.get(search.PREFIX, "web")
        assert len(result["Matches"]["jobs"]) == 20
        assert result["Truncations"]["jobs"] is True
        assert result["Truncations"]["nodes"] is False
        result = await world.get(search.PREFIX, node.id[:7], flags={"context": "nodes"})
        assert result["Matches"] == {"nodes": [node.id]}
        alloc = node.wanted()[0]
        result = await world.get(search.PREFIX, alloc.id[:9])
        assert result["Matches"]["allocs"] == [alloc.id]
        with pytest.raises(ValidationError, match='got "zzz"'):
            await world.read(search.PREFIX, "x", flags={"context": "zzz"})


async def test_blocking_search_wakes_on_any_change() -> None:
    async with running() as world:
        first = await world.read(search.PREFIX, "web")
        loop = asyncio.get_running_loop()
        start = loop.time()
        async with asyncio.TaskGroup() as group:
            waiting = group.create_task(
                world.read(search.PREFIX, "web", min_index=first.index, wait_ns=60 * 10**9)
            )
            await asyncio.sleep(1)
            await world.register(job("web"))
        assert loop.time() - start < 5.0
        assert body(waiting.result())["Matches"]["jobs"] == ["web"]


async def test_reads_of_one_job_show_what_belongs_to_it() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(job(count=2, Update=rolling()))
        await world.register(job("other"))
        await world.settled()
        allocs = await world.get(jobs.ALLOCATIONS, "web")
        assert sorted(a["Name"] for a in allocs) == ["web.group[0]", "web.group[1]"]
        assert {e["JobID"] for e in await world.get(jobs.EVALUATIONS, "web")} == {"web"}
        (deployment,) = await world.get(jobs.DEPLOYMENTS, "web")
        assert (await world.get(jobs.LATEST_DEPLOYMENT, "web"))["ID"] == deployment["ID"]
        assert await world.get(jobs.LATEST_DEPLOYMENT, "other") is None
        summary = await world.get(jobs.SUMMARY, "web")
        assert summary["Summary"]["group"]["Starting"] == 2
        (row,) = (r for r in await world.get(jobs.STATUSES) if r["ID"] == "web")
        assert (row["GroupCountSum"], len(row["Allocs"])) == (2, 2)
        deployment_allocs = await world.get(deployments.ALLOCATIONS, deployment["ID"])
        assert sorted(a["ID"] for a in deployment_allocs) == sorted(a["ID"] for a in allocs)
        evaluation = world.state.alloc(allocs[0]["ID"]).eval_id  # type: ignore[union-attr]
        assert len(await world.get(evals.ALLOCATIONS, evaluation)) == 2
        assert len(await world.get(nodes.ALLOCATIONS, node.id)) == 3
        assert (await world.get(evals.COUNT))["Count"] == len(list(world.state.evals()))


async def test_recreated_job_does_not_show_purged_history() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(job(Update=rolling()))
        await world.settled()
        old = node.wanted()[0].id
        await world.call(jobs.DEREGISTER, calls.JobDeregister(job_id="web", purge=True))
        await world.register(job(Update=rolling(), Meta={"again": "1"}))
        await world.settled()
        ids = [a["ID"] for a in await world.get(jobs.ALLOCATIONS, "web")]
        assert old not in ids
        everything = await world.get(jobs.ALLOCATIONS, "web", flags={"all": "true"})
        assert old in [a["ID"] for a in everything]
        assert len(await world.get(jobs.DEPLOYMENTS, "web")) == 1


async def test_related_evaluations_are_those_of_one_chain() -> None:
    async with running() as world:
        response = await world.register(job())
        done = await world.evaluated(response["EvalID"])
        actual = await world.get(evals.GET, done.id, flags={"related": "true"})
        assert [e["ID"] for e in actual["RelatedEvals"]] == [done.blocked_eval]
        plain = await world.get(evals.GET, done.id)
        assert "RelatedEvals" not in plain


async def test_evaluation_filter_cannot_be_combined_with_other_selectors() -> None:
    async with running() as world:
        await world.register(job())
        await world.settled()
        rows = await world.get(evals.LIST, flags={"job": "web", "status": "blocked"})
        assert [r["Status"] for r in rows] == ["blocked"]
        with pytest.raises(InvalidRequestError, match="cannot be used with other filter"):
            await world.read(evals.LIST, filter='JobID == "web"', flags={"job": "web"})


async def test_allocation_stub_has_resources_and_states_only_on_request() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(job())
        await world.settled()
        await node.obey()
        (plain,) = await world.get(allocs.LIST)
        assert plain.get("AllocatedResources") is None
        (full,) = await world.get(allocs.LIST, flags={"resources": "true"})
        assert full["AllocatedResources"]
        (bare,) = await world.get(allocs.LIST, flags={"task_states": "false"})
        assert bare["TaskStates"] is None
