"""Build servers and clients on virtual time, with a network and disks that can fail."""

import asyncio
from collections.abc import Callable
from typing import Any

import msgspec

from nomadpy import __version__
from nomadpy.daemon.setup.server_process import ServerProcess
from nomadpy.fsm.formats import OWN, Formats
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.cluster.machines import Machine
from nomadpy.models.jobs.resources import NetworkResource
from nomadpy.models.nodes.node import (
    FEATURES,
    FEATURES_ATTRIBUTE,
    VERSION_ATTRIBUTE,
    DriverInfo,
    Node,
    NodeCpuResources,
    NodeDevice,
    NodeDeviceResource,
    NodeDiskResources,
    NodeMemoryResources,
    NodeNetworkAddress,
    NodeNetworkResource,
    NodeReservedResources,
    NodeResources,
)
from nomadpy.raft.config import RaftConfig
from nomadpy.rpc.method import Method
from nomadpy.rpc.network import Network
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import CorruptionError, LogFormatError, UnreachableError
from nomadpy.runtime.event_loop.task_owner import Tasks
from nomadpy.scheduler.schedule import schedule_batch
from nomadpy.server.kernel.settings import ServerSettings
from nomadpy.server.kernel.web import Web, no_web
from nomadpy.simulator.agents import SimAgent
from nomadpy.simulator.disk import MemoryFiles
from nomadpy.simulator.loop import SimClock, process_of
from nomadpy.simulator.network import SimNetwork
from nomadpy.simulator.node_volumes import NodeVolumes

RPC_PORT = 4647


def machine_named(host: str) -> str:
    """Return the machine of a simulated host."""
    return str(Machine(f"{host}:4646", hardware=host))


