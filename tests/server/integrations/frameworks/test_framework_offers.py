"""Resource offers: fairness between frameworks and jobs, filters, hoarding and reservations."""

import asyncio

import msgspec
import pytest

from nomadpy.models.access.namespace import Namespace
from nomadpy.models.calls import NamespaceWrite
from nomadpy.models.frameworks.framework import Reservation, Size
from nomadpy.models.frameworks.framework_api import Offer, OfferFilters
from nomadpy.models.nodes.node import NodeCpuResources, NodeMemoryResources
from nomadpy.rpc.methods import frameworks, jobs, namespaces
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, PermissionDeniedError
from nomadpy.scheduler.offers.open_offers import OFFER_TIMEOUT_S
from nomadpy.scheduler.schedule import schedule
from nomadpy.server.integrations.frameworks import admission
from tests.support.server.framework_world import (
    SMALL,
    Scheduler,
    greedy,
    live_allocs,
    role,
    subscribed,
)
from tests.support.server.server_world import job, running


async def idle(scheduler: Scheduler, offer: Offer) -> None:
    await scheduler.call(
        frameworks.DECLINE, offer_ids=[offer.id], filters=OfferFilters(refuse_seconds=0)
    )


async def decline_and_revive(scheduler: Scheduler, offer: Offer) -> None:
    await idle(scheduler, offer)
    await scheduler.call(frameworks.REVIVE)


async def test_the_two_users_of_the_drf_paper_get_three_and_two_tasks_and_equal_shares() -> None:
    async with running() as world:
        a = await subscribed(world, "a", greedy, task_size=Size(1000, 4096))
        b = await subscribed(world, "b", greedy, task_size=Size(3000, 1024))
        node = await world.node(status="initializing")
        larger = msgspec.structs.replace(
            node.node.node_resources,
            cpu=NodeCpuResources(cpu_shares=9000),
            memory=NodeMemoryResources(memory_mb=18 * 1024),
        )
        await node.register(node_resources=larger)
        await node.heartbeat()
        await asyncio.sleep(5)
        assert (len(a.live()), len(b.live())) == (3, 2)
        assert [row["Share"] for row in await world.get(frameworks.LIST)] == [2 / 3, 2 / 3]


@pytest.mark.parametrize("first", ["job", "framework"])
async def test_shares_converge_to_weights_regardless_of_arrival_order(
    first: str,
) -> None:
    async with running() as world:
        nodes = {node.id: node for node in [await world.node(f"n{n}") for n in range(3)]}
        await role(world, "default", weight=2)
        await role(world, "a", weight=1)
        await role(world, "b", weight=3)
        work = job(count=200, Type="batch", Update=None)
        if first == "job":
            await world.register(work)
            await world.settled()
        await subscribed(world, "a", greedy, role="a")
        await world.until(lambda: len(live_allocs(world, "" if first == "job" else "a")) == 60)
        await subscribed(world, "b", greedy, role="b")
        await world.register(work)
        for alloc in list(world.state.allocs()):
            await nodes[alloc.node_id].report(alloc, status="complete")
            await asyncio.sleep(0.2)
        await asyncio.sleep(2)
        assert [len(live_allocs(world, name)) for name in ("a", "", "b")] == [10, 20, 30]


async def test_a_hoarder_delays_only_what_is_beyond_a_jobs_share_and_only_once() -> None:
    async with running() as world:
        await world.node()
        hoarder = await subscribed(world)
        offer = (await hoarder.next("OFFER")).offer
        await world.register(job(count=15))
        await world.until(lambda: len(live_allocs(world, "")) == 10, seconds=1)
        assert "fair share" in str(await world.get(jobs.EXPLAIN, "web"))
        assert (await hoarder.next("RESCIND", 1)).offer_id == offer.id
        with pytest.raises(ConflictError, match="is no longer valid"):
            await hoarder.accept(offer)
        await world.until(lambda: len(live_allocs(world, "")) == 15, seconds=OFFER_TIMEOUT_S + 2)
        await world.register(job(count=18))
        await world.until(lambda: len(live_allocs(world, "")) == 18, seconds=0.3)
        busy = await subscribed(world, "busy", greedy)
        await world.until(lambda: len(busy.live()) == 2, seconds=OFFER_TIMEOUT_S + 2)


@pytest.mark.parametrize("policy", [idle, decline_and_revive])
@pytest.mark.parametrize("size", [None, SMALL], ids=["whole nodes", "sized"])
async def test_many_idle_frameworks_starve_neither_a_large_one_nor_a_job(
    policy: object, size: Size | None
) -> None:
    async with running() as world:
        await world.node()
        large = await subscribed(world, "large", greedy)
        await world.until(lambda: len(large.live()) == 20)
        for number in range(60):
            await subscribed(world, f"idle-{number}", policy, task_size=size)
        await world.node("n1")
        await world.until(lambda: len(large.live()) == 40, seconds=5)
        await large.call(frameworks.SUPPRESS)
        await world.node("n2")
        await world.register(job(count=20))
        await world.until(lambda: len(live_allocs(world, "")) == 20, seconds=5)


async def test_a_framework_whose_tasks_fit_nowhere_holds_no_job_back() -> None:
    async with running() as world:
        await world.node()
        huge = await subscribed(world, task_size=Size(50_000, 64))
        await world.register(job(count=20))
        await world.until(lambda: len(live_allocs(world, "")) == 20, seconds=0.3)
        assert not huge.seen("OFFER")


