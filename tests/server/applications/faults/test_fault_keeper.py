"""Service faults and their alerts, on simulated servers with stand-ins for the nodes' injectors."""

import asyncio
import contextlib
import random

import pytest

from nomadpy.api_client.faults import parse
from nomadpy.models.calls import Write
from nomadpy.models.calls.diagnostics import NodeFaultNotice
from nomadpy.models.calls.service_faults import ServiceFaultProgress, ServiceFaultWrite
from nomadpy.models.envelope import WriteOptions
from nomadpy.models.faults import NodeFault
from nomadpy.models.jobs.stack_meta import STACK_KEY
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.methods import faults
from nomadpy.runtime.errors import (
    ConflictError,
    IndefiniteError,
    InvalidRequestError,
    NomadError,
    NotFoundError,
)
from nomadpy.server.applications.faults.endpoints import shorten_announcement
from tests.support.server.alert_world import Outbox, obey, silence
from tests.support.server.server_world import SECOND, body, job, running
from tests.support.webhook_receiver import receiving

SPREAD = {"Constraints": [{"Operand": "distinct_hosts"}]}


class Injector:
    """Holds a fault until it is told otherwise, so that its timer cannot hide a server's mistake."""

    def __init__(self, node):
        self.node, self.dispatcher, self.link = node, Dispatcher(None), contextlib.AsyncExitStack()
        self.started, self.ended, self.errors = set(), set(), ()
        self.start_s = 0.2
        self.dispatcher.register(faults.APPLY, self.apply)
        self.dispatcher.register(faults.CHECK_ON_NODE, self.check)

    @property
    def active(self):
        return self.started - self.ended

    async def connect(self):
        addresses = [s.process.server.settings.rpc_address for s in self.node.world.cluster.live()]
        await self.link.enter_async_context(self.node.attached(self.dispatcher, *addresses))

    async def check(self, _, order):
        return ServiceFaultProgress()

    async def apply(self, _, order):
        (self.started if order.remaining_s else self.ended).add(order.stored.status.id)
        await asyncio.sleep(self.start_s if order.remaining_s else 0.2)
        return ServiceFaultProgress(allocations=(self.node.id,), count=3, errors=self.errors)


@contextlib.asynccontextmanager
async def cluster(servers=1, **settings):
    async with running(servers, **settings) as world, contextlib.AsyncExitStack() as stack:
        world.nodes = [await world.node(f"n{number}") for number in range(3)]
        await world.register(job("web", count=2, **SPREAD))
        await world.register(job("db"))
        await obey(world.nodes, 3)
        world.injectors = list(map(Injector, world.nodes))
        for injector in world.injectors:
            await stack.enter_async_context(injector.link)
            await injector.connect()
        yield world


async def start(world, text, seconds=30, at=None, **options):
    request = ServiceFaultWrite(spec=parse(text, seconds * SECOND), options=WriteOptions(**options))
    return body(await world.call(faults.START_SERVICE, request, at=at))


def holders(world):
    return [injector for injector in world.injectors if injector.active]


async def test_a_new_leader_extends_a_fault_to_a_new_node_and_ends_it():
    async with cluster(3) as world:
        fault = await start(world, "cut=web")
        assert len(holders(world)) == 2
        await world.leading.crash(power=True)
        await world.has_leader()
        await world.register(job("web", count=3, **SPREAD))
        await world.until(lambda: len(holders(world)) == 3, "the third node")
        await asyncio.sleep(30)
        assert holders(world) == []
        ended = await world.get(faults.READ_SERVICE, fault["ID"])
        assert (ended["Ended"], ended["Effect"]["Count"], ended["Errors"]) == (True, 9, [])