class SimServer:
    """One server host. Its disk outlives its process."""

    def __init__(self, cluster: SimCluster, number: int) -> None:
        self.name = f"{cluster.prefix}s{number}"
        self.number = number
        self._cluster = cluster
        self.files = MemoryFiles(lying=cluster.lying_disks)
        self.process: ServerProcess | None = None
        self._task: asyncio.Task[None] | None = None
        self.boots = 0
        self.lives = 0  # how many times its disk and ID were lost
        self.formats: Formats = cluster.first_formats  # the log formats that its version reads

    @property
    def id(self) -> str:
        """Its Raft ID."""
        return f"00000000-0000-4000-8000-{self.lives:06d}{self.number:06d}"

    @property
    def address(self) -> str:
        """Its RPC host:port."""
        return f"{self.name}:{RPC_PORT}"

    @property
    def alive(self) -> bool:
        """Whether its process is running."""
        return self.process is not None

    @property
    def old(self) -> bool:
        """Whether it runs an earlier version."""
        return self.formats != OWN

    async def upgrade(self, formats: Formats = OWN) -> None:
        """Restart it with a version that reads these formats."""
        await self.crash(power=False)
        self.formats = formats
        await self.start()

    async def start(self) -> None:
        """Start the server from the data on its disk."""
        cluster = self._cluster
        self.boots += 1
        entropy = SeededEntropy(f"{cluster.seed}-{self.name}-{self.boots}")
        clock = cluster.clock_of(self.name)
        settings = ServerSettings(
            id=self.id,
            name=self.name,
            machine=machine_named(self.name),
            rpc_address=self.address,
            bootstrap_expect=cluster.server_count,
            retry_join=[f"{cluster.prefix}s{i}:{RPC_PORT}" for i in range(cluster.server_count)],
            region=cluster.region,
            heartbeat_min_ttl_s=2.0,
            heartbeat_grace_s=3.0,
            heartbeat_failover_ttl_s=10.0,
            leader_wait_s=6.0,
            gc_interval_s=3600.0,
            state_check_interval_s=4.0,
            log_formats=self.formats,
            build=f"{__version__}-format-{self.formats[1]}",
        )
        settings = msgspec.structs.replace(settings, **cluster.settings)
        if cluster.planners:
            settings = msgspec.structs.replace(
                settings, plan_on_followers=True, evaluations_at_once=1 + cluster.seed % 2
            )
        raft = RaftConfig(
            region=cluster.region,
            server_id=settings.id,
            name=self.name,
            address=self.address,
            data_dir="/raft",
            snapshot_entries=cluster.snapshot_entries,
            trailing_entries=40,
        )

        async def run_disk(work: Callable[[], None]) -> None:
            await asyncio.sleep(entropy.uniform(0.0002, 0.004))
            work()

        async def run_scheduler(work: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
            slow = cluster.planners and work is schedule_batch
            await asyncio.sleep(entropy.uniform(0.0005, 0.8 if slow else 0.003))
            return work(*args, **kwargs)

        async def make_root_key() -> RootKey:
            return RootKey(
                key_id=entropy.uuid(),
                state="active",
                create_time=clock.now_ns(),
                signing_key_pem=b"simulated",
                ca_certificate_pem=b"simulated",
                ca_key_pem=b"simulated",
            )

        try:
            self.process = self._build(
                settings, raft, clock, entropy, run_disk, run_scheduler, make_root_key
            )
        except (CorruptionError, LogFormatError) as error:
            # No injected fault damages synced data, so a rejected disk is a durability bug.
            cluster.broken.append(f"{self.name} refuses its disk: {error.message}")
            return
        cluster.wire(self)
        await self.process.open()
        with process_of(self.name):
            self._task = cluster.tasks.start(self.process.run(), name=f"{self.name}-{self.boots}")

    def _build(
        self,
        settings: ServerSettings,
        raft: RaftConfig,
        clock: SimClock,
        entropy: SeededEntropy,
        run_disk: Any,
        run_scheduler: Any,
        make_root_key: Any,
    ) -> ServerProcess:
        return ServerProcess(
            settings,
            raft,
            network=self._cluster.network.host(
                self.name,
                role="server",
                region=settings.region,
                federated=settings.federated_regions,
            ),
            listen=self.address,
            files=self.files,
            clock=clock,
            entropy=entropy,
            make_root_key=make_root_key,
            run_scheduler=run_scheduler,
            run_disk=run_disk,
            fatal=self._die,
            web=self._cluster.web,
        )

    def _die(self, reason: str) -> None:
        self._cluster.broken.append(f"{self.name} stopped itself: {reason}")
        raise RuntimeError(f"{self.name} stopped itself: {reason}")

    async def crash(self, *, power: bool) -> None:
        """Kill the process. With `power`, also lose unsynced data."""
        if self.process is None:
            return
        self._cluster.network.crash(self.name, silent=power)
        if power:
            self.files = self.files.power_cut(self._cluster.entropy)
        else:
            self.files = self.files.killed()
        self.process = None
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
            await asyncio.wait([task])

    async def lose_disk(self) -> None:
        """Replace the host with an empty one that has the same name and address, without starting it."""
        await self.crash(power=True)
        self.files = MemoryFiles(lying=self._cluster.lying_disks)
        self.lives += 1


class SimClient:
    """A client host. Its tasks survive an agent crash, but not a power loss."""

    def __init__(self, cluster: SimCluster, number: int) -> None:
        self.name = f"{cluster.prefix}c{number}"
        self._cluster = cluster
        self.boots = 0
        entropy = SeededEntropy(f"{cluster.seed}-{self.name}")
        self.node = make_node(self.name, entropy.uuid(), entropy.uuid(), cluster.entropy)
        self.agent: SimAgent | None = None
        self.volumes = NodeVolumes()
        self._works: dict[str, Any] = {}
        self._seen_index = 0
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start the agent, which recovers the tasks from its previous run."""
        self.boots += 1
        cluster = self._cluster
        addresses = [server.address for server in cluster.servers]
        entropy = SeededEntropy(f"{cluster.seed}-{self.name}-{self.boots}")
        entropy.shuffle(addresses)
        self.agent = SimAgent(
            self.node,
            addresses,
            network=self._network(),
            clock=SimClock(asyncio.get_running_loop()),
            entropy=entropy,
            volumes=self.volumes,
        )
        self.agent.works = self._works
        self.agent.seen_index = self._seen_index
        self._task = cluster.tasks.start(self.agent.run(), name=f"{self.name}-{self.boots}")

    def _network(self) -> Network:
        return self._cluster.network.host(self.name, role="client", region=self._cluster.region)

    @property
    def alive(self) -> bool:
        """Whether the agent is running."""
        return self.agent is not None

    @property
    def node_id(self) -> str:
        return self.node.id

    async def crash(self, *, power: bool) -> None:
        """Kill the agent. With `power`, also kill its tasks."""
        if self.agent is None:
            return
        self._cluster.network.crash(self.name, silent=power)
        if power:
            self.agent.power_cut()
        self._works, self._seen_index = self.agent.works, self.agent.seen_index
        for work in self._works.values():
            # A new process does not know what the old one had reported.
            work.reported = ("", None)
        self.agent = None
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
            await asyncio.wait([task])

    @property
    def running(self) -> list[str]:
        """Return the IDs of the allocations with running tasks on this host, even if the agent is down."""
        works = self.agent.works if self.agent is not None else self._works
        return [k for k, work in works.items() if work.status == "running"]


class SimCluster:
    """The cluster for one seed. `close` cancels all of its tasks."""

    def __init__(
        self,
        seed: int,
        *,
        servers: int = 3,
        clients: int = 5,
        snapshot_entries: int = 60,
        lying_disks: bool = False,
        planners: bool = False,
        formats: Formats = OWN,
        wire: Callable[[SimServer], None] | None = None,
        make_client: Callable[[SimCluster, int], SimClient] | None = None,
        region: str = "global",
        network: SimNetwork | None = None,
    ) -> None:
        """formats: the log formats that the servers initially read.

        wire: modifies a server process before it starts, to inject bugs. make_client: None creates agents that run no
        tasks. network: a network shared with other regions, in which case host names are prefixed with the region.
        """
        self.region = region
        self.prefix = "" if network is None else f"{region}-"
        self.settings: dict[
            str, Any
        ] = {}  # fields of ServerSettings, for servers that start from now on
        self.web: Web = no_web  # the HTTP client of servers that start from now on
        self.seed = seed
        self.clocks: dict[str, SimClock] = {}  # by host, for those that are skewed or drift
        self.entropy = SeededEntropy(f"{seed}-world")
        self.server_count = servers
        self.snapshot_entries = snapshot_entries
        self.lying_disks = lying_disks
        self.planners = planners
        self.first_formats = formats
        self.wire: Callable[[SimServer], None] = wire or (lambda _server: None)
        self.network = network or SimNetwork(SeededEntropy(f"{seed}-network"))
        self.tasks = Tasks()
        self.broken: list[
            str
        ] = []  # servers that stopped themselves or refused to start, with the reason
        self.servers = [SimServer(self, number) for number in range(servers)]
        self.clients = [(make_client or SimClient)(self, number) for number in range(clients)]

    async def start(self) -> None:
        """Boot everything."""
        for server in self.servers:
            await server.start()
        for client in self.clients:
            client.start()

    async def close(self) -> None:
        """Stop every process."""
        await self.tasks.close()

    def clock_of(self, host: str) -> SimClock:
        """Return the clock for a new process on the host."""
        return self.clocks.get(host) or SimClock(asyncio.get_running_loop())

    def live(self) -> list[SimServer]:
        """Return the running servers."""
        return [s for s in self.servers if s.process is not None]

    async def request[Q: msgspec.Struct, R: msgspec.Struct](
        self, chance: SeededEntropy, method: Method[Q, R], request: Q, *, within_s: float
    ) -> R:
        """Call a random live server. Raises NomadError, TimeoutError."""
        live = self.live()
        process = chance.choice(live).process if live else None
        if process is None:
            raise UnreachableError("no server runs")
        async with asyncio.timeout(within_s):
            return await process.server.call(method, request)

    def leader(self) -> SimServer | None:
        """Return the live leader with the highest term."""
        leading = [s for s in self.live() if s.process is not None and s.process.raft.is_leader]
        return max(
            leading,
            key=lambda s: s.process.raft.term if s.process is not None else 0,
            default=None,
        )


def make_node(name: str, node_id: str, secret_id: str, entropy: SeededEntropy) -> Node:
    """Return a node with the mock driver and a device. Every second node is twice as large."""
    size = entropy.choice([1, 2])
    address = f"10.0.0.{int(name.rpartition('-')[2][1:]) + 1}"
    driver = DriverInfo(detected=True, healthy=True, health_description="Healthy")
    return Node(
        id=node_id,
        secret_id=secret_id,
        name=name,
        datacenter="dc1",
        node_pool="default",
        http_addr=f"{name}:4646",
        attributes={
            "nomad.service_discovery": "true",
            "driver.mock_driver": "1",
            "kernel.name": "linux",
            "cpu.arch": "amd64",
            "nomad.version": "2.0.0",
            VERSION_ATTRIBUTE: __version__,
            FEATURES_ATTRIBUTE: FEATURES,
            "unique.hostname": name,
        },
        drivers={"mock_driver": driver},
        node_resources=NodeResources(
            cpu=NodeCpuResources(cpu_shares=2000 * size, total_cpu_cores=2),
            memory=NodeMemoryResources(memory_mb=2048 * size),
            disk=NodeDiskResources(disk_mb=20_000),
            min_dynamic_port=20_000,
            max_dynamic_port=32_000,
            networks=[NetworkResource(mode="host", device="eth0", ip=address)],
            node_networks=[
                NodeNetworkResource(
                    mode="host",
                    device="eth0",
                    addresses=[NodeNetworkAddress(family="ipv4", alias="default", address=address)],
                )
            ],
            devices=[
                NodeDeviceResource(
                    vendor="nomadpy",
                    type="gpu",
                    name="sim",
                    instances=[NodeDevice(id=f"gpu-{n}", healthy=True) for n in range(size)],
                )
            ],
        ),
        reserved_resources=NodeReservedResources(),
        scheduling_eligibility="eligible",
        status="initializing",
    )
