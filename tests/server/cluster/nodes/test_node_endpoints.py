"""Node endpoints for agents and operators, including allocation updates."""

import asyncio
from typing import Any

import msgspec
import pytest

from nomadpy.fsm import commands
from nomadpy.models import calls
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.gotime import to_ns
from nomadpy.models.nodes.node import PRESSURE_ATTRIBUTE, DrainSpec, Node, NodePool
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import allocs, jobs, node_pools, nodes
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import (
    ConflictError,
    InvalidRequestError,
    NomadError,
    NotFoundError,
    PermissionDeniedError,
    ValidationError,
)
from nomadpy.server.workloads.deployments.waits import no_room_text
from nomadpy.server.workloads.evaluations import new_evaluations
from tests.server.cluster.snapshots.test_snapshots import restore, save
from tests.support.server.server_world import SECOND, FakeNode, World, body, job, running


def node_of(world: World, node: FakeNode) -> Node:
    stored_node = world.state.node(node.id)
    assert stored_node is not None
    return stored_node


# -- register -------------------------------------------------------------------------------------------------


async def test_a_full_node_takes_no_new_work_and_keeps_what_it_has() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(job("first"))
        await world.settled()
        await node.obey()
        free = node.node.attributes or {}
        await node.register(attributes={**free, PRESSURE_ATTRIBUTE: "disk at least 95% full"})
        await world.register(job("second"))
        await world.settled()
        assert [a.job_id for a in node.wanted()] == ["first"]
        (blocked,) = (
            e for e in world.state.evals_by_job("default", "second") if e.status == "blocked"
        )
        reason = no_room_text(blocked.failed_tg_allocs["group"])
        assert reason == "1 excluded by node pressure (disk at least 95% full)"
        stored = world.state.node(node.id)
        assert stored is not None
        assert (stored.status, stored.scheduling_eligibility) == ("ready", "eligible")
        assert (stored.events or [])[-1].message.endswith(
            "not accepting new allocations: disk at least 95% full"
        )
        # The operator's setting is independent, and remains after the pressure ends.
        eligible = calls.NodeEligibilityWrite(node_id=node.id, eligibility="eligible")
        await world.call(nodes.ELIGIBILITY, eligible)
        await world.settled()
        assert len(node.wanted()) == 1
        await node.register(attributes=free)
        await world.settled()
        assert sorted(a.job_id for a in node.wanted()) == ["first", "second"]
        stored = world.state.node(node.id)
        assert stored is not None
        assert (stored.events or [])[-1].message == "Node is accepting new allocations again"


async def test_the_first_registration_binds_the_secret() -> None:
    async with running() as world:
        node = await world.node()
        impostor = msgspec.structs.replace(node.node, secret_id="another", name="evil")
        with pytest.raises(PermissionDeniedError, match="node secret ID does not match"):
            await world.call(nodes.REGISTER, calls.NodeRegister(node=impostor))
        assert node_of(world, node).name == node.node.name
        response = await world.get(nodes.GET, node.id)
        assert response["SecretID"] == ""
        assert node.node.secret_id not in str(await world.get(nodes.LIST))


@pytest.mark.parametrize("missing", ["id", "secret_id", "name", "datacenter"])
async def test_node_without_an_identity_is_rejected(missing: str) -> None:
    async with running() as world:
        node = await world.node()
        bad = msgspec.structs.replace(node.node, **{missing: ""})
        with pytest.raises(InvalidRequestError, match="requires ID, SecretID, Name and Datacenter"):
            await world.call(nodes.REGISTER, calls.NodeRegister(node=bad))


async def test_wrong_region_or_invalid_pool_error_has_instructions() -> None:
    async with running() as world:
        node = await world.node()
        with pytest.raises(InvalidRequestError, match='node is in region "mars"'):
            await world.call(nodes.REGISTER, calls.NodeRegister(node=node.node, region="mars"))
        bad = msgspec.structs.replace(node.node, id="f" * 36, node_pool="z z")
        with pytest.raises(NomadError, match='node pool "z z" does not exist; set client'):
            await world.call(nodes.REGISTER, calls.NodeRegister(node=bad))


