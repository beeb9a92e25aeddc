"""Run one seed that checks "one writer per fenced volume" under partitions, pauses, clock drift and leader changes.

Any host can write to these volumes and no operator steps in, so only the leases keep writers apart. Nodes are marked down
long before their leases expire.
"""

import asyncio
from typing import Any

from nomadpy.models.csi.volume import CSIVolumeCapability
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.units import SECOND
from nomadpy.simulator import loop as virtual
from nomadpy.simulator.csi.scenario import DATABASES, _Scenario, database_job
from nomadpy.simulator.csi.storage import SHARED
from nomadpy.simulator.pauses import PausingLoop
from nomadpy.simulator.real_agents.faults import AgentFaults
from nomadpy.simulator.scenario import Verdict

_LEASES_S = {"db-0": 10, "db-1": 15, "db-2": 25}
_MAX_DRIFT = 0.045
_SERVER_FAULTS = (
    "kill-leader",
    "transfer-leadership",
    "pause-leader",
    "power-all-servers",
    "restore-snapshot",
)
_CLIENT_FAULTS = (
    "pause-agent",
    "kill-agent",
    "power-agent",
    "cut-agent",
    "cut-agent-and-leader",
    "cut-and-reboot-agent",
    "cut-and-restart-agent",
)


def run_fencing_seed(
    seed: int, *, servers: int = 3, clients: int | None = None, trouble_s: float | None = None
) -> Verdict:
    """Run one seed and return its result."""

    async def main() -> Verdict:
        return await _FencedScenario(seed, servers, clients or 3).run(trouble_s or 150.0)

    return virtual.run(main, PausingLoop)


class _FencedScenario(_Scenario):
    _databases = dict.fromkeys(DATABASES, SHARED)
    _capability = CSIVolumeCapability(
        access_mode="multi-node-single-writer", attachment_mode="file-system"
    )

    def __init__(self, seed: int, servers: int, clients: int) -> None:
        super().__init__(seed, servers, clients)
        cluster, loop = self._cluster, asyncio.get_running_loop()
        self._faults = _LongFaults(cluster, SeededEntropy(f"{seed}-faults"))
        for host in [s.name for s in cluster.servers] + [c.name for c in cluster.clients]:
            rate = 1 + self._rng.choice((-_MAX_DRIFT, _MAX_DRIFT))
            cluster.clocks[host] = virtual.SimClock(loop, rate=rate)

    def _next_job(self, name: str) -> dict[str, Any]:
        self._version += 1
        job = database_job(name, self._version, AccessMode=self._capability.access_mode)
        job["TaskGroups"][0]["Disconnect"] = {"StopOnClientAfter": _LEASES_S[name] * SECOND}
        return job

    async def _operate(self) -> None:
        """Do nothing: no operator confirms that a host is off."""


class _LongFaults(AgentFaults):
    """Client faults that often outlast a lease, while leaders change and wall clocks jump."""

    async def run(self, stop: asyncio.Event) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._run_servers(stop), name="server-faults")
            group.create_task(self._run_agents(stop), name="agent-faults")

    async def _run_servers(self, stop: asyncio.Event) -> None:
        entropy = self._entropy
        while not stop.is_set():
            await self._save()
            await asyncio.sleep(entropy.uniform(5.0, 40.0))
            clock = self._cluster.clocks[entropy.choice(self._hosts())]
            clock.skew_ns = round(entropy.uniform(-30.0, 30.0) * SECOND)
            kind = entropy.choice(_SERVER_FAULTS)
            self.done.append(kind)
            if kind == "pause-leader":
                await _pause(self._leader_name(), entropy.uniform(1.0, 20.0))
            else:
                await self._inject(kind)

    async def _run_agents(self, stop: asyncio.Event) -> None:
        entropy, cluster = self._entropy, self._cluster
        while not stop.is_set():
            kind, seconds = entropy.choice(_CLIENT_FAULTS), entropy.uniform(3.0, 60.0)
            client = max(cluster.clients, key=lambda client: len(client.running))
            self.done.append(kind)
            if kind.startswith("cut-"):
                side = [client.name, *([self._leader_name()] if kind.endswith("leader") else [])]
                cluster.network.partition(side, [h for h in self._hosts() if h not in side])
            if kind.startswith("cut-and-"):
                await asyncio.sleep(entropy.uniform(0.0, 15.0))
                await client.crash(power="reboot" in kind)
                client.start()
            elif kind in ("kill-agent", "power-agent"):
                await client.crash(power=kind == "power-agent")
            await (
                _pause(client.name, seconds) if kind == "pause-agent" else asyncio.sleep(seconds)
            )
            cluster.network.heal()
            client.start()
            await asyncio.sleep(entropy.uniform(3.0, 15.0))

    def _leader_name(self) -> str:
        return (self._cluster.leader() or self._cluster.servers[0]).name


async def _pause(host: str, seconds: float) -> None:
    loop = asyncio.get_running_loop()
    assert isinstance(loop, PausingLoop)
    await loop.pause(host, seconds)
