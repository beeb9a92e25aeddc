"""The server test environment: full servers on simulated networks and disks, with scripted nodes."""

import asyncio
import functools
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import msgspec

from nomadpy.daemon.setup.server_process import ServerProcess
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.allocations.allocation import Allocation, AllocDeploymentStatus, TaskState
from nomadpy.models.allocations.handover import is_unreplaced
from nomadpy.models.base import ZERO_TIME
from nomadpy.models.calls import (
    IndexReply,
    JobWrite,
    NodeAttach,
    NodeHeartbeat,
    NodeRegister,
    NodeReply,
    Read,
    UpdateAllocsRequest,
    Write,
)
from nomadpy.models.envelope import Answer, QueryOptions, WriteOptions
from nomadpy.models.nodes.node import Node
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.pki.keys import create_root_key, with_new_id
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import jobs, nodes
from nomadpy.rpc.pool import Pool
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.server.workloads.health.recorder import HealthRecorder
from nomadpy.simulator.cluster import SimCluster, SimServer, make_node
from nomadpy.state.engine.snapshot import Snapshot

SECOND = 1_000_000_000
FOREVER_S = 1e7


@functools.cache
def root_key_material() -> RootKey:
    """Share one real key across the run, because generating it takes longer than most tests."""
    return create_root_key("global", SeededEntropy("root"), SystemClock())


class WorldServer(SimServer):
    """A simulated server whose settings a test may change, with a root key that really signs."""

    def __init__(self, cluster: SimCluster, number: int, changes: dict[str, Any]) -> None:
        super().__init__(cluster, number)
        self.changes = changes

    def _build(self, *parts: Any) -> ServerProcess:
        settings, *extra_args, _make_key = parts
        entropy = SeededEntropy(f"keys-{self.name}-{self.boots}")

        async def make_root_key() -> RootKey:
            return with_new_id(root_key_material(), entropy)

        settings = msgspec.structs.replace(settings, **self.changes)
        return super()._build(*[settings, *extra_args, make_root_key])


class FakeNode:
    """A node that registers and reports on demand, and never sends heartbeats automatically."""

    def __init__(self, world: World, node: Node) -> None:
        self.world = world
        self.node = node

    @property
    def id(self) -> str:
        return self.node.id

    async def register(self, status: str = "ready", **changes: Any) -> NodeReply:
        self.node = msgspec.structs.replace(self.node, status=status, **changes)
        reply = await self.world.call(nodes.REGISTER, NodeRegister(node=self.node))
        assert isinstance(reply, NodeReply)
        return reply

    async def heartbeat(self, status: str = "ready") -> NodeReply:
        request = NodeHeartbeat(node_id=self.id, secret_id=self.node.secret_id, status=status)
        reply = await self.world.call(nodes.HEARTBEAT, request)
        assert isinstance(reply, NodeReply)
        return reply

    def allocs(self) -> list[Allocation]:
        return self.world.state.allocs_by_node(self.id)

    def wanted(self) -> list[Allocation]:
        return [a for a in self.allocs() if a.desired_status == "run"]

    async def report(
        self,
        *allocs: Allocation,
        status: str = "running",
        healthy: bool | None = None,
        tasks: dict[str, TaskState] | None = None,
    ) -> IndexReply:
        health = None if healthy is None else AllocDeploymentStatus(healthy=healthy)
        updates = [
            Allocation(id=a.id, client_status=status, deployment_status=health, task_states=tasks)
            for a in allocs
        ]
        request = UpdateAllocsRequest(
            node_id=self.id, secret_id=self.node.secret_id, allocs=updates
        )
        reply = await self.world.call(nodes.UPDATE_ALLOCS, request)
        assert isinstance(reply, IndexReply)
        return reply

    async def obey(self) -> None:
        """Report desired allocations as running and healthy, and the others as exited."""
        for alloc in self.allocs():
            final = alloc.client_status in ("complete", "failed", "lost")
            health = alloc.deployment_status
            health_pending = bool(alloc.deployment_id) and (
                health is None or health.healthy is None
            )
            # Like a real client, report an allocation again if the servers kept it while the node was down.
            starts = (
                alloc.client_status == "pending"
                or is_unreplaced(alloc)
                or (health_pending and not final)
            )
            if alloc.desired_status == "run" and starts:
                await self.report(alloc, status="running", healthy=True)
            elif alloc.desired_status != "run" and not final:
                await self.report(alloc, status="complete")

    @asynccontextmanager
    async def attached(self, dispatcher: Dispatcher, *addresses: str) -> AsyncIterator[None]:
        """Connect to these servers and serve their RPCs."""
        network = self.world.cluster.network.host(f"agent-{self.node.name}", role="client")
        pool = Pool(network, dispatcher, SeededEntropy(self.id))
        try:
            for address in addresses:
                request = NodeAttach(node_id=self.id, secret_id=self.node.secret_id)
                await pool.call(address, nodes.ATTACH, request, timeout_s=5)
            yield
        finally:
            await pool.close()


