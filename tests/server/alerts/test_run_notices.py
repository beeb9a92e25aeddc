"""A job's channel gets a signed notice of each result, at least once."""

import asyncio
import base64
import hmac

import pytest

from nomadpy.runtime.errors import DefiniteError
from tests.support.server.alert_world import Outbox, alerts
from tests.support.server.run_world import canceled, finish, pass_retention_time, submit, work
from tests.support.server.server_world import SECOND, running

KEY = b"k" * 32
CHANNEL = {"type": "runs", "secret": "whsec_" + base64.b64encode(KEY).decode()}


async def test_a_signed_notice_is_retried_across_an_outage_and_an_election(receiver):
    async with running(3) as world:
        outbox = Outbox(world, receiver)
        node = await world.node()
        await outbox.add_channel("app", "default", **CHANNEL)
        await world.register(work(RunPolicy={"Notify": "app"}))
        outbox.error = "connection refused"
        run = await finish(node, await submit(world), 3)
        await asyncio.sleep(10)
        before = world.leader
        await world.leading.crash(power=True)
        await world.has_leader(not_=before)
        outbox.error = ""
        # This is long enough for the failed job's alert, which is not for this channel.
        await asyncio.sleep(90)
        assert outbox.events("app") == [
            {"Type": "run.finished", "Run": run | {"Instances": [], "InstancesOmitted": 1}}
        ]
        (sent,) = outbox.deliveries
        signed = f"{run['ID']}.{sent.headers['Webhook-Timestamp']}.{sent.body}".encode()
        signature = base64.b64encode(hmac.digest(KEY, signed, "sha256")).decode()
        assert sent.headers["Webhook-Signature"] == f"v1,{signature}"
        assert sent.url == f"{outbox.url}/app"


async def test_results_wait_for_a_missing_channel_and_raise_an_alert(receiver):
    async with running() as world:
        outbox = Outbox(world, receiver)
        response = await world.register(work(RunPolicy={"Notify": "app"}))
        assert 'no runs channel named "app"' in response["Warnings"]
        await finish(await world.node(), await submit(world))
        await world.until(lambda: alerts(world, "channel-failing"), seconds=400)
        await outbox.add_channel("app", "default", **CHANNEL)
        await world.until(lambda: outbox.events("app"))


async def test_a_result_does_not_expire_before_its_notice_is_delivered(receiver):
    async with running() as world:
        outbox = Outbox(world, receiver)
        await world.register(work(RunPolicy={"Notify": "app", "Retention": 3600 * SECOND}))
        run = await finish(await world.node(), await submit(world))
        await pass_retention_time(world, 7200)
        await asyncio.sleep(600)
        await outbox.add_channel("app", "default", **CHANNEL)
        await world.until(lambda: outbox.events("app"))
        await world.until(lambda: world.state.run(run["ID"]) is None, seconds=700)


async def test_a_notice_that_the_receiver_rejects_does_not_block_the_rest(receiver):
    class Picky(Outbox):
        async def send(self, delivery):
            return "status 400" if "poison" in delivery.body else await super().send(delivery)

    async with running() as world:
        outbox = Picky(world, receiver)
        node = await world.node()
        await outbox.add_channel("app", "default", **CHANNEL)
        await world.register(work(RunPolicy={"Notify": "app"}))
        for value in ("poison", "fine"):
            await finish(node, await submit(world, meta={"n": value}))
        await world.until(lambda: outbox.events("app"))


async def test_a_channel_needs_a_namespace_and_a_secret_and_a_job_cannot_name_a_url(receiver):
    async with running() as world:
        outbox = Outbox(world, receiver)
        for request, message in (
            (outbox.add_channel("app", "*", **CHANNEL), "namespace"),
            (outbox.add_channel("app", "default", type="runs", secret="short"), "signing secret"),
            (world.register(work(RunPolicy={"Notify": outbox.url})), "channel's name"),
        ):
            with pytest.raises(DefiniteError, match=message):
                await request


async def test_a_slow_receiver_gets_many_notices_at_a_time(receiver):
    class Slow(Outbox):
        async def send(self, delivery):
            await asyncio.sleep(5)
            return await super().send(delivery)

    async with running() as world:
        outbox = Slow(world, receiver)
        await world.register(work(RunPolicy={"Notify": "app"}))
        for _ in range(40):
            await canceled(world)
        await outbox.add_channel("app", "default", **CHANNEL)
        await world.until(lambda: len(outbox.events("app")) == 40, seconds=15)
