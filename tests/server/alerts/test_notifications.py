"""Which messages channels get, on simulated servers."""

import asyncio
import random

import msgspec
import pytest

from nomadpy.feature_state.alerts import ALERT_CHANNELS, ALERT_NOTICES, ALERT_SILENCES
from nomadpy.feature_state.job_policies import JobPolicyUpsert
from nomadpy.fsm.commands import NamespaceDelete, NamespaceUpsert
from nomadpy.models import calls
from nomadpy.models.access.job_policy import SentinelPolicy
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.envelope import QueryOptions, WriteOptions
from nomadpy.models.network.overlay import ClusterNetwork
from nomadpy.models.nodes.node import DrainSpec
from nomadpy.rpc.methods import alerts as methods
from nomadpy.rpc.methods import events, host_volumes, jobs, keyring, nodes, overlay
from nomadpy.runtime.errors import InvalidRequestError, PermissionDeniedError
from nomadpy.server.alerts.channel_rules import reach_of
from nomadpy.state.engine.table import values
from tests.support.server.acl_world import managed
from tests.support.server.alert_world import Outbox, advance_clocks, alerts, obey, silence
from tests.support.server.server_world import SECOND, job, rolling, running
from tests.support.server.volume_storage import storage

LOST, BACK = "CRITICAL: node lost: host/n0", "RESOLVED: node lost: host/n0"


async def watched(world, receiver, *job_names, **channel):
    outbox, node = Outbox(world, receiver), await world.node()
    await outbox.add_channel(**channel)
    for name in job_names:
        await world.register(job(name))
    await obey([node], 3)
    return outbox, node


async def test_a_lost_host_and_its_consequences_are_one_message(receiver):
    async with running() as world:
        outbox, node = await watched(world, receiver, "web", "db")
        await outbox.add_channel("team", "default")
        await node.heartbeat("down")
        await world.until(outbox.titles, seconds=45)
        await asyncio.sleep(120)
        await node.register()
        await obey([node], 60)
        assert outbox.titles() == [f"{LOST} (and 2 related)", f"{BACK} (and 2 related)"]
        assert [
            [alert["Subject"] for alert in event["Alerts"]] for event in outbox.events("team")
        ] == [["job/db", "job/web"]] * 2
        assert not len(world.state.rows(ALERT_NOTICES))


async def test_a_job_that_stays_broken_after_its_host_returns_gets_its_own_message(receiver):
    async with running() as world:
        outbox, node = await watched(world, receiver, "web")
        await node.heartbeat("down")
        await asyncio.sleep(60)
        await node.register(datacenter="elsewhere")
        await node.report(*node.allocs(), status="failed")
        await asyncio.sleep(240)
        assert outbox.titles()[1:] == ["CRITICAL: job unhealthy: job/web", BACK]


async def test_a_problem_that_joins_an_incident_is_announced_if_it_lasts(receiver):
    async with running() as world:
        outbox, node = await watched(world, receiver, "web")
        other = await world.node("n1")
        await node.heartbeat("down")
        await obey([other], 50)
        await world.register(job("huge", memory=99_999))
        await asyncio.sleep(90)
        assert (outbox.titles(), len(alerts(world))) == ([LOST], 2)
        advance_clocks(world, 3600)
        await asyncio.sleep(30)
        assert outbox.titles() == [LOST, f"{LOST} (and 1 related)"]


async def test_updates_restarts_and_drains_send_nothing_and_an_idle_cluster_writes_nothing(
    receiver,
):
    async with running() as world:
        outbox, node = await watched(world, receiver)
        both = [node, await world.node("n1")]
        for cpu in (100, 101):
            await world.register(job(count=3, cpu=cpu, Update=rolling()))
            await obey(both, 20)
        await both[1].heartbeat("down")
        await asyncio.sleep(15)
        await both[1].register()
        await world.call(
            nodes.DRAIN,
            calls.NodeDrainWrite(node_id=node.id, spec=DrainSpec(deadline=10 * SECOND)),
        )
        await obey(both, 30)
        await node.heartbeat("down")
        await obey(both[1:], 10)
        commands = []
        world.leader.store.subscribe(lambda changes: commands.append(changes.command))
        await asyncio.sleep(120)
        assert (outbox.titles(), alerts(world), list(filter(None, commands))) == ([], [], [])


async def test_a_job_that_waits_for_a_slow_migration_sends_nothing_at_first(receiver):
    async with running() as world:
        outbox, node = await watched(world, receiver)
        await world.register(job("migrate", Type="batch", Update=None))
        await world.register(job(DependsOn=[{"Job": "migrate", "Condition": "complete"}]))
        await obey([node], 120)
        assert outbox.titles() == []
        advance_clocks(world, 900)
        await asyncio.sleep(10)
        assert outbox.titles() == ["CRITICAL: job unhealthy: job/web"]


