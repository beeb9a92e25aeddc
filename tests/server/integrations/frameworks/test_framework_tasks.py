"""The tasks of frameworks: admission, updates, failover of frameworks and leaders, nodes that leave."""

import asyncio
from typing import Any

import pytest

from nomadpy.fsm import commands
from nomadpy.models.access.namespace import Namespace, NamespaceCapabilities
from nomadpy.models.calls import NamespaceWrite, QuotaWrite
from nomadpy.models.frameworks.framework import Size
from nomadpy.models.frameworks.framework_api import ExecutorTask
from nomadpy.models.nodes.node import DrainStrategy
from nomadpy.models.quotas.quota import QuotaLimit, QuotaResources, QuotaSpec
from nomadpy.rpc.methods import frameworks, namespaces, quotas
from nomadpy.runtime.errors import (
    ConflictError,
    IndefiniteError,
    InvalidRequestError,
    NomadError,
    NotFoundError,
    PermissionDeniedError,
)
from nomadpy.server.workloads.garbage_collection.collector import Garbage
from tests.support.server.acl_world import managed
from tests.support.server.framework_world import MOCK, Scheduler, subscribed
from tests.support.server.server_world import SECOND, running

PLAIN = {"Task": MOCK}


def group(**fields: Any) -> dict[str, Any]:
    return {"Group": {"Tasks": [{"Name": "main", **MOCK}], **fields}}


async def test_an_update_outlives_leader_framework_and_allocation_until_it_is_acknowledged() -> (
    None
):
    async with running(3) as world:
        node = await world.node()
        framework = await subscribed(world)
        offer = (await framework.next("OFFER")).offer
        tasks = [{"ID": name, **PLAIN} for name in ("short", "long")]
        launched = await framework.accept(offer, *tasks)
        framework.die()
        await node.obey()
        await node.report(world.state.alloc(launched[0]["AllocID"]), status="complete")
        await world.leader.server.duties.of(Garbage).sweep(force=True)
        assert len(node.allocs()) == len(list(world.state.jobs())) == 1
        await world.leading.crash(power=True)
        await world.has_leader()
        await framework.subscribe()
        retried = await framework.accept(offer, *tasks)
        assert [task["AllocID"] for task in retried] == [task["AllocID"] for task in launched]
        end = await framework.wait_for_state("finished")
        assert await framework.wait_for_state("finished") == end
        await framework.call(frameworks.ACKNOWLEDGE, updates=[end])
        states = await framework.call(frameworks.RECONCILE, task_ids=["short", "long"])
        assert [task["State"] for task in states] == ["unknown", "running"]
        with pytest.raises(NotFoundError, match="its end was acknowledged"):
            await framework.call(frameworks.KILL, task_id="short")


async def test_disconnected_framework_loses_its_tasks_and_can_register_again() -> None:
    async with running() as world:
        await world.node()
        framework = await subscribed(world, failover_timeout=20 * SECOND)
        await framework.launch()
        await asyncio.sleep(60)
        framework.die()
        await asyncio.sleep(19)
        assert framework.live()
        await world.until(lambda: not framework.live(), seconds=3)
        with pytest.raises(NotFoundError, match="FailoverTimeout"):
            await framework.call(frameworks.RECONCILE)
        resubscribed = await subscribed(world)
        assert await resubscribed.call(frameworks.RECONCILE) == []
        assert (await resubscribed.launch())[0]["TaskID"] == "t0"


async def test_a_second_subscriber_replaces_the_first_whose_offers_end() -> None:
    async with running() as world:
        await world.node()
        first, second = await subscribed(world), Scheduler(world, "spark")
        offer = (await first.next("OFFER")).offer
        await second.subscribe()
        assert "another process" in (await first.next("ERROR")).message
        with pytest.raises(ConflictError):
            await first.accept(offer)
        assert await second.launch()


async def test_the_task_of_a_lost_node_is_reported_lost_and_not_replaced() -> None:
    async with running(heartbeat_min_ttl_s=5) as world:
        node = await world.node()
        framework = await subscribed(world)
        await framework.launch({"Executor": True, **PLAIN})
        await framework.call(frameworks.LAUNCH, executor_id="t0", tasks=[ExecutorTask(id="inner")])
        assert (await framework.next("FAILURE", 90)).node_id == node.id
        assert (await framework.next("FAILURE")).executor_id == "t0"
        assert [task["State"] for task in await framework.call(frameworks.RECONCILE)] == [
            "lost",
            "lost",
        ]
        await world.node("n1")
        await asyncio.sleep(2)
        assert not framework.live()