class World:
    """A running cluster."""

    def __init__(self, cluster: SimCluster) -> None:
        self.cluster = cluster
        self.entropy = SeededEntropy("world")

    @property
    def servers(self) -> list[SimServer]:
        return self.cluster.servers

    @property
    def leader(self) -> ServerProcess:
        """The leader's process. Fails the test if there is none."""
        leader = self.cluster.leader()
        assert leader is not None, "no leader"
        assert leader.process is not None
        return leader.process

    @property
    def leading(self) -> SimServer:
        leader = self.cluster.leader()
        assert leader is not None, "no leader"
        return leader

    @property
    def followers(self) -> list[ServerProcess]:
        return [
            p for s in self.cluster.live() if (p := s.process) is not None and p is not self.leader
        ]

    @property
    def state(self) -> Snapshot:
        return self.leader.store.snapshot()

    async def call(
        self,
        method: Method[Any, Any],
        request: msgspec.Struct,
        *,
        at: ServerProcess | None = None,
        timeout_s: float | None = 60.0,
    ) -> Any:
        server = at or self.leader
        return await server.server.call(method, request, timeout_s=timeout_s)

    async def read(
        self,
        method: Method[Any, Any],
        identity: str = "",
        *,
        at: ServerProcess | None = None,
        flags: dict[str, str] | None = None,
        **options: Any,
    ) -> Answer:
        request = Read(id=identity, flags=flags or {}, options=QueryOptions(**options))
        response = await self.call(method, request, at=at, timeout_s=None)
        assert isinstance(response, Answer)
        return response

    async def get(self, method: Method[Any, Any], identity: str = "", **kwargs: Any) -> Any:
        """The decoded body of a read."""
        return body(await self.read(method, identity, **kwargs))

    async def write(
        self, method: Method[Any, Any], identity: str = "", *, flags: dict[str, str] | None = None
    ) -> Any:
        response = await self.call(method, Write(id=identity, flags=flags or {}))
        return body(response)

    async def register(
        self, spec: dict[str, Any], *, at: ServerProcess | None = None, **kwargs: Any
    ) -> Any:
        """Register a job and return the decoded response."""
        options = WriteOptions(
            request_id=kwargs.pop("request_id", ""), namespace=kwargs.pop("namespace", "default")
        )
        return body(
            await self.call(jobs.REGISTER, JobWrite(job=spec, options=options, **kwargs), at=at)
        )

    async def node(self, name: str = "n0", *, status: str = "ready", **changes: Any) -> FakeNode:
        """Register a node of 2000 MHz and 2048 MiB that has the mock driver."""
        new_node = make_node(name, self.entropy.uuid(), self.entropy.uuid(), _Smallest(name))
        node = FakeNode(self, msgspec.structs.replace(new_node, **changes))
        await node.register(status)
        return node

    async def until(
        self, condition: Callable[[], Any], what: str = "", *, seconds: float = 30.0
    ) -> Any:
        """Wait for `condition` to return a true value, and return it."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + seconds
        while not (result := _tried(condition)):
            assert loop.time() < deadline, (
                f"waited {seconds} virtual seconds for {what or condition}"
            )
            await asyncio.sleep(0.05)
        return result

    async def settled(self) -> None:
        """Wait until no evaluation is pending, except delayed ones."""
        await self.until(
            lambda: all(
                e.status != "pending" or e.wait_until != ZERO_TIME for e in self.state.evals()
            ),
            "evaluations to be done",
        )

    async def health_recorded(self) -> None:
        """Wait until the leader has written the job health entries that follow earlier changes."""
        await self.leader.server.duties.of(HealthRecorder).flush()

    async def evaluated(self, eval_id: str) -> Evaluation:
        """Wait until an evaluation is done and return it."""

        def done() -> Evaluation | None:
            evaluation = self.state.eval(eval_id)
            return evaluation if evaluation is not None and evaluation.status != "pending" else None

        evaluation = await self.until(done, f"evaluation {eval_id}")
        assert isinstance(evaluation, Evaluation)
        return evaluation

    async def has_leader(self, *, not_: ServerProcess | None = None) -> ServerProcess:
        """Wait until some server leads."""

        def poll() -> ServerProcess | None:
            leader = self.cluster.leader()
            process = leader.process if leader is not None else None
            return process if process is not not_ else None

        evaluation = await self.until(poll, "a leader")
        assert isinstance(evaluation, ServerProcess)
        return evaluation

    async def caught_up(self) -> None:
        """Wait until every live server has applied what the leader has."""
        index = self.leader.raft.applied_index
        for server in self.cluster.live():
            assert server.process is not None
            await server.process.raft.wait_applied(index, timeout_s=20)

    async def sync_until(
        self, nodes: list[FakeNode], condition: Callable[[], Any], what: str = ""
    ) -> None:
        """Have the nodes call `obey` until `condition` is true."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + 120.0
        while not _tried(condition):
            assert loop.time() < deadline, f"waited for {what or condition}"
            for node in nodes:
                await node.obey()
            await asyncio.sleep(0.25)