async def test_admission_policies_limit_a_teams_channel_to_the_egress_of_its_jobs():
    async with running() as world:
        await world.call(
            overlay.CONFIGURE, calls.ClusterNetworkWrite(config=ClusterNetwork(enabled=True))
        )
        await world.node(http_addr="127.0.0.2:4646")
        await world.register(
            job(
                NetworkPolicy={"Egress": {"Allow": ["192.0.2.0/24"]}},
                group={"Networks": [{"Mode": "bridge"}]},
            )
        )
        reach = reach_of(world.state, "default", ["[::1]:4647"])
        assert "0.0.0.0/0" in reach.allowed
        assert {"::1", "127.0.0.2"} <= set(reach.denied)
        await world.leader.server.core.propose(
            JobPolicyUpsert(policy=SentinelPolicy(name="egress"))
        )
        assert reach_of(world.state, "default", []).allowed == ("192.0.2.0/24",)
        assert reach_of(world.state, "empty", []).allowed == ()


@pytest.mark.slow
async def test_flapping_is_damped(receiver):
    async with running() as world:
        outbox, node = await watched(world, receiver)
        for _ in range(5):
            await node.heartbeat("down")
            await asyncio.sleep(50)
            await node.register()
            await asyncio.sleep(50)
        assert outbox.titles() == [LOST, BACK, LOST]
        advance_clocks(world, 600)
        await asyncio.sleep(10)
        assert outbox.titles() == [LOST, BACK, LOST, BACK]


async def test_a_silenced_host_is_listed_and_is_announced_when_the_silence_ends(receiver):
    async with running() as world:
        outbox, node = await watched(world, receiver, "web")
        await silence(world, "host/n*", 100)
        await node.heartbeat("down")
        await asyncio.sleep(90)
        assert alerts(world, "node-lost")[0].silenced_until
        assert outbox.titles() == []
        await asyncio.sleep(20)
        assert outbox.titles() == [f"{LOST} (and 1 related)"]
        assert await world.get(methods.SILENCES) == []


async def test_a_warning_that_becomes_critical_is_sent_again(receiver):
    async with running() as world:
        outbox, node = await watched(world, receiver)
        await outbox.add_channel("pager", min_severity="critical")
        await world.register(
            job(count=2, group={"ReschedulePolicy": {"Attempts": 0, "Unlimited": False}})
        )
        await obey([node], 3)
        for alloc in node.allocs():
            await node.report(alloc, status="failed")
            await asyncio.sleep(80)
        assert [event["Severity"] for event in outbox.events()] == ["warning", "critical"]
        assert [event["Severity"] for event in outbox.events("pager")] == ["critical"]


async def test_a_backup_that_is_being_retried_is_not_resolved(receiver):
    async with storage() as store:
        outbox = Outbox(store.world, receiver)
        await outbox.add_channel()
        await store.create()
        for failure in ("task", "lost"):
            store.failures[failure] = 1
            await store.start(host_volumes.BACK_UP)
            await asyncio.sleep(60)
        assert outbox.titles() == ["CRITICAL: volume backup failed: volume/data"]


async def test_a_receiver_that_was_down_learns_of_an_incident_that_it_missed(receiver):
    async with running() as world:
        outbox, node = await watched(world, receiver)
        outbox.error = "timed out"
        await node.heartbeat("down")
        await asyncio.sleep(50)
        await node.register()
        await asyncio.sleep(50)
        assert (await world.get(methods.CHANNELS))[0]["Error"] == "timed out"
        outbox.error = ""
        await outbox.add_channel()
        await asyncio.sleep(5)
        assert outbox.titles() == [BACK]


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 20))]
)
async def test_leader_changes_lose_no_message(seed, receiver):
    rng = random.Random(seed)
    async with running(3) as world:
        outbox, node = await watched(world, receiver)
        for count, change in enumerate((lambda: node.heartbeat("down"), node.register), start=1):
            await change()
            outbox.error = rng.choice(["", "timed out"])
            await asyncio.sleep(rng.uniform(25, 45))
            server, process = world.leading, world.leader
            await server.crash(power=True)
            outbox.error = ""
            await world.has_leader(not_=process)
            await server.start()
            outbox.attach()
            await world.until(lambda count=count: len(set(outbox.titles())) == count, seconds=60)
        await asyncio.sleep(10)
        assert outbox.titles() == [LOST, BACK]


