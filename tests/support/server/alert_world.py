"""Simulated servers with notification channels. Deliveries are recorded instead of sent."""

import asyncio
import json

from nomadpy.feature_state.alerts import ALERTS
from nomadpy.models.cluster.alerts import (
    AlertChannelSpec,
    AlertSilenceSpec,
    ChannelWrite,
    SilenceWrite,
)
from nomadpy.models.envelope import WriteOptions
from nomadpy.rpc.methods import alerts as methods
from nomadpy.state.engine.table import values
from tests.support.server.server_world import SECOND, body


class Outbox:
    """The servers' Sender. Deliveries fail while `error` is set."""

    def __init__(self, world, receiver):
        self.world, self.url = world, f"http://{receiver.address}/hunter2"
        self.deliveries, self.error = [], ""
        self.attach()

    def attach(self):
        for server in self.world.cluster.live():
            server.process.server.notifier.sender = self

    async def send(self, delivery):
        if not self.error:
            self.deliveries.append(delivery)
        return self.error

    async def close(self):
        """Nothing is open."""

    async def add_channel(self, name="ops", namespace="*", token="", **fields):
        spec = AlertChannelSpec(**{"name": name, "url": f"{self.url}/{name}", **fields})
        options = WriteOptions(namespace=namespace, token=token)
        return body(
            await self.world.call(methods.SET_CHANNEL, ChannelWrite(spec=spec, options=options))
        )

    def events(self, name="ops"):
        return [json.loads(sent.body) for sent in self.deliveries if f"/hunter2/{name}" in sent.url]

    def titles(self, name="ops"):
        return [event["Title"] for event in self.events(name)]


def alerts(world, kind=""):
    return [alert for alert in values(world.state.rows(ALERTS)) if kind in ("", alert.kind)]


async def silence(world, subject, seconds, namespace="*", token="", **fields):
    spec = AlertSilenceSpec(subject=subject, duration=seconds * SECOND, **fields)
    options = WriteOptions(namespace=namespace, token=token)
    return body(await world.call(methods.SET_SILENCE, SilenceWrite(spec=spec, options=options)))


def advance_clocks(world, seconds):
    for server in world.cluster.live():
        server.process.server.core.clock._clock.skew_ns += seconds * SECOND


async def obey(nodes, seconds):
    for _ in range(seconds):
        for node in nodes:
            await node.obey()
        await asyncio.sleep(1)
