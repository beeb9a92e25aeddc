"""A server and real clients with simulated CSI plugins, on virtual time."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import msgspec

from nomadpy.models import calls
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.csi.volume import CSIVolume
from nomadpy.models.envelope import WriteOptions
from nomadpy.models.nodes.node import DrainSpec
from nomadpy.rpc.methods import csi, namespaces, nodes
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.server.storage.csi import views
from nomadpy.simulator.csi.scenario import WRITER, database_job, plugin_job
from nomadpy.simulator.csi.storage import BLOCK, CSIClient, Storage
from tests.support.server.server_world import World, body, running


def plugin_job_of_type(plugin_id: str, kind: str) -> dict[str, Any]:
    job = plugin_job(plugin_id)
    job["TaskGroups"][0]["Tasks"][0]["CSIPluginConfig"]["Type"] = kind
    return job


class CSIWorld:
    def __init__(self, world: World, storage: Storage, clients: list[CSIClient]) -> None:
        self.world, self.storage, self.clients = world, storage, clients
        self.until = world.until

    async def plugin(self, plugin_id: str, kind: str = "monolith") -> None:
        await self.world.register(plugin_job_of_type(plugin_id, kind))
        await self.until(
            lambda: (
                views.plugin_view(
                    self.world.state, views.find_plugin(self.world.state, plugin_id)
                ).nodes_healthy
                == len(self.clients)
            )
        )

    async def namespace(self, name: str) -> None:
        await self.world.call(
            namespaces.UPSERT, calls.NamespaceWrite(namespace=Namespace(name=name))
        )

    async def create(
        self, volume_id: str, *, namespace: str = "default", method: Any = csi.CREATE, **fields: Any
    ) -> Any:
        fields = {"plugin_id": BLOCK, "requested_capabilities": [WRITER], **fields}
        request = calls.CSIVolumeWrite(
            payload=[CSIVolume(id=volume_id, **fields)], options=WriteOptions(namespace=namespace)
        )
        return body(await self.world.call(method, request))["Volumes"][0]

    async def database(self, name: str = "db", **fields: Any) -> CSIClient:
        """Create a volume, run a job on it, and return the host that writes."""
        await self.create(name, **fields)
        await self.world.register(database_job(name))
        return await self.writer(name)

    def writers(self, name: str = "db") -> list[CSIClient]:
        return [c for c in self.clients for volume, _ in c.writers() if volume == f"ext-{name}"]

    async def writer(self, name: str = "db", *, not_: CSIClient | None = None) -> CSIClient:
        def poll() -> CSIClient | None:
            writers = self.writers(name)
            assert len(writers) <= 1, "two writers"
            return writers[0] if writers and writers[0] is not not_ else None

        return await self.until(poll, f"a writer of {name}", seconds=90)

    def waiting(self, name: str = "db") -> str:
        """Return everything that `volume status` lists as waiting."""
        state = self.world.state
        statuses = [
            views.attachment_status(state, r) for r in state.csi_attachments("default", name)
        ]
        return "\n".join(
            f"{status.waiting_for} {status.resolution}" for status in statuses if status.waiting_for
        )

    async def released(self, name: str = "db") -> None:
        await self.until(lambda: not self.world.state.csi_attachments("default", name), seconds=90)

    async def placement_failure(self, job_id: str) -> str:
        def poll() -> str:
            evals = self.world.state.evals_by_job("default", job_id)
            failed = [e.failed_tg_allocs for e in evals if e.failed_tg_allocs]
            return msgspec.json.encode(failed).decode() if failed else ""

        return await self.until(poll, f"{job_id} to fail placement")

    def live(self, job_id: str = "db") -> list[Any]:
        return [a for a in self.world.state.allocs_by_job("default", job_id) if not terminal(a)]

    def calls(self, *methods: str) -> list[tuple[str, str]]:
        return [(host, name) for host, name, _ in self.storage.calls if name in methods]

    def cut_off(self, client: CSIClient) -> None:
        cluster = self.world.cluster
        cluster.network.partition([client.name], [server.name for server in cluster.servers])

    async def drain(self, client: CSIClient, deadline_s: int = 3600) -> None:
        spec = DrainSpec(deadline=deadline_s * 10**9)
        await self.world.call(nodes.DRAIN, calls.NodeDrainWrite(node_id=client.node_id, spec=spec))


@asynccontextmanager
async def csi_world(
    clients: int = 2, *, plugin: str = BLOCK, max_volumes: int = 0, **settings: Any
) -> AsyncIterator[CSIWorld]:
    """Fails the test at the end if the storage saw anything unsafe."""
    async with running(
        heartbeat_min_ttl_s=2.0,
        heartbeat_failover_ttl_s=10.0,
        state_check_interval_s=3600.0,
        **settings,
    ) as world:
        storage = Storage(SeededEntropy("storage"), max_volumes=max_volumes)
        hosts = [CSIClient(world.cluster, number, storage) for number in range(clients)]
        for host in hosts:
            host.calm_down()
            host.start()
        await world.until(lambda: sum(n.status == "ready" for n in world.state.nodes()) == clients)
        new_world = CSIWorld(world, storage, hosts)
        if plugin:
            await new_world.plugin(plugin)
        yield new_world
        assert not storage.violations