async def test_the_first_node_of_a_pool_creates_it() -> None:
    async with running() as world:
        node = await world.node(node_pool="gpu")
        assert (await world.get(node_pools.GET, "gpu"))["Name"] == "gpu"
        assert node_of(world, node).status == "ready"


async def test_strict_introduction_lets_no_node_create_a_pool() -> None:
    async with running() as world:
        admitted = (await world.node()).node
    async with running(introduction_enforcement="strict") as world:
        node = FakeNode(world, admitted)
        with pytest.raises(PermissionDeniedError, match="no introduction token"):
            await node.register(node_pool="gpu")
        await world.leader.server.core.propose(commands.NodeRegister(node=admitted))
        with pytest.raises(ConflictError, match="create it first"):
            await node.register(node_pool="gpu")
        assert world.state.node_pool("gpu") is None


async def test_a_replicating_region_leaves_new_pools_to_the_authoritative_one() -> None:
    async with running(replicates_from="east") as world:
        with pytest.raises(ConflictError, match='authoritative region, "east"'):
            await world.node(node_pool="gpu")


async def test_a_new_node_with_tasks_of_another_cluster_waits_until_a_snapshot_is_restored() -> (
    None
):
    async with running() as world:
        known = await world.node()
        home = (await known.heartbeat()).cluster_id
        assert home == world.state.cluster_metadata().cluster_id
        node = msgspec.structs.replace(known.node, id="e" * 36, secret_id="s")
        lost = calls.NodeRegister(node=node, cluster_id="another")
        with pytest.raises(ConflictError, match="Restore that cluster's snapshot here"):
            await world.call(nodes.REGISTER, lost)
        own = calls.NodeRegister(node=known.node, cluster_id="another")
        await world.call(nodes.REGISTER, own)

        await restore(world, await save(world))
        await world.call(nodes.REGISTER, lost)
        assert world.state.node("e" * 36) is not None


async def test_ready_node_gets_only_feasible_system_jobs() -> None:
    async with running() as world:
        await world.call(node_pools.UPSERT, calls.NodePoolWrite(pool=NodePool(name="gpu")))
        await world.register(job("all", Type="system"))
        await world.register(job("gpu-only", Type="system", NodePool="gpu"))
        await world.register(job("elsewhere", Type="system", Datacenters=["dc2"]))
        await world.register(job("stopped", Type="system"))
        await world.call(jobs.DEREGISTER, calls.JobDeregister(job_id="stopped"))
        await world.settled()
        node = await world.node(status="initializing")
        reply = await node.heartbeat("ready")
        assert len(reply.eval_ids) == 1
        await world.settled()
        assert [a.job_id for a in node.wanted()] == ["all"]
        # Repeating the update changes nothing.
        assert (await node.register()).eval_ids == []
        assert (await node.heartbeat()).eval_ids == []


async def test_node_class_change_counts_as_new_capacity() -> None:
    async with running() as world:
        node = await world.node()
        constraint = {"LTarget": "${meta.disk}", "RTarget": "fast", "Operand": "="}
        await world.register(job("all", Type="system", Constraints=[constraint]))
        await world.register(job("waits", Constraints=[constraint]))
        await world.settled()
        assert node.wanted() == []
        await node.register(meta={"disk": "fast"})
        await world.settled()
        await world.until(lambda: sorted(a.job_id for a in node.wanted()) == ["all", "waits"])


async def test_the_reply_names_the_servers_with_the_leader_first() -> None:
    async with running(3) as world:
        node = await world.node()
        reply = await node.heartbeat()
        assert reply.servers[0].name == world.leading.name
        assert {s.rpc for s in reply.servers} == {s.address for s in world.servers}
        assert reply.ttl_ns > 0


# -- drain and eligibility --------------------------------------------------------------------------------------