async def test_a_drain_is_announced_rescinds_offers_and_kills_tasks_at_its_deadline() -> None:
    async with running() as world:
        node = await world.node()
        framework = await subscribed(world)
        await framework.launch()
        await node.obey()
        rest = (await framework.next("OFFER")).offer
        await world.node("n1")
        await world.leader.server.core.propose(
            commands.NodeDrain(node_id=node.id, drain=DrainStrategy(deadline=-1))
        )
        assert (await framework.next("DRAIN")).node_id == node.id
        assert (await framework.next("RESCIND", 1)).offer_id == rest.id
        await framework.wait_for_state("killing")
        await node.obey()
        await framework.wait_for_state("killed")
        await world.until(lambda: world.state.node(node.id).drain_strategy is None)
        assert not framework.live()


_PORT = group(Networks=[{"ReservedPorts": [{"Label": "http", "Value": 8080}]}])
_LARGE = {"Task": {**MOCK, "Resources": {"CPU": 1901}}}


@pytest.mark.parametrize(
    ("task", "status", "text"),
    [
        ({}, 400, "exactly one of Task and Group"),
        ({"ID": "t0", **PLAIN}, 400, "duplicate task ID"),
        ({"ID": "a/b", **PLAIN}, 400, "invalid task ID"),
        ({"Task": {}}, 400, "(?i)missing task driver"),
        (group(Count=2), 400, "Count must be 1"),
        (group(ReschedulePolicy={"Attempts": 1}), 400, "remove ReschedulePolicy"),
        (_LARGE, 400, "the tasks need 2001 MHz"),
        ({"Task": {**MOCK, "Env": {"A": "x" * (1 << 20)}}}, 413, "launch fewer"),
        ({"Task": {"Driver": "java"}}, 409, "missing drivers"),
        (_PORT, 409, "port collision"),
    ],
)
async def test_one_bad_task_rejects_the_whole_accept(
    task: dict[str, Any], status: int, text: str
) -> None:
    async with running() as world:
        await world.node()
        framework = await subscribed(world)
        with pytest.raises(NomadError, match=text) as caught:
            await framework.launch(_PORT, task)
        assert caught.value.status == status
        assert not list(world.state.jobs())
        assert await framework.launch(_PORT)


@pytest.mark.parametrize(
    "settings",
    [
        {"id": ""},
        {"weight": 0},
        {"priority": 101},
        {"failover_timeout": 60},
        {"task_size": Size(-1, 64)},
        {"node_pool": "none"},
        {"namespace": "none"},
    ],
    ids=str,
)
async def test_a_framework_with_a_bad_setting_is_rejected(settings: dict[str, Any]) -> None:
    async with running() as world:
        with pytest.raises(InvalidRequestError):
            await subscribed(world, **settings)
        assert not list(world.state.frameworks())


async def test_namespace_rules_and_quota_apply_to_tasks() -> None:
    async with running() as world:
        limit = QuotaLimit(region="global", region_limit=QuotaResources(cpu=150))
        await world.call(quotas.UPSERT, QuotaWrite(quota=QuotaSpec(name="small", limits=[limit])))
        rules = NamespaceCapabilities(disabled_task_drivers=["raw_exec"])
        await world.call(
            namespaces.UPSERT,
            NamespaceWrite(namespace=Namespace(name="team", quota="small", capabilities=rules)),
        )
        for name in ("n0", "n1", "n2"):
            await world.node(name)
        framework = await subscribed(world, namespace="team")
        with pytest.raises(NomadError, match="has frameworks"):
            await world.write(namespaces.DELETE, "team")
        with pytest.raises(InvalidRequestError, match="not allowed in namespace"):
            await framework.launch({"Task": {"Driver": "raw_exec"}})
        _, second = await asyncio.gather(
            framework.launch(), framework.launch(), return_exceptions=True
        )
        assert 'quota "small"' in str(second)
        assert len(framework.live()) == 1


async def test_task_mounts_only_volumes_that_its_token_allows() -> None:
    async with managed() as admin:
        await admin.world.node()
        await admin.policy("jobs", 'namespace "default" { policy = "write" }')
        token = await admin.token("jobs")
        framework = await subscribed(admin.world, token=token["SecretID"])
        offer = (await framework.next("OFFER")).offer
        with pytest.raises(PermissionDeniedError):
            await framework.accept(offer, group(Volumes={"v": {"Type": "host", "Source": "data"}}))
        assert await framework.accept(offer)


async def test_an_accept_whose_leader_steps_down_reports_that_its_outcome_is_unknown() -> None:
    async with running(3) as world:
        await world.node()
        framework = await subscribed(world)
        offer = (await framework.next("OFFER")).offer
        for server in [server for server in world.servers if server is not world.leading]:
            await server.crash(power=False)
        with pytest.raises(IndefiniteError):
            await framework.accept(offer)
