"""Simulated nodes for load testing real servers.

Many nodes share a few connections, so one process can stand in for thousands of clients. `static` nodes only send heartbeats,
and `live` ones also fetch their allocations and report them as running.
"""

import asyncio
from bisect import bisect
from collections.abc import Callable
from itertools import accumulate, count, islice
from pathlib import Path

import msgspec

from nomadpy import __version__
from nomadpy.agent import alloc_sync
from nomadpy.models.calls import NodeHeartbeat, NodeRegister, NodeReply
from nomadpy.models.jobs.resources import NetworkResource
from nomadpy.models.nodes.node import (
    CLUSTER_IMAGES,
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
    NodeReservedResources,
    NodeResources,
)
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import nodes as node_methods
from nomadpy.rpc.network import Network
from nomadpy.rpc.pool import Pool
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy, SeededEntropy
from nomadpy.runtime.errors import ConfigError, NomadError, NotFoundError, UnreachableError
from nomadpy.simulator.agents import SimAgent
from nomadpy.simulator.trace_files import read_rows

log = logs.get(__name__)

CONNECTIONS = 8
NODES_A_CONNECTION = 250
"""A live node has up to three calls in flight, and a server runs 1,024 concurrent calls per connection."""
CALLS_AT_ONCE = 16
"""Per connection."""
LIVE_STEP_S = 0.5
START_GAP_S = 0.001
RETRY_S = 1.0
SHAPES_SEED = 7
_FEATURES = ",".join(name for name in FEATURES.split(",") if name != CLUSTER_IMAGES)
"""An image upload would wait forever for a simulated node to store its copy."""


class Shape(msgspec.Struct, frozen=True):
    """A node's capacity: MHz, MiB of memory and disk, and GPUs of one model."""

    cpu: int
    memory_mb: int
    disk_mb: int
    gpus: int = 0
    gpu_model: str = ""


UNIFORM = Shape(8_000, 16_384, 102_400)
BIG = Shape(64_000, 262_144, 1_024_000)
HETEROGENEOUS = (
    (Shape(4_000, 8_192, 51_200), 40),
    (Shape(8_000, 32_768, 102_400), 30),
    (Shape(16_000, 32_768, 204_800), 20),
    (Shape(32_000, 131_072, 409_600), 10),
)
"""Shapes and their percentages."""


def shapes(name: str, number: int | None) -> list[Shape]:
    """Return the shapes of `number` nodes; None is 100, or every row of a trace.

    name: uniform | big | hetero | openb:FILE (columns cpu_milli, memory_mib, gpu, model). The same name and number give
    the same shapes, always. Raises ConfigError.
    """
    kind, _, path = name.partition(":")
    if kind == "openb" and path:
        return list(islice(_trace(Path(path)), number))
    requested = 100 if number is None else number
    if name == "hetero":
        # Drawn as random.Random(7).choices would draw them.
        entropy = SeededEntropy(SHAPES_SEED)
        bounds = list(accumulate(weight for _, weight in HETEROGENEOUS))
        return [
            HETEROGENEOUS[bisect(bounds, entropy.uniform(0.0, float(bounds[-1])))][0]
            for _ in range(requested)
        ]
    fixed = {"uniform": UNIFORM, "big": BIG}.get(name)
    if fixed is None:
        raise ConfigError(f"unknown node shape {name!r}; use uniform, big, hetero or openb:FILE")
    return [fixed] * requested


def _trace(path: Path) -> list[Shape]:
    try:
        return [
            Shape(
                row.number("cpu_milli"),
                row.number("memory_mib"),
                BIG.disk_mb,
                row.number("gpu"),
                row.text("model"),
            )
            for row in read_rows(path, ("cpu_milli", "memory_mib", "gpu", "model"))
        ]
    except (OSError, ValueError) as error:
        raise ConfigError(f"{path}: not a list of nodes: {error}") from error