async def eligibility(world: World, node_id: str, word: str) -> Any:
    request = calls.NodeEligibilityWrite(node_id=node_id, eligibility=word)
    return body(await world.call(nodes.ELIGIBILITY, request))


async def test_an_ineligible_node_takes_nothing_new_and_keeps_what_it_has() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(job("first"))
        await world.register(job("everywhere", Type="system"))
        await world.settled()
        await eligibility(world, node.id, "ineligible")
        await world.register(job("second"))
        await world.settled()
        assert sorted(a.job_id for a in node.wanted()) == ["everywhere", "first"]
        response = await eligibility(world, node.id, "eligible")
        assert len(response["EvalIDs"]) == 1, "of the system job"
        await world.until(lambda: len(node.wanted()) == 3, "the second job's turn")
        messages = [e.message for e in node_of(world, node).events or []]
        assert messages[-2:] == [
            "Node marked as ineligible for scheduling",
            "Node marked as eligible for scheduling",
        ]


async def test_a_draining_node_cannot_be_made_eligible() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(job("work", Type="batch", Update=None))
        await world.settled()
        spec = DrainSpec(deadline=600 * SECOND, ignore_system_jobs=True)
        request = calls.NodeDrainWrite(node_id=node.id, spec=spec, meta={"why": "disk"})
        response = body(await world.call(nodes.DRAIN, request))
        assert response["NodeModifyIndex"] == response["Index"]
        actual_node = node_of(world, node)
        assert actual_node.drain_strategy is not None
        assert actual_node.drain_strategy.ignore_system_jobs
        started = to_ns(actual_node.drain_strategy.started_at)
        assert to_ns(actual_node.drain_strategy.force_deadline) == started + 600 * SECOND
        assert actual_node.last_drain is not None
        assert (actual_node.last_drain.status, actual_node.last_drain.meta) == (
            "draining",
            {"why": "disk"},
        )
        with pytest.raises(ValidationError) as caught:
            await eligibility(world, node.id, "eligible")
        assert caught.value.message == (
            "can not set node's scheduling eligibility to eligible while it is draining"
        )
        assert (await world.get(nodes.GET, node.id))["Drain"] is True
        await eligibility(world, node.id, "ineligible")


@pytest.mark.parametrize("deadline", [0, -1])
async def test_unlimited_and_forced_drains_have_no_deadline_time(deadline: int) -> None:
    async with running() as world:
        node = await world.node()
        await world.register(job("work", Type="batch", Update=None))
        await world.settled()
        request = calls.NodeDrainWrite(node_id=node.id, spec=DrainSpec(deadline=deadline))
        await world.call(nodes.DRAIN, request)
        strategy = node_of(world, node).drain_strategy
        assert strategy is not None
        assert strategy.force_deadline == "0001-01-01T00:00:00Z"


@pytest.mark.parametrize(
    ("method", "request_"),
    [
        (nodes.DRAIN, calls.NodeDrainWrite(node_id="0" * 36)),
        (nodes.ELIGIBILITY, calls.NodeEligibilityWrite(node_id="0" * 36, eligibility="eligible")),
        (nodes.EVALUATE, calls.Write(id="0" * 36)),
        (nodes.PURGE, calls.Write(id="0" * 36)),
    ],
)
async def test_unknown_node_is_not_found_and_a_partial_id_is_an_error(
    method: Method[Any, Any], request_: Any
) -> None:
    field = "id" if isinstance(request_, calls.Write) else "node_id"
    async with running() as world:
        with pytest.raises(NotFoundError, match="node not found"):
            await world.call(method, request_)
        with pytest.raises(InvalidRequestError, match="UUID must be 36 characters"):
            await world.call(method, msgspec.structs.replace(request_, **{field: "abc"}))


async def test_invalid_eligibility_is_rejected() -> None:
    async with running() as world:
        node = await world.node()
        with pytest.raises(ValidationError, match='invalid scheduling eligibility "maybe"'):
            await eligibility(world, node.id, "maybe")