@pytest.mark.slow
async def test_heartbeats_stop_without_a_quorum(receiver):
    async with running(3) as world:
        outbox, _ = await watched(world, receiver, type="heartbeat")
        await asyncio.sleep(70)
        assert [sent.action for sent in outbox.deliveries] == ["get", "get"]
        for server in [server for server in world.servers if server is not world.leading]:
            await server.crash(power=True)
        await asyncio.sleep(70)
        assert len(outbox.deliveries) == 2


async def test_alertmanager_gets_each_alert_until_it_ends(receiver):
    async with running() as world:
        outbox, node = await watched(world, receiver, "web", type="alertmanager")
        await node.heartbeat("down")
        await asyncio.sleep(130)
        await node.register()
        await obey([node], 120)
        assert [len(batch) for batch in outbox.events()][:4] == [0, 2, 2, 2]
        assert outbox.events()[-1] == []


async def test_urls_are_encrypted_and_survive_key_rotation(receiver):
    async with running() as world:
        outbox, _ = await watched(world, receiver)
        rows = list(values(world.state.rows(ALERT_CHANNELS)))
        assert b"hunter2" not in msgspec.msgpack.encode([rows, await world.get(methods.CHANNELS)])
        key_id = world.state.active_root_key().key_id
        assert world.state.encrypted_with(key_id)
        await world.call(keyring.ROTATE, calls.Write(flags={"full": "true"}))
        await world.until(lambda: world.state.root_key(key_id).state == "inactive")
        await world.call(
            methods.TEST_CHANNEL, calls.Write(id="ops", options=WriteOptions(namespace="*"))
        )
        assert outbox.titles() == ["WARNING: test: channel/ops"]


async def test_a_team_sees_and_affects_only_its_namespace(receiver):
    async with managed() as admin:
        world, outbox = admin.world, Outbox(admin.world, receiver)
        await world.leader.server.core.propose(NamespaceUpsert(namespaces=[Namespace(name="red")]))
        await admin.policy("red", 'namespace "red" { capabilities = ["read-job", "submit-job"] }')
        token = (await admin.token("red"))["SecretID"]
        for namespace in ("*", "default"):
            with pytest.raises(PermissionDeniedError):
                await outbox.add_channel("team", namespace, token)
            with pytest.raises(PermissionDeniedError):
                await silence(world, "*", 600, namespace, token)
        await outbox.add_channel("team", "red", token)
        await outbox.add_channel(token=admin.secret)
        await (await world.node()).heartbeat("down")
        index = world.state.index
        for namespace in ("default", "red"):
            await world.call(
                jobs.REGISTER,
                calls.JobWrite(
                    job=job(namespace),
                    options=WriteOptions(namespace=namespace, token=admin.secret),
                ),
            )
        await asyncio.sleep(80)

        assert len(outbox.titles()) == 3
        assert outbox.titles("team") == ["CRITICAL: job unhealthy: job/red in red"]
        assert all(bool(sent.reach) == sent.url.endswith("team") for sent in outbox.deliveries)
        assert "volume-full" in world.state.rows(ALERT_CHANNELS).get(("red", "team")).hidden_kinds
        for method in (methods.LIST, methods.CHANNELS):
            assert [
                row["Namespace"] for row in await world.get(method, namespace="*", token=token)
            ] == ["red"]
            with pytest.raises(PermissionDeniedError):
                await world.get(method, namespace="*")
        request = calls.EventsRead(
            topics={"Alert": ["*"]}, index=index, options=QueryOptions(namespace="*", token=token)
        )
        async with world.leader.server.open(events.STREAM, request) as stream:
            received = await stream.receive() + await stream.receive()
        assert (received.count(b'"AlertUpdated"'), b"job/red" in received) == (1, True)
        await silence(world, "*", 600, "red", token)
        await asyncio.sleep(1)
        assert [alert.subject for alert in alerts(world) if alert.silenced_until] == ["job/red"]


async def test_channels_and_silences_are_limited_and_go_away_with_their_namespace(receiver):
    async with running() as world:
        outbox, core = Outbox(world, receiver), world.leader.server.core
        with pytest.raises(InvalidRequestError, match="does not exist"):
            await outbox.add_channel("team", "red")
        await core.propose(NamespaceUpsert(namespaces=[Namespace(name="red")]))
        await silence(world, "*", 600, "red")
        for number in range(10):
            await outbox.add_channel(f"c{number}", "red")
        with pytest.raises(InvalidRequestError, match="limit is 10"):
            await outbox.add_channel("extra", "red")
        for subject, seconds in (("web", 1), ("job/*x", 1), ("job/web", 0), ("host/n0", 1)):
            with pytest.raises(InvalidRequestError):
                await silence(world, subject, seconds, "red")
        await core.propose(NamespaceDelete(names=["red"]))
        assert len(world.state.rows(ALERT_CHANNELS)) == len(world.state.rows(ALERT_SILENCES)) == 0