async def test_filters_and_suppression_stop_offers_until_they_end_or_are_revived() -> None:
    async with running() as world:
        await world.node()
        framework = await subscribed(world, task_size=None)
        offer = (await framework.next("OFFER")).offer
        assert (offer.resources, offer.drivers) == (Size(2000, 2048, 20_000), ["mock_driver"])
        await framework.call(
            frameworks.DECLINE, offer_ids=[offer.id], filters=OfferFilters(refuse_seconds=100)
        )
        await asyncio.sleep(99)
        assert {event.type for event in framework.events} == {"HEARTBEAT"}
        offer = (await framework.next("OFFER", 3)).offer
        await framework.call(frameworks.DECLINE, offer_ids=[offer.id])
        await framework.call(frameworks.REVIVE)
        offer = (await framework.next("OFFER", 1)).offer
        await framework.call(frameworks.SUPPRESS)
        assert (await framework.next("RESCIND")).offer_id == offer.id
        await asyncio.sleep(100)
        assert not framework.seen("OFFER")
        await framework.call(frameworks.REVIVE)
        await framework.next("OFFER", 1)


async def test_an_offer_serves_its_owner_only_and_only_once() -> None:
    async with running() as world:
        await world.node()
        owner, other = await subscribed(world), await subscribed(world, "other")
        offer = (await owner.next("OFFER")).offer
        results = await asyncio.gather(
            other.accept(offer), owner.accept(offer), owner.accept(offer), return_exceptions=True
        )
        assert [type(result) for result in results] == [ConflictError, list, ConflictError]


async def test_a_reservation_is_kept_from_jobs_and_other_roles_until_it_is_deleted() -> None:
    async with running() as world:
        node = await world.node()
        await role(
            world, "db", reservations=[Reservation(node_id=node.id, resources=Size(500, 320))]
        )
        with pytest.raises(InvalidRequestError, match="only 1500 MHz"):
            await role(
                world, "more", reservations=[Reservation(node_id=node.id, resources=Size(1501))]
            )
        other = await subscribed(world, "other")
        assert (await other.next("OFFER")).offer.slots == 15
        other.die()
        await world.register(job(count=20))
        await asyncio.sleep(3)
        assert len(live_allocs(world, "")) == 15
        assert "reserved for role db" in str(await world.get(jobs.EXPLAIN, "web"))
        owner = await subscribed(world, "db", greedy, role="db")
        await world.until(lambda: len(owner.live()) == 5)
        with pytest.raises(InvalidRequestError, match="would lose it"):
            await owner.call(frameworks.DELETE_ROLE)
        await owner.call(frameworks.TEARDOWN)
        await node.obey()
        await asyncio.sleep(3)
        assert len(live_allocs(world, "")) == 15
        await owner.call(frameworks.DELETE_ROLE)
        await world.until(lambda: len(live_allocs(world, "")) == 20)


async def test_the_plan_applier_rejects_a_plan_that_is_older_than_a_reservation() -> None:
    async with running(schedulers=0) as world:
        node = await world.node()
        registered = await world.register(job(count=20))
        plan = schedule(
            world.state.eval(registered["EvalID"]), world.state, now_ns=0, entropy=world.entropy
        ).plan
        await role(world, "db", reservations=[Reservation(node_id=node.id, resources=SMALL)])
        assert (await world.leader.server.applier.submit(plan)).rejected_nodes == [node.id]


async def test_a_role_is_open_only_to_the_namespaces_that_it_names() -> None:
    async with running() as world:
        await role(world, "gold", namespaces=["team"])
        for name in ("gold", "made-up"):
            with pytest.raises(PermissionDeniedError, match="not open to namespace"):
                await subscribed(world, role=name)


async def test_leader_skips_offer_rounds_without_frameworks() -> None:
    async with running() as world:
        await world.node()
        await world.register(job())
        await asyncio.sleep(60)
        rounds = {loop.name: loop.rounds for loop in world.leader.server.duties.loops()}
        assert (rounds["offers"], rounds["framework-sessions"]) == (0, 0)


async def test_a_slow_framework_may_accept_an_overdue_offer_that_nobody_else_wanted() -> None:
    async def slow(scheduler: Scheduler, offer: Offer) -> None:
        await asyncio.sleep(2 * OFFER_TIMEOUT_S)
        await greedy(scheduler, offer)

    async with running() as world:
        await world.node()
        framework = await subscribed(world, policy=slow)
        await world.until(framework.live, seconds=100)


async def test_one_namespace_cannot_use_up_the_clusters_frameworks(monkeypatch) -> None:
    monkeypatch.setattr(admission, "MAX_FRAMEWORKS", 4)
    async with running() as world:
        await world.call(namespaces.UPSERT, NamespaceWrite(namespace=Namespace(name="other")))
        for name in ("a", "b", "a"):
            await Scheduler(world, name).call(frameworks.REGISTER, id=name)
        with pytest.raises(InvalidRequestError, match="has 2 frameworks, which is its share"):
            await Scheduler(world, "c").call(frameworks.REGISTER, id="c")
        await Scheduler(world, "c", namespace="other").call(frameworks.REGISTER, id="c")
