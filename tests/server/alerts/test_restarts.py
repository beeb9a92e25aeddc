"""Announced restarts and outages, on simulated servers."""

import asyncio
import re

import pytest

from nomadpy.feature_state.alerts import ALERT_SILENCES
from nomadpy.hcl.durations import parse_duration
from nomadpy.models import calls
from nomadpy.models.cluster.alerts import RebootReport
from nomadpy.models.envelope import WriteOptions
from nomadpy.models.nodes.node import REBOOT_DRAIN_KEY, DrainSpec
from nomadpy.provisioning.maintenance import interruptions
from nomadpy.rpc.methods import alerts as methods
from nomadpy.rpc.methods import nodes
from nomadpy.runtime.errors import InvalidRequestError, PermissionDeniedError
from nomadpy.state.schema import RESTARTS
from tests.support.server.alert_world import Outbox, advance_clocks, obey, silence
from tests.support.server.server_world import SECOND, job, running

LOST = "CRITICAL: node lost: host/n0 (and 1 related)"


async def watched(world, receiver, **fields):
    outbox, node = Outbox(world, receiver), await world.node()
    await outbox.add_channel()
    await world.register(job(**fields))
    await obey([node], 3)
    return outbox, node


async def report(world, node, **fields):
    fields = {"node_id": node.id, "secret_id": node.node.secret_id} | fields
    await world.call(methods.NODE_REBOOT, RebootReport(**fields))


async def test_a_reboot_sends_nothing_and_a_later_failure_is_reported_on_time(receiver):
    async with running() as world:
        outbox, node = await watched(world, receiver)
        await report(world, node)
        await node.heartbeat("down")
        await asyncio.sleep(120)
        await node.register()
        await report(world, node, is_back=True)
        await obey([node], 65)
        assert outbox.titles() == []
        await node.heartbeat("down")
        await asyncio.sleep(45)
        assert outbox.titles() == [LOST]


async def test_a_grace_period_covers_one_host_and_cannot_be_extended_by_it(receiver):
    async with running() as world:
        outbox, node = await watched(world, receiver)
        other = await world.node("n1", datacenter="elsewhere")
        await report(world, node)
        await node.heartbeat("down")
        await other.heartbeat("down")
        await asyncio.sleep(90)
        assert outbox.titles() == ["CRITICAL: node lost: host/n1"]
        advance_clocks(world, 500)
        await report(world, node)
        await asyncio.sleep(60)
        assert outbox.titles()[1:] == [LOST]
        with pytest.raises(PermissionDeniedError):
            await report(world, node, secret_id="wrong")
        for subject, seconds in (("host/*", 60), ("job/web", 60), ("host/n0", 3601)):
            with pytest.raises(InvalidRequestError, match="one host"):
                await silence(world, subject, seconds, kind="restart")


@pytest.mark.parametrize(("log_format", "table"), [(15, ALERT_SILENCES), (16, RESTARTS)])
async def test_restarts_are_listed_and_deleted_as_silences(log_format, table):
    async with running(log_formats=(1, log_format)) as world:
        await report(world, await world.node())
        await silence(world, "host/db1", 60, kind="restart", comment="new disk")
        assert len(world.state.rows(table)) == 2
        rows = sorted(
            await world.get(methods.SILENCES, namespace="*"), key=lambda row: row["Subject"]
        )
        assert [(row["Subject"], row["Kind"], row["Comment"]) for row in rows] == [
            ("host/db1", "restart", "new disk"),
            ("host/n0", "restart", "The host announced a reboot"),
        ]
        request = calls.Write(id=rows[0]["ID"], options=WriteOptions(namespace="*"))
        await world.call(methods.DELETE_SILENCE, request)
        assert [row["Subject"] for row in await world.get(methods.SILENCES, namespace="*")] == [
            "host/n0"
        ]


