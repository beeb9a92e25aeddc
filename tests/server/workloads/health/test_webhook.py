"""The health webhook on virtual time. Every simulator seed also checks it under faults."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import msgspec
import pytest

from nomadpy.feature_state.alerts import ALERTS
from nomadpy.fsm.commands import JobHealthUpdate
from nomadpy.models.calls import JobDeregister
from nomadpy.models.jobs.health import HealthChange, HealthRecord
from nomadpy.rpc.methods import jobs
from nomadpy.server.kernel.settings import WebhookSettings
from nomadpy.server.kernel.web import WebReply
from nomadpy.simulator.cluster import SimServer
from nomadpy.simulator.scenario import run_seed
from nomadpy.state import schema
from nomadpy.state.engine.table import values
from tests.support.server.server_world import World, job, running


class Receiver:
    def __init__(self) -> None:
        self.status = 200
        self.attempts = 0
        self.events: list[dict] = []

    async def __call__(self, _url: str, *, json: bytes, **_) -> WebReply:
        self.attempts += 1
        if self.status == 200:
            self.events.append(msgspec.json.decode(json))
        return WebReply(self.status, b"")


@contextlib.asynccontextmanager
async def hooked(**settings) -> AsyncIterator[tuple[World, Receiver]]:
    webhook = WebhookSettings(url="https://alerts.invalid", **settings)
    async with running(form=False, health_webhook=webhook) as world:
        receiver = world.cluster.web = Receiver()
        await world.cluster.start()
        await world.until(lambda: world.state.active_root_key())
        yield world, receiver


async def test_each_change_of_state_is_sent_once_and_in_order() -> None:
    async with hooked() as (world, receiver):
        await world.register(job(count=2))
        await world.settled()
        await world.health_recorded()
        node = await world.node()
        await world.until(lambda: len(node.wanted()) == 2)
        for alloc in node.wanted():
            await world.health_recorded()
            await node.report(alloc)
        await world.health_recorded()
        await world.call(jobs.DEREGISTER, JobDeregister(job_id="web", purge=True))
        await world.until(lambda: receiver.events[-1]["Health"]["Reason"] == "purged")
        states = [(event["PreviousState"], event["Health"]["State"]) for event in receiver.events]
        assert states[-3:] == [
            ("blocked", "deploying"),
            ("deploying", "healthy"),
            ("healthy", "stopped"),
        ]
        assert [event["Sequence"] for event in receiver.events] == list(range(1, len(states) + 1))


@pytest.mark.slow
async def test_a_full_backlog_raises_an_alert_and_delivers_every_jobs_state() -> None:
    async with hooked(max_backlog=3) as (world, receiver):
        receiver.status = 500
        for number in range(5):
            await world.register(job(f"idle-{number}", count=0))
            await world.health_recorded()
        await asyncio.sleep(600)
        assert 10 < receiver.attempts < 20, "retries back off to one per minute"
        assert "health-webhook" in [row.subject for row in values(world.state.rows(ALERTS))]
        receiver.status = 200
        await world.until(
            lambda: not len(world.state.rows(schema.HEALTH_NOTIFICATIONS)), seconds=90
        )
        assert [event["JobID"] for event in receiver.events] == [f"idle-{n}" for n in range(5)]


async def test_a_full_queue_keeps_the_newest_event_of_each_job() -> None:
    async with running() as world:
        for number, name in enumerate(["quiet", *["flapping"] * 9]):
            stored = world.state.rows(schema.JOB_HEALTH).get(("default", name))
            change = HealthChange(
                record=HealthRecord(namespace="default", job_id=name),
                replaces=stored.modify_index if stored else 0,
                event_id=str(number),
            )
            await world.leader.server.core.propose(JobHealthUpdate(changes=[change], max_backlog=3))
        assert list(world.state.rows(schema.HEALTH_NOTIFICATIONS).keys()) == [1, 10]
        assert world.state.rows(schema.HEALTH_WEBHOOK).get(schema.ONLY).dropped == 8


async def test_a_change_that_is_proposed_twice_is_queued_once() -> None:
    async with running() as world:
        for event_id in ("first", "second"):
            change = HealthChange(record=HealthRecord(job_id="web"), event_id=event_id)
            await world.leader.server.core.propose(JobHealthUpdate(changes=[change], max_backlog=9))
        assert len(world.state.rows(schema.HEALTH_NOTIFICATIONS)) == 1


@pytest.mark.slow
def test_the_simulator_catches_a_leader_that_ignores_rejected_events() -> None:
    def ignore_failures(server: SimServer) -> None:
        (duty,) = [d for d in server.process.server.duties._duties if d.name == "health-webhook"]

        async def post(_event) -> str:
            return ""

        duty._post = post

    assert "was never delivered" in run_seed(1, trouble_s=8, wire=ignore_failures).violation