@asynccontextmanager
async def running(
    servers: int = 1, *, form: bool = True, seed: int = 1, **changes: Any
) -> AsyncIterator[World]:
    """Run a cluster with these server settings. Fake nodes never expire unless heartbeat_min_ttl_s is set."""
    cluster = SimCluster(seed, servers=servers, clients=0)
    settings = {
        "heartbeat_min_ttl_s": FOREVER_S,
        "heartbeat_failover_ttl_s": FOREVER_S,
        **changes,
    }
    cluster.servers = [WorldServer(cluster, number, settings) for number in range(servers)]
    world = World(cluster)
    try:
        if form:
            await cluster.start()
            await world.has_leader()
            await world.until(
                lambda: world.state.active_root_key() is not None, "leadership to be established"
            )
        yield world
    finally:
        await cluster.close()


class _Smallest(SeededEntropy):
    """Always picks the first choice, so that nodes are identical."""

    def choice(self, items: Any) -> Any:
        return items[0]


def _tried(check: Callable[[], Any]) -> Any:
    try:
        return check()
    except AssertionError:
        # No leader at this moment.
        return None


def body(response: Any) -> Any:
    """Return a response's decoded JSON, or None if it is empty."""
    assert isinstance(response, Answer)
    return msgspec.json.decode(response.body) if response.body else None


def job(name: str = "web", *, count: int = 1, **fields: Any) -> dict[str, Any]:
    """Return a one-group job in API form. cpu, memory, group and update override its parts."""
    group: dict[str, Any] = {
        "Name": "group",
        "Count": count,
        "RestartPolicy": {"Attempts": 0, "Mode": "fail"},
        "EphemeralDisk": {"SizeMB": 110},
        "Tasks": [
            {
                "Name": "task",
                "Driver": "mock_driver",
                "Config": fields.pop("config", {}),
                "Resources": {"CPU": fields.pop("cpu", 100), "MemoryMB": fields.pop("memory", 64)},
            }
        ],
        **fields.pop("group", {}),
    }
    spec = {
        "ID": name,
        "Name": name,
        "Type": "service",
        "Datacenters": ["dc1"],
        "TaskGroups": [group],
        # Deployments are opt-in, because they need health reports to progress.
        "Update": {"MaxParallel": 0},
        **fields,
    }
    return {k: v for k, v in spec.items() if v is not None}


def rolling(**fields: Any) -> dict[str, Any]:
    """Return an update block that enables deployments."""
    return {
        "MaxParallel": 1,
        "MinHealthyTime": SECOND,
        "HealthCheck": "task_states",
        "HealthyDeadline": 60 * SECOND,
        "ProgressDeadline": 120 * SECOND,
        **fields,
    }


Handler = Callable[..., Awaitable[Any]]