async def test_a_reboots_drain_leaves_local_data_and_its_host_is_expected_back(receiver):
    async with running() as world:
        disk = {"EphemeralDisk": {"SizeMB": 110, "Sticky": True}}
        outbox, node = await watched(world, receiver, name="db", group=disk)
        await world.register(job("web", count=2))
        await world.register(job("cache"))
        await obey([node], 15)
        assert interruptions(node.wanted(), drains=True) == [
            "Down until it starts on another host, or this one is back: cache",
            "Down until the host is back: db",
        ]
        assert interruptions(node.wanted(), drains=False) == [
            "Down until the host is back: cache, db, web"
        ]
        needs = {
            ("team", "site"): {("default", "web")},
            ("default", "web"): {("default", "db")},
            ("team", "blog"): {("team", "db")},
        }
        assert (
            interruptions(node.wanted(), drains=True, needs=needs)[-1]
            == "May fail while a dependency is down: team/site, web"
        )
        other = await world.node("n1")
        drain = calls.NodeDrainWrite(
            node_id=node.id, spec=DrainSpec(), meta={REBOOT_DRAIN_KEY: "true"}
        )
        await world.call(nodes.DRAIN, drain)
        await obey([node, other], 30)
        assert world.state.node(node.id).last_drain.status == "complete"
        assert [alloc.job_id for alloc in node.wanted()] == ["db"]
        await node.heartbeat("down")
        await obey([other], 45)
        assert outbox.titles() == ["CRITICAL: node lost: host/n0"]


class Daemons:
    """Drives each server's leader contact, and keeps it across restarts."""

    def __init__(self, world, outbox):
        self._world, self._outbox, self._saved = world, outbox, {}

    async def run(self, seconds):
        self._outbox.attach()
        for _ in range(seconds):
            for server in self._world.cluster.live():
                monitor = server.process.server.alerts
                monitor.contact.last_ns = self._saved.get(server, 0)
                monitor.observe_leader()
                self._saved[server] = monitor.contact.last_ns
            await asyncio.sleep(1)

    async def cut(self, servers, seconds):
        await self.run(2)
        for server in servers:
            await server.crash(power=True)
        await self.run(seconds)
        for server in servers:
            await server.start()
        await self.run(20)


@pytest.mark.slow
@pytest.mark.parametrize(
    "lost", [slice(0, 2), slice(1, 3), slice(0, 3)], ids=["leader", "followers", "all"]
)
async def test_an_outage_is_one_message_with_its_length_even_after_an_election(receiver, lost):
    async with running(3) as world:
        outbox = Outbox(world, receiver)
        await outbox.add_channel()
        await outbox.add_channel("team", "default")
        daemons = Daemons(world, outbox)
        await daemons.cut(sorted(world.servers, key=lambda s: s is not world.leading)[lost], 70)
        await daemons.cut([world.leading], 10)
        (event,) = outbox.events()
        assert 60 < parse_duration(re.search(r"out for (\w+)", event["Text"])[1]) / SECOND < 85
        assert outbox.events("team") == []


@pytest.mark.slow
async def test_servers_that_are_away_one_at_a_time_are_no_outage(receiver):
    async with running(3) as world:
        outbox = Outbox(world, receiver)
        await outbox.add_channel()
        daemons = Daemons(world, outbox)
        for server in world.servers:
            await daemons.cut([server], 22)
        assert outbox.titles() == []


@pytest.mark.parametrize(("away_s", "expected"), [(100, 0), (700, 1)])
async def test_the_reboot_of_a_single_server_is_an_outage_only_after_its_grace_period(
    receiver, away_s, expected
):
    async with running() as world:
        outbox = Outbox(world, receiver)
        await outbox.add_channel()
        await world.call(
            methods.SERVER_REBOOT, RebootReport(server_name=world.leader.server.settings.name)
        )
        await Daemons(world, outbox).cut(world.servers, away_s)
        assert len(outbox.titles()) == expected
