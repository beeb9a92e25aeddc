"""Additional faults for hosts that run the real client."""

import asyncio

from nomadpy.simulator.faults import Faults
from nomadpy.simulator.real_agents.host import RealClient

LONG_CUT = "long-cut-agent"
TWICE = "kill-agent-twice"
LOST_STATE = "lose-agent-state"
LOST_ALLOC = "lose-agent-allocation"
FULL_DISK = "fill-agent-disk"
UPGRADE_AGENT = "upgrade-agent"
OWN_KINDS = (
    LONG_CUT,
    TWICE,
    LOST_STATE,
    LOST_ALLOC,
    FULL_DISK,
    UPGRADE_AGENT,
    "kill-agent",
    "power-agent",
)


class AgentFaults(Faults):
    """Injects client faults one after another, alongside the cluster faults."""

    async def run(self, stop: asyncio.Event) -> None:
        """Inject until `stop` is set."""
        async with asyncio.TaskGroup() as group:
            group.create_task(super().run(stop), name="cluster-faults")
            group.create_task(self._run_agents(stop), name="agent-faults")

    async def _run_agents(self, stop: asyncio.Event) -> None:
        while not stop.is_set():
            await asyncio.sleep(self._entropy.uniform(0.2, 4.0))
            if stop.is_set():
                return
            kind = self._entropy.choice(OWN_KINDS)
            client = self._entropy.choice(self._cluster.clients)
            assert isinstance(client, RealClient)
            if client.alive:
                self.done.append(kind)
                await self._inject_agent_fault(client, kind)

    async def heal(self) -> None:
        """Restore every host and link, and stop injecting task failures."""
        for client in self._cluster.clients:
            assert isinstance(client, RealClient)
            client.calm_down()
        await super().heal()

    async def _inject_agent_fault(self, client: RealClient, kind: str) -> None:
        entropy, network = self._entropy, self._cluster.network
        if kind in ("kill-agent", "power-agent"):
            await self._crash_client(client, power=kind == "power-agent")
        elif kind == LONG_CUT:
            # Longer than the heartbeat TTL plus grace period, and than some groups' disconnect timeouts.
            network.partition([client.name], [h for h in self._hosts() if h != client.name])
            await asyncio.sleep(entropy.uniform(8.0, 30.0))
            network.heal()
        elif kind == TWICE:
            await client.crash(power=False)
            client.start()
            # Crash in the middle of task recovery.
            await asyncio.sleep(entropy.uniform(0.0, 0.5))
            if client.alive:
                await client.crash(power=False)
                client.start()
        elif kind in (LOST_STATE, LOST_ALLOC):
            await (client.lose_state() if kind == LOST_STATE else client.lose_alloc())
            await asyncio.sleep(entropy.uniform(0.1, 8.0))
            client.start()
        elif kind == FULL_DISK:
            storage = client.storage
            assert storage is not None
            storage.full = True
            await asyncio.sleep(entropy.uniform(0.5, 6.0))
            storage.full = False
        else:
            await client.upgrade()