async def test_a_purged_node_is_forgotten_and_its_work_moves() -> None:
    async with running() as world:
        first = await world.node("n0")
        await world.register(job())
        await world.settled()
        second = await world.node("n1")
        response = await world.write(nodes.PURGE, first.id)
        assert len(response["EvalIDs"]) == 1
        await world.settled()
        assert world.state.node(first.id) is None
        assert len(second.wanted()) == 1
        # It still runs, so it registers again.
        with pytest.raises(NotFoundError):
            await first.heartbeat()
        await first.register()


async def test_node_evaluation_covers_all_affected_jobs() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(job("web"))
        await world.register(job("everywhere", Type="system"))
        await world.settled()
        response = await world.write(nodes.EVALUATE, node.id)
        created = [world.state.eval(identity) for identity in response["EvalIDs"]]
        assert sorted(e.job_id for e in created if e is not None) == ["everywhere", "web"]
        assert {e.triggered_by for e in created if e is not None} == {"node-update"}
        assert response["NumNodes"] == 1


# -- allocation updates ----------------------------------------------------------------------------


async def test_node_cannot_update_another_nodes_allocations() -> None:
    async with running() as world:
        first = await world.node("n0")
        await world.register(job())
        await world.settled()
        second = await world.node("n1")
        (alloc,) = first.wanted()
        index = world.state.index
        await second.report(alloc, status="failed")
        assert world.state.alloc(alloc.id) == alloc
        assert world.state.index == index
        await second.report(Allocation(id="0" * 36), status="running")
        request = calls.UpdateAllocsRequest(
            node_id=first.id, secret_id=second.node.secret_id, allocs=[Allocation(id=alloc.id)]
        )
        with pytest.raises(PermissionDeniedError):
            await world.call(nodes.UPDATE_ALLOCS, request)


async def test_node_gets_only_its_own_allocations_and_needs_its_secret() -> None:
    async with running() as world:
        first = await world.node("n0")
        await world.register(job())
        await world.settled()
        second = await world.node("n1")
        (alloc,) = first.wanted()
        for node, expected in ((first, [alloc.id]), (second, [])):
            request = calls.AllocsGetRequest(
                node_id=node.id, secret_id=node.node.secret_id, ids=[alloc.id, "0" * 36]
            )
            reply = await world.call(allocs.GET_MANY, request)
            assert [a.id for a in reply.allocs] == expected
        invalid = calls.AllocsGetRequest(node_id=first.id, secret_id="x", ids=[alloc.id])
        with pytest.raises(PermissionDeniedError):
            await world.call(allocs.GET_MANY, invalid)
        with pytest.raises(PermissionDeniedError):
            await world.call(
                nodes.CLIENT_ALLOCS, calls.ClientAllocsRequest(node_id=first.id, secret_id="")
            )


async def test_client_cannot_set_server_owned_fields() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(job())
        await world.settled()
        (alloc,) = node.wanted()
        lie = Allocation(
            id=alloc.id,
            client_status="running",
            desired_status="stop",
            job_id="other",
            namespace="x",
            node_id="other",
        )
        request = calls.UpdateAllocsRequest(
            node_id=node.id, secret_id=node.node.secret_id, allocs=[lie]
        )
        await world.call(nodes.UPDATE_ALLOCS, request)
        stored_alloc = world.state.alloc(alloc.id)
        assert stored_alloc is not None
        assert (stored_alloc.desired_status, stored_alloc.job_id, stored_alloc.namespace) == (
            "run",
            "web",
            "default",
        )
        assert stored_alloc.client_status == "running"
        # The agent's own report must not look like a server update to it.
        assert stored_alloc.alloc_modify_index == alloc.alloc_modify_index