@pytest.mark.parametrize("seed", range(1, 9))
async def test_a_start_that_loses_its_leader_injects_everywhere_once_or_is_undone(seed):
    async with cluster(3, seed=seed) as world:
        starting = asyncio.create_task(start(world, "cut=web", 200, at=world.followers[0]))
        await asyncio.sleep(random.Random(seed).uniform(0, 0.5))
        await world.leading.crash(power=True)
        expected = []
        with contextlib.suppress(NomadError):
            expected = [{(await starting)["ID"]}] * 2
        await asyncio.sleep(15)
        assert [injector.active for injector in holders(world)] == expected


async def test_a_fault_that_fails_on_one_node_is_undone_on_the_others():
    async with cluster() as world:
        await world.register(job("web", count=3, **SPREAD))
        await obey(world.nodes, 2)
        world.injectors[0].errors = ("no queue",)
        with pytest.raises(InvalidRequestError, match="node n0: no queue"):
            await start(world, "cut=web")
        assert world.injectors[1].started
        assert holders(world) == await world.get(faults.LIST_SERVICES) == []


@pytest.mark.parametrize("text", ["kill=db", "cut=db"])
async def test_a_start_that_a_slow_node_may_still_carry_out_is_not_reported_as_rejected(text):
    async with cluster() as world:
        for injector in world.injectors:
            injector.start_s = 60
        with pytest.raises(IndefiniteError, match=r"did not respond.*may still happen") as raised:
            await start(world, text)
        assert raised.value.status == 500
        assert sum(len(injector.started) for injector in world.injectors) == 1
        assert holders(world) == await world.get(faults.LIST_SERVICES) == []


@pytest.mark.parametrize(
    ("text", "error"), [("kill=db", IndefiniteError), ("cut=db", ConflictError)]
)
async def test_the_retry_of_a_failed_start_fails_too(text, error):
    async with cluster() as world:
        for injector in world.injectors:
            injector.errors = ("no queue",)
        attempts = [start(world, text, request_id="r") for _ in range(2)]
        results = await asyncio.gather(*attempts, return_exceptions=True)
        assert {type(result) for result in results} == {InvalidRequestError, error}
        with pytest.raises(error, match="the first attempt failed"):
            await start(world, text, request_id="r")


async def test_a_stop_is_not_confirmed_until_an_unreachable_node_has_heard_it():
    async with cluster() as world:
        fault = await start(world, "cut=web#1", 300)
        (holder,) = holders(world)
        await holder.link.aclose()
        with pytest.raises(IndefiniteError, match="unreachable"):
            await world.write(faults.STOP_SERVICE, fault["ID"])
        await holder.connect()
        await world.until(lambda: not holder.active, "the repeated order")


async def test_a_retried_kill_happens_once_and_other_namespaces_cannot_name_it():
    async with cluster() as world:
        first, second = await asyncio.gather(
            *(start(world, "kill=db", request_id="r") for _ in "12")
        )
        assert first == second == await start(world, "kill=db", request_id="r")
        assert sum(len(injector.started) for injector in world.injectors) == 1
        with pytest.raises(NotFoundError):
            await start(world, "cut=db", namespace="other")
        request = Write(id=first["ID"], options=WriteOptions(namespace="other"))
        with pytest.raises(NotFoundError):
            await world.call(faults.STOP_SERVICE, request)


async def test_invalid_and_overlapping_faults_are_rejected():
    async with cluster() as world:
        for text, seconds, reason in (
            ("slow=200:db", 5, "such as 200ms"),
            ("loss=0%:db", 5, "percentage"),
            ("cut=db", 301, "between 1 and 300"),
            ("kill=web/db", 5, "remove the caller"),
            ("cut=web/db#0", 5, "every replica"),
            ("cut=db#1", 5, "0 running replicas"),
            ("cut=db#-1", 5, "must be an index"),
        ):
            with pytest.raises(InvalidRequestError, match=reason):
                await start(world, text, seconds)
        for text in ("cut=web#0", "slow=1s:web#1", "freeze=web", "cut=db/web", "dns=db"):
            await start(world, text)
        for text in (
            "cut=web#0",
            "reset=web",
            "dns=web",
            "kill=web#1",
            "cut=web/db",
            "reset=db/web",
        ):
            with pytest.raises(ConflictError, match="already active"):
                await start(world, text)