def make_node(number: int, shape: Shape, datacenter: str, entropy: Entropy) -> Node:
    """Return a node as its agent would register it."""
    name = f"simulated-{number:05}"
    devices = None
    if shape.gpus:
        instances = [NodeDevice(id=f"gpu-{n}", healthy=True) for n in range(shape.gpus)]
        devices = [
            NodeDeviceResource(
                vendor="nvidia", type="gpu", name=shape.gpu_model, instances=instances
            )
        ]
    return Node(
        id=entropy.uuid(),
        secret_id=entropy.uuid(),
        name=name,
        datacenter=datacenter,
        node_pool="default",
        # Nothing listens there, because a simulated node has no files or logs.
        http_addr="127.0.0.1:1",
        attributes={
            "cpu.arch": "amd64",
            "driver.mock_driver": "1",
            "driver.raw_exec": "1",
            "kernel.name": "linux",
            "nomad.service_discovery": "true",
            "nomad.version": "2.0.0",
            VERSION_ATTRIBUTE: __version__,
            FEATURES_ATTRIBUTE: _FEATURES,
            "os.signals": "SIGTERM,SIGINT",
            "unique.hostname": name,
        },
        drivers={
            driver: DriverInfo(detected=True, healthy=True)
            for driver in ("mock_driver", "raw_exec")
        },
        node_resources=NodeResources(
            cpu=NodeCpuResources(cpu_shares=shape.cpu, total_cpu_cores=max(1, shape.cpu // 4_000)),
            memory=NodeMemoryResources(memory_mb=shape.memory_mb),
            disk=NodeDiskResources(disk_mb=shape.disk_mb),
            networks=[NetworkResource(mode="host", device="eth0", ip="10.0.0.1")],
            devices=devices,
            min_dynamic_port=20_000,
            max_dynamic_port=32_000,
        ),
        reserved_resources=NodeReservedResources(),
        status="ready",
    )


class SimulatedNodes:
    """A set of simulated nodes. `run` registers them and keeps them alive until it is canceled."""

    def __init__(
        self,
        nodes: list[Node],
        servers: list[str],
        *,
        live: bool,
        network: Network,
        clock: Clock,
        entropy: Entropy,
    ) -> None:
        """servers: at least one RPC host:port. live: report allocations."""
        self._nodes = nodes
        self._servers = servers
        self._live = live
        self._network = network
        self._clock = clock
        self._entropy = entropy

    async def run(self, registered: Callable[[int, float], None]) -> None:
        """registered: called once with the number of nodes and the elapsed seconds.

        Raises NomadError if no server accepts a connection's first node.
        """
        connections = max(CONNECTIONS, len(self._nodes) // NODES_A_CONNECTION if self._live else 0)
        pools = [Pool(self._network, None, self._entropy) for _ in range(connections)]
        started = self._clock.monotonic()
        shares = [self._nodes[number::connections] for number in range(connections)]
        try:
            async with asyncio.TaskGroup() as tasks:
                joined = [
                    tasks.create_task(self._join(pool, share))
                    for pool, share in zip(pools, shares, strict=True)
                ]
            ttl_s = min(task.result() for task in joined)
            async with asyncio.TaskGroup() as tasks:
                for pool, share in zip(pools, shares, strict=True):
                    if self._live:
                        for node in share:
                            agent = self._agent(node, pool)
                            agent.assume_registered()
                            tasks.create_task(agent.run())
                            await asyncio.sleep(START_GAP_S)
                    elif share:
                        tasks.create_task(self._keep_alive(pool, share, ttl_s))
                registered(len(self._nodes), self._clock.monotonic() - started)
        finally:
            for pool in pools:
                await pool.close()

    def _agent(self, node: Node, pool: Pool) -> SimAgent:
        return SimAgent(
            node,
            self._servers,
            network=self._network,
            clock=self._clock,
            entropy=self._entropy,
            pool=pool,
            step_s=LIVE_STEP_S,
            wait_s=alloc_sync.WAIT_S,
        )

    async def _join(self, pool: Pool, nodes: list[Node]) -> float:
        """Register nodes over one connection, and return their shortest heartbeat TTL in seconds."""
        slots = asyncio.Semaphore(CALLS_AT_ONCE)

        async def register_node(node: Node) -> float:
            async with slots:
                return _ttl_s(
                    await self._call(pool, node_methods.REGISTER, NodeRegister(node=node))
                )

        times = await asyncio.gather(*(register_node(node) for node in nodes))
        return min(times, default=10.0)

    async def _keep_alive(self, pool: Pool, nodes: list[Node], ttl_s: float) -> None:
        """Send each node's heartbeat well within its TTL, staggered over the interval."""
        while True:
            pause_s = ttl_s / 2 / len(nodes)
            started_s, given_s = self._clock.monotonic(), []
            for number, node in enumerate(nodes, 1):
                beat = NodeHeartbeat(node_id=node.id, secret_id=node.secret_id, status="ready")
                try:
                    try:
                        reply = await self._call(pool, node_methods.HEARTBEAT, beat)
                    except NotFoundError:
                        reply = await self._call(
                            pool, node_methods.REGISTER, NodeRegister(node=node)
                        )
                    given_s.append(_ttl_s(reply))
                except NomadError as error:
                    log.warning("heartbeat failed", node=node.name, error=error.message)
                    await asyncio.sleep(RETRY_S)
                await asyncio.sleep(
                    max(0.0, started_s + number * pause_s - self._clock.monotonic())
                )
            # TTLs differ by up to a factor of two between nodes.
            ttl_s = min(given_s, default=ttl_s)

    async def _call[Q: msgspec.Struct, R: msgspec.Struct](
        self, pool: Pool, method: Method[Q, R], request: Q
    ) -> R:
        last: NomadError = UnreachableError("no server was asked")
        for address in self._servers:
            try:
                return await pool.call(address, method, request, timeout_s=10.0)
            except NotFoundError:
                raise
            except NomadError as error:
                last = error
        raise last


def _ttl_s(reply: object) -> float:
    assert isinstance(reply, NodeReply)
    return max(1.0, reply.ttl_ns / 1e9)


def simulated(shape: str, number: int | None, *, datacenter: str, entropy: Entropy) -> list[Node]:
    """Return the nodes that `shapes` describes, numbered from 0. Raises ConfigError."""
    return [
        make_node(index, node_shape, datacenter, entropy)
        for index, node_shape in zip(count(), shapes(shape, number), strict=False)
    ]