async def test_failure_triggers_one_evaluation_and_completion_does_not() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(job(count=3))
        await world.register(job("work", Type="batch", Update=None))
        await world.settled()
        before = len(list(world.state.evals()))
        web = [a for a in node.wanted() if a.job_id == "web"]
        await node.report(*web, status="failed")
        (batch,) = (a for a in node.wanted() if a.job_id == "work")
        await node.report(batch, status="complete")
        await world.settled()
        created = [e for e in world.state.evals() if e.triggered_by == "alloc-failure"]
        assert [e.job_id for e in created] == ["web"]
        assert len(list(world.state.evals())) <= before + 2
        assert world.state.job("default", "work").status == "dead"  # type: ignore[union-attr]


@pytest.mark.parametrize("kind", ["service", "system"])
async def test_completed_allocation_that_should_be_running_is_replaced(kind: str) -> None:
    """This happens after restoring a snapshot from before the allocation was stopped."""
    async with running() as world:
        node = await world.node()
        await world.register(job(Type=kind, Update=None))
        await world.settled()
        (first,) = node.wanted()
        await node.report(first, status="running")
        await node.report(first, status="complete")
        await world.settled()
        assert [a.client_status for a in node.wanted() if a.id != first.id] == ["pending"]


async def test_node_is_notified_immediately_of_a_removed_allocation() -> None:
    async with running() as world:
        node = await world.node()
        for name in ("gone", "kept"):
            await world.register(job(name))
            await world.settled()

        async def get_client_allocs(index: int, held: int) -> calls.ClientAllocsReply:
            options = QueryOptions(min_index=index, wait_ns=5_000_000_000)
            request = calls.ClientAllocsRequest(
                node_id=node.id, secret_id=node.node.secret_id, options=options, held=held
            )
            reply = await world.call(nodes.CLIENT_ALLOCS, request)
            assert isinstance(reply, calls.ClientAllocsReply)
            return reply

        before = await get_client_allocs(1, -1)
        assert len(before.allocs) == 2
        (gone,) = (a for a in node.allocs() if a.job_id == "gone")
        await world.leader.server.core.propose(
            commands.EvalDelete(eval_ids=[], alloc_ids=[gone.id])
        )
        started = asyncio.get_running_loop().time()
        after = await get_client_allocs(before.index, 2)
        assert gone.id not in after.allocs
        assert asyncio.get_running_loop().time() - started < 1
        # It then blocks until a change, and does not mistake this for a state rollback.
        again = await get_client_allocs(after.index, 1)
        assert (again.index, len(again.allocs)) == (after.index, 1)
        assert asyncio.get_running_loop().time() - started > 5


# -- node evaluations ------------------------------------------------------------------------------


async def test_job_with_several_allocations_on_a_node_is_evaluated_once() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(job(count=3))
        await world.register(job("over", Type="batch", Update=None))
        await world.settled()
        await node.report(*[a for a in node.wanted() if a.job_id == "over"], status="complete")
        new_node = new_evaluations.for_node(
            world.state, node_of(world, node), entropy=SeededEntropy("x"), now_ns=1
        )
        assert sorted(e.job_id for e in new_node) == ["web"]
        assert all(e.node_id == node.id for e in new_node)
        assert all((e.status, e.type != "") == ("pending", True) for e in new_node)


@pytest.mark.parametrize("attempts", [0, 1])
async def test_a_batch_job_is_dead_in_the_entry_that_reports_its_last_failure(attempts) -> None:
    policy = {"Attempts": attempts, "Unlimited": False, "Delay": 5 * 10**9}
    async with running() as world:
        node = await world.node()
        await world.register(
            job(count=1, Type="batch", Update=None, group={"ReschedulePolicy": policy})
        )

        def placed():
            return [alloc for alloc in node.wanted() if alloc.client_status == "pending"]

        for _ in range(attempts + 1):
            await world.until(placed, "a placement")
            (alloc,) = placed()
            await node.report(alloc, status="failed")
        await world.settled()
        stored = world.state.job("default", "web")
        assert (stored.status, stored.modify_index) == (
            "dead",
            world.state.alloc(alloc.id).modify_index,
        )