@contextlib.asynccontextmanager
async def watched():
    with receiving() as receiver:
        async with cluster() as world:
            outbox = Outbox(world, receiver)
            await outbox.add_channel()
            yield world, outbox


async def test_only_the_jobs_under_test_are_quiet_and_only_until_it_ends():
    async with watched() as (world, outbox):
        stack = {"Meta": {STACK_KEY: "shop"}}
        await world.register(job("shop-db", **stack))
        await obey(world.nodes, 2)
        await start(world, "freeze=shop-db", 60)
        await silence(world, "job/announced", 120, "default", kind="fault")
        for name, fields in (("shop-web", stack), ("announced", {}), ("bystander", {})):
            await world.register(job(name, Datacenters=["nowhere"], **fields))
        await obey(world.nodes, 115)
        assert [title.rpartition("/")[2] for title in outbox.titles()] == ["bystander"]
        await obey(world.nodes, 120)
        assert len(outbox.titles()) == 3
        for subject, namespace in (("job/*", "default"), ("job/web", "*"), ("host/n0", "*")):
            with pytest.raises(InvalidRequestError, match="one job"):
                await silence(world, subject, 60, namespace, kind="fault")


async def test_a_node_fault_is_quiet_unless_the_node_stays_away_after_it():
    async with watched() as (world, outbox):
        fault = NodeFault(id="f", node="n0", fault="partition", duration=300 * SECOND)
        await world.call(faults.ANNOUNCE, NodeFaultNotice(fault=fault))
        await world.nodes[0].heartbeat("down")
        await obey(world.nodes[1:], 100)
        assert outbox.titles() == []
        await shorten_announcement(world.leader.server.core, fault)
        await obey(world.nodes[1:], 110)
        assert outbox.titles() == ["CRITICAL: node lost: host/n0"]


async def test_the_number_of_faults_and_of_their_allocations_is_limited(monkeypatch):
    monkeypatch.setattr("nomadpy.server.applications.faults.targets.MAX_ALLOCATIONS", 1)
    monkeypatch.setattr("nomadpy.feature_state.service_faults.MAX_ACTIVE", 1)
    async with cluster() as world:
        with pytest.raises(InvalidRequestError, match="choose one replica"):
            await start(world, "cut=web")
        await start(world, "cut=web#0")
        with pytest.raises(ConflictError, match="stop one first"):
            await start(world, "cut=db")


async def test_a_split_outlives_its_leader_and_excludes_other_network_faults_on_its_members():
    async with cluster(3) as world:
        await start(world, "split=web/db")
        await world.leading.crash(power=True)
        await world.has_leader()
        with pytest.raises(ConflictError, match="split is already active on web/db"):
            await start(world, "cut=db")
        await asyncio.sleep(35)
        assert holders(world) == []


async def test_malformed_groups_and_outside_dependencies_are_rejected():
    async with cluster() as world:
        for text, message in {
            "split=web/db+web": "in the split twice",
            "split=web#0/web#1": "cluster network",
            "split=web#7/db": "0 running replicas",
            "split=web/nothing": "not found",
            "split=web" + "/db" * 16: "up to 16 members",
            "cut=pay.example:443": "CALLER/HOST:PORT",
            "cut=web/pay.example:0": "CALLER/HOST:PORT",
            "cut=web/pay..example:443": "CALLER/HOST:PORT",
            "cut=web/192.0.2.999:443": "CALLER/HOST:PORT",
            "dns=web/[2001:db8::1]:443": "use its name",
            "dns=web:53": "does not apply to a port",
            "kill=web:80": "does not apply to a port",
            "cut=web:65536": "JOB:PORT",
            "kill=web/pay.example:443": "does not apply to a link",
        }.items():
            with pytest.raises((InvalidRequestError, NotFoundError), match=message):
                await start(world, text)
